"""A client at module level. Start pytest with FENCELOCK_URL=memory: to replace its server."""

import os

import fencelock

# After `or`, keep your own URL with its database's number, or your redis-py client.
url = os.environ.get("FENCELOCK_URL") or "redis://127.0.0.1/"
# If your own call has a prefix, even prefix="", keep it, or old and new instances both get
# the lock.
client = fencelock.connect(url, lazy=True)
