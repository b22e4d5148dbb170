// Conversion of the values in a case, and checks of the results of a step.

import assert from 'node:assert/strict'

const TIMES = { nan: NaN, inf: Infinity, '-inf': -Infinity, '-0': -0, max: Number.MAX_VALUE }

/** Converts a time to milliseconds, the unit of this package. */
export function millis(value) {
  if (typeof value !== 'string') return value
  assert.ok(value in TIMES, `no time: ${value}`)
  return TIMES[value]
}

export function within(what, found, [least, most]) {
  assert.ok(least <= found && found <= most, `${what} is ${found}, not ${least} to ${most}`)
}

export function expect(step, found) {
  if (!('error' in step)) assert.equal(found, step.expect)
}

export function checkError(step, error) {
  assert.equal(error.code, step.error, error.message)
  for (const part of step.says ?? []) {
    assert.ok(error.message.includes(part), `${JSON.stringify(error.message)} has no ${part}`)
  }
  const shown = [error.message, error.stack, error.cause?.message, error.cause?.stack].join('\n')
  for (const part of step.hides ?? []) {
    assert.ok(!shown.includes(part), `${part} is shown`)
  }
}

const ID = /^[0-9a-f]{32}$/

/** The fields that `shows` may have, each with its check. */
const SHOWS = {
  state: (wanted, info) => assert.equal(info.state, wanted),
  owner: (wanted, info) =>
    wanted === 'id' ? assert.match(info.owner, ID) : assert.equal(info.owner, wanted),
  token: (wanted, info, tokens) =>
    assert.equal(info.token, wanted === null ? null : tokens.get(wanted)),
  metadata: (wanted, info) => assert.equal(info.metadata, wanted),
  metadata_says: (wanted, info) => {
    for (const part of wanted) assert.ok(info.metadata?.includes(part), info.metadata)
  },
  held_ms: (wanted, info) => maybeWithin('held_ms', info.heldMs, wanted),
  ttl_left_ms: (wanted, info) => maybeWithin('ttl_left_ms', info.ttlLeftMs, wanted),
  holders: (wanted, info, tokens) => {
    const found = info.holders.map((holder) => holder.token)
    const tokensOf = wanted.map((lease) => tokens.get(lease))
    assert.deepEqual(found, tokensOf)
  },
  limits: (wanted, info) => {
    const limits = info.holders.map((holder) => holder.limit)
    assert.deepEqual(limits, wanted)
  },
  queue_length: (wanted, info) => assert.equal(info.queue.length, wanted),
  queue_metadata: (wanted, info) =>
    assert.deepEqual(
      info.queue.map((waiter) => waiter.metadata),
      wanted,
    ),
  queue_owners: (wanted, info) => {
    assert.equal(wanted, 'ids')
    const owners = info.queue.map((waiter) => waiter.owner)
    for (const owner of owners) assert.match(owner, ID)
    assert.equal(new Set([info.owner, ...owners]).size, owners.length + 1)
  },
  queue_waiting_ms: (wanted, info) => {
    for (const waiter of info.queue) within('queue_waiting_ms', waiter.waitingMs, wanted)
  },
}

export function checkInfo(shows, info, tokens) {
  for (const [key, wanted] of Object.entries(shows)) {
    assert.ok(key in SHOWS, `unknown: ${key} in shows`)
    SHOWS[key](wanted, info, tokens)
  }
}

function maybeWithin(what, found, wanted) {
  if (wanted === null) assert.equal(found, null)
  else within(what, found, wanted)
}
