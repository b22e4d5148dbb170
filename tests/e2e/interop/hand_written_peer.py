"""A ZooKeeper lock as many teams wrote it by hand, for tests: HOSTS PATH.

Each waiter makes an ephemeral sequential node with an empty name, so the node is called by its
bare sequence number. Names are sorted as strings. The first one holds the lock, and each of the
others watches the one before it.
"""

import contextlib
import sys
import threading
import time

from kazoo.client import KazooClient
from kazoo.exceptions import NodeExistsError
from peer import obey


class HandWrittenLock:
    """The lock as found in real services, but with a timeout."""

    def __init__(self, client: KazooClient, path: str) -> None:
        self._client = client
        self._path = path
        self._node = ""

    def acquire(self, timeout: float | None) -> bool:
        """Queues for the lock. Returns false after the timeout."""
        end = None if timeout is None else time.monotonic() + timeout
        self._ensure_path()
        node = self._client.create(f"{self._path}/", ephemeral=True, sequence=True)
        name = node.rpartition("/")[2]
        while True:
            names = sorted(self._client.get_children(self._path))
            if names[0] == name:
                self._node = node
                return True
            before = names[names.index(name) - 1]
            gone = threading.Event()
            left = None if end is None else end - time.monotonic()
            if self._client.exists(f"{self._path}/{before}", lambda _, gone=gone: gone.set()) and (
                not gone.wait(left)
            ):
                self._client.delete(node)
                return False

    def release(self) -> None:
        """Deletes the node."""
        self._client.delete(self._node)

    def _ensure_path(self) -> None:
        with contextlib.suppress(NodeExistsError):
            self._client.create(self._path, makepath=True)


def main() -> None:
    hosts, path = sys.argv[1:]
    client = KazooClient(hosts)
    client.start()
    obey(HandWrittenLock(client, path))
    client.stop()
    client.close()


main()
