"""The leases that outlive their tasks, as in a notebook, which runs each cell in a new task."""

import asyncio
import weakref
from collections.abc import Iterable
from weakref import WeakKeyDictionary, WeakSet, WeakValueDictionary

from ._caller import current_thread
from ._lease import Lease

_acquirers: WeakValueDictionary[str, WeakSet[object]] = WeakValueDictionary()
"""The tasks and threads that have tried to acquire each name, while it has a lock object."""


class TaskLeases:
    """Decides if ``release`` may end a lease that another task has acquired through one object.

    The work under that lease may still be running, so any doubt rejects the release.
    """

    __slots__ = ("_by_thread", "acquirers")

    def __init__(self, name: str) -> None:
        self.acquirers = _acquirers.setdefault(name, WeakSet())
        self._by_thread: WeakKeyDictionary[
            object, list[tuple[Lease, weakref.ref[asyncio.Task[object]]]]
        ] = WeakKeyDictionary()

    def add(self, owner: object, lease: Lease) -> None:
        """Keeps an exclusive lease beyond the end of its owner, if that owner is a task."""
        if isinstance(owner, asyncio.Task):
            thread = current_thread()
            # An earlier lease is lost, but a later release could still be meant for it. One such
            # lease is enough to reject that release.
            earlier = [each for each in self._by_thread.get(thread, ()) if _is_due(each[0])]
            self._by_thread[thread] = [*earlier[:1], (lease, weakref.ref(owner))]

    def releasable(self, caller: object, others: Iterable[Lease]) -> Lease | None:
        """Returns the only lease, if its task ran on this thread and has ended.

        ``others`` are the leases of the owners that still exist. A caller that has tried to acquire
        the lock gets None, because its ``finally`` also runs after a failed attempt.
        """
        own = [each for each in self._by_thread.get(current_thread(), ()) if _is_due(each[0])]
        if caller in self.acquirers or len(own) != 1:
            return None
        lease, task = own[0][0], own[0][1]()
        is_only = all(each is lease for each in filter(_is_due, others))
        return lease if is_only and (task is None or task.done()) else None


def _is_due(lease: Lease) -> bool:
    """Returns True if the lease still needs a call of ``release``. A block releases by itself."""
    return not (lease._is_released or lease._has_block) and (lease._is_open() or lease._is_lost())
