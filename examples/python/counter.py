"""Counts to 1,000 in a file, together with all other programs that take the same lock.

FENCELOCK_URL says where the lock is kept.
"""

import time
from pathlib import Path

import fencelock

COUNTER = Path("counter.txt")


def increment() -> bool:
    """Returns False once the count is complete. Without a lock, two programs would lose updates."""
    count = int(COUNTER.read_text()) if COUNTER.exists() else 0
    if count >= 1000:
        return False
    time.sleep(0.001)  # your work
    COUNTER.write_text(str(count + 1))
    return True


share = 0
with fencelock.connect() as client:
    lock = client.lock("counter", timeout=60)  # seconds
    while True:
        with lock:  # renewed until the block ends
            if not increment():
                break
        share += 1
print(f"Python counted {share}")
