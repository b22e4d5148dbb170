"""The reentrant form of a lock."""

import functools
import os
from collections.abc import Callable, Coroutine
from typing import Any

from . import _native
from ._aio import run
from ._block import LOCK_TIMEOUT, Block, UseLockTimeout, current_owner
from ._errors import InvalidArgument, LockLost, NotOwner
from ._lease import Lease, wait_for_lease
from ._lock import Lock, wrap_and_link, wrap_optional
from ._transactional import Transactional


class OwnedLease:
    """One lease of one owner, and the open holds on it."""

    __slots__ = ("holds", "limit", "native")

    def __init__(self, native: _native.Lease, limit: float) -> None:
        self.native = native
        self.limit = limit
        self.holds: list[Hold] = []


class OwnedLeases:
    """The leases of a client's reentrant locks, by name and owner.

    The holds are counted here and not in the lock object, so that two objects of one name agree.
    """

    def __init__(self) -> None:
        # This has no mutex, because a signal handler may use locks while its thread is in here.
        self._by_owner: dict[tuple[str, object], OwnedLease] = {}
        self._process = os.getpid()

    def reenter(self, name: str, owner: object, renewed: bool) -> "Hold | None":
        """Adds a hold if the owner has the lock. Raises LockLost if the owner has lost it.

        The owner may have let a lease without renewal expire, so that isn't a loss. A lease that
        was released because a signal handler raised isn't a loss either.
        """
        owned = self.find(name, owner)
        if owned is None:
            return None
        if not owned.native.held:
            if renewed and owned.native.watch.is_lost():
                owned.native.check()
            return None
        return self._add(name, owner, owned)

    def add_first(self, name: str, owner: object, limit: float, native: _native.Lease) -> "Hold":
        """Adds the first hold on a new lease."""
        return self._add(name, owner, OwnedLease(native, limit))

    def would_self_deadlock(self, name: str, owner: object, limit: float) -> bool:
        """Returns True if the owner's present lease would exclude the new one, so that it waits for
        itself."""
        owned = self.find(name, owner)
        return owned is not None and owned.limit > limit and owned.native.held

    def find(self, name: str, owner: object) -> OwnedLease | None:
        """Returns the lease and holds of the owner. A forked child has none of its parent's."""
        if self._process != os.getpid():
            self._process, self._by_owner = os.getpid(), {}
        return self._by_owner.get((name, owner))

    def _add(self, name: str, owner: object, owned: OwnedLease) -> "Hold":
        hold = None
        try:
            hold = Hold(self, name, owner, owned)
            owned.holds.append(hold)
            self._by_owner[name, owner] = owned
            return hold
        except BaseException:
            if hold is not None:
                hold._abandon()
            raise

    def remove_hold(self, name: str, owner: object, owned: OwnedLease, hold: "Hold") -> bool:
        """Removes one hold. Returns True if it was the last one."""
        if hold in owned.holds:
            owned.holds.remove(hold)
        if owned.holds:
            return False
        if self._by_owner.get((name, owner)) is owned:
            self._by_owner.pop((name, owner), None)
        return True


class Hold(Lease):
    """One hold on a reentrant lock. Releasing this lease releases exactly this hold, once."""

    __slots__ = ("_is_released", "_last", "_lock_owner", "_owned", "_owned_leases")

    def __init__(
        self, owned_leases: OwnedLeases, name: str, owner: object, owned: OwnedLease
    ) -> None:
        self._owned_leases = owned_leases
        self._owned = owned
        self._lock_owner = owner
        self._is_released = False
        self._last = False
        super().__init__(owned.native)

    @property
    def held(self) -> bool:
        return not self._is_released and super().held

    @property
    def remaining(self) -> float:
        return 0.0 if self._is_released else super().remaining

    def check(self) -> None:
        if self._is_released:
            raise LockLost(f"lock {self.name}: this hold was released")
        super().check()

    def _release_call(self, ends_block: bool) -> _native.Call | None:
        if not self._is_released:
            release = self._native.release(ends_block)  # first, because it raises in a forked child
            self._last = self._owned_leases.remove_hold(
                self.name, self._lock_owner, self._owned, self
            )
            self._is_released = True
            if not self._last:
                self._native.check()
                return None
            return release
        return self._native.release(ends_block) if self._last else None

    def _abandon(self) -> None:
        if self._release_call(ends_block=True) is not None:
            self._native.abandon()


