-- Keeps a client from getting a grant of a run that it doesn't know, as behind a proxy.
if refusal() then
  return refusal()
end
