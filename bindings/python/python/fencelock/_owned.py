"""The record of the leases that one owner, a task or thread, has acquired."""

from contextlib import suppress
from typing import TypeAlias
from weakref import WeakKeyDictionary

from ._enclosing import EnclosingBlock
from ._lease import Lease


class Owned:
    """The leases of one task or thread.

    It has no mutex, because a signal handler may use locks while its thread changes the record.
    """

    __slots__ = ("detached", "leases", "released_blocks")

    def __init__(self) -> None:
        self.leases: dict[str, list[Lease]] = {}
        """The leases of each name, oldest first."""
        self.detached: Lease | None = None
        """The latest detached hold, for which the owner may still call ``lock.release()``."""
        self.released_blocks: list[EnclosingBlock] = []
        """The open blocks whose body has called ``lock.release()``, the latest call last."""

    def __contains__(self, name: str) -> bool:
        return name in self.leases

    def unreleased(self, name: str) -> list[Lease]:
        """Returns the leases of this name that the owner has yet to release, oldest first."""
        leases = self.leases.get(name) or ([self.detached] if self.detached else [])
        return [lease for lease in leases if lease.name == name and not lease._is_released]

    def remove(self, lease: Lease) -> None:
        """Forgets a lease, and also its name unless that has other leases."""
        with suppress(KeyError, ValueError):
            self.leases[lease.name].remove(lease)
        if not self.leases.get(lease.name):
            self.leases.pop(lease.name, None)

    def note_detached(self, lease: Lease) -> None:
        self.leases.pop(lease.name, None)
        self.detached = lease

    def note_released(self, block: EnclosingBlock) -> None:
        others = [old for old in self.released_blocks if old.awaits_lock_exit and old is not block]
        self.released_blocks = [*others, block]


Owners: TypeAlias = WeakKeyDictionary[object, Owned]
"""The record of each owner. A forgotten lease warns when its owner or this table is gone."""