class RLock(Block, Transactional):
    """A reentrant lock. Its holder may acquire it again, and must release it as often.

    ``Client.rlock`` returns it. Its owner is the running task, or the thread if no task runs. The
    client counts the holds, so two objects of one name agree.

    Each ``acquire`` returns a lease that releases exactly this hold, once. Dropping the lease
    releases nothing. You can still call ``release`` on the lock, or close the client.
    """

    __slots__ = ("__dict__", "__weakref__", "_limit", "_lock", "_owned_leases", "_renewed")

    def __init__(self, lock: Lock, owned_leases: OwnedLeases, renewed: bool, limit: float) -> None:
        super().__init__(lock.name)
        self._lock = lock
        self._owned_leases = owned_leases
        self._renewed = renewed
        self._limit = limit

    def acquire(self, *, timeout: float | UseLockTimeout | None = LOCK_TIMEOUT) -> Lease:
        """Waits for the lock like ``Lock.acquire``. Succeeds at once if the current owner holds the
        lock.

        Raises LockLost if the current owner has lost a lease of this name. With ``renew=False``, it
        acquires the lock again instead. Raises InvalidArgument if the owner holds a shared lease
        and wants an exclusive one, because it would wait for itself.
        """
        owner = current_owner()
        return self._reenter(owner) or self._lock._wait(timeout, self._first_hold(owner))

    # This can't be an `async def`. Up to Python 3.11, `wait_for` runs a coroutine in a new task,
    # and that task would own the lock.
    def acquire_async(
        self, *, timeout: float | UseLockTimeout | None = LOCK_TIMEOUT
    ) -> Coroutine[Any, Any, Lease]:
        """``acquire`` for asyncio. Cancel-safe. The owner is the task that calls it."""
        return self._acquire_async(current_owner(), timeout)

    async def _acquire_async(self, owner: object, timeout: float | UseLockTimeout | None) -> Lease:
        wrap = self._first_hold(owner)
        return self._reenter(owner) or wrap_and_link(await self._lock._wait_async(timeout), wrap)

    def try_acquire(self) -> Lease | None:
        """Makes one attempt like ``Lock.try_acquire``. Succeeds if the current owner holds the
        lock."""
        owner = current_owner()
        if self._owned_leases.would_self_deadlock(self.name, owner, self._limit):
            return None
        wrap = wrap_optional(self._first_hold(owner))
        return self._reenter(owner) or wait_for_lease(self._lock._try_acquire_call(), wrap)

    def try_acquire_async(self) -> Coroutine[Any, Any, Lease | None]:
        """``try_acquire`` for asyncio. Cancel-safe. The owner is the task that calls it."""
        return self._try_acquire_async(current_owner())

    async def _try_acquire_async(self, owner: object) -> Lease | None:
        if self._owned_leases.would_self_deadlock(self.name, owner, self._limit):
            return None
        wrap = wrap_optional(self._first_hold(owner))
        return self._reenter(owner) or wrap(await run(self._lock._try_acquire_call()))

    def _reenter(self, owner: object) -> "Hold | None":
        if self._owned_leases.would_self_deadlock(self.name, owner, self._limit):
            raise InvalidArgument(
                f'lock "{self.name}": this task or thread would wait for itself, because it '
                "already holds a lease that others can share; release that first"
            )
        return self._owned_leases.reenter(self.name, owner, self._renewed)

    def _first_hold(self, owner: object) -> Callable[[_native.Lease], "Hold"]:
        return functools.partial(self._owned_leases.add_first, self.name, owner, self._limit)

    @property
    def held(self) -> bool:
        """True while the current task or thread holds the lock. No I/O."""
        owned = self._owned_leases.find(self.name, current_owner())
        return owned is not None and owned.native.held

    def release(self) -> None:
        """Releases the current owner's latest hold.

        Raises NotOwner, a RuntimeError, if the current task or thread has none. The other errors
        are those of ``Lease.release``.
        """
        self._latest_hold().release()

    def release_async(self) -> Coroutine[Any, Any, None]:
        """``release`` for asyncio. If it is cancelled, it continues in the background."""
        return self._latest_hold().release_async()

    def _latest_hold(self) -> Lease:
        owned = self._owned_leases.find(self.name, current_owner())
        if owned is None:
            raise NotOwner(f"lock {self.name}: this task or thread does not hold it")
        return owned.holds[-1]

    def _native_for_fence(self) -> _native.Lock | _native.Lease:
        owned = self._owned_leases.find(self.name, current_owner())
        return owned.native if owned is not None and owned.native.held else self._lock._native

    def _lock_for_fence(self) -> Lock:
        return self._lock

    def locked(self) -> bool:
        """``Lock.locked``."""
        return self._lock.locked()

    async def locked_async(self) -> bool:
        """``Lock.locked_async``."""
        return await self._lock.locked_async()
