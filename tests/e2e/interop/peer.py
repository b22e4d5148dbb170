"""The common part of the peers in Python.

A peer is called with HOSTS PATH, prints "ready", and obeys lines. "acquire MILLISECONDS" replies
"true" or "false", "release" replies "released", and "count ROUNDS FILE" raises the number in the
file under the lock.
"""

import sys
import time
from pathlib import Path
from typing import Protocol


class Lock(Protocol):
    """A lock of another library."""

    def acquire(self, timeout: float | None) -> bool:
        """Waits at most so many seconds, 0 = one attempt, None = forever. True if acquired."""

    def release(self) -> None:
        """Releases the lock."""


def obey(lock: Lock) -> None:
    """Obeys the lines of standard input until it ends."""
    print("ready", flush=True)
    for line in sys.stdin:
        match line.split():
            case ["acquire", milliseconds]:
                reply = str(lock.acquire(int(milliseconds) / 1000)).lower()
            case ["release"]:
                lock.release()
                reply = "released"
            case ["count", rounds, file]:
                for _ in range(int(rounds)):
                    lock.acquire(None)
                    try:
                        increment(Path(file))
                    finally:
                        lock.release()
                reply = "counted"
            case _:
                raise ValueError(line)
        print(reply, flush=True)


def increment(file: Path) -> None:
    """Adds one without any guard, so an overlap of two holders loses an increment."""
    value = int(file.read_text())
    time.sleep(0.0001)
    file.write_text(str(value + 1))
