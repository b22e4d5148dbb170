"""Runs a lock of kazoo as a peer in tests: HOSTS PATH CLASS [EXTRA_LOCK_PATTERN...]."""

import sys

from kazoo.client import KazooClient
from kazoo.exceptions import LockTimeout
from peer import obey


class KazooLock:
    """A lock of kazoo, which reports a timeout by an exception."""

    def __init__(self, client: KazooClient, path: str, kind: str, patterns: list[str]) -> None:
        self._lock = getattr(client, kind)(path, extra_lock_patterns=patterns)

    def acquire(self, timeout: float | None) -> bool:
        """Waits for the lock. kazoo wants another argument if the timeout is 0."""
        try:
            return bool(self._lock.acquire(blocking=timeout != 0, timeout=timeout or None))
        except LockTimeout:
            return False

    def release(self) -> None:
        """Releases the lock."""
        self._lock.release()


def main() -> None:
    hosts, path, kind, *patterns = sys.argv[1:]
    client = KazooClient(hosts)
    client.start()
    obey(KazooLock(client, path, kind, patterns))
    client.stop()
    client.close()


main()
