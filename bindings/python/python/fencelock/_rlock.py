"""The reentrant form of a lock."""

import functools
import os
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import timedelta
from typing import Any

from . import _native
from ._aio import run
from ._block import Block, Timeout
from ._caller import current_owner
from ._errors import FencelockError, InvalidArgument, LockLost
from ._lease import Lease, Lost, wait_for_lease
from ._lock import Lock, wrap_and_link, wrap_optional
from ._transactional import Transactional


class OwnedLease:
    """One lease of one owner, and the open holds on it."""

    __slots__ = ("holds", "is_loss_reported", "limit", "native", "replaced")

    def __init__(self, native: _native.Lease, limit: float) -> None:
        self.native = native
        self.limit = limit
        self.holds: list[Hold] = []
        self.is_loss_reported = False
        # The owner's lost lease before this one. Releasing its holds must still raise LockLost.
        self.replaced: OwnedLease | None = None


class OwnedLeases:
    """The leases of a client's reentrant locks, by name and owner.

    The holds are counted here and not in the lock object, so that two objects of one name agree.
    """

    def __init__(self) -> None:
        # This has no mutex, because a signal handler may use locks while its thread is in here.
        self._by_owner: dict[tuple[str, object], OwnedLease] = {}
        self._process = os.getpid()
        # Each owner's latest detached lease, for which the owner may still call `release`.
        self.detached: weakref.WeakKeyDictionary[object, Lease] = weakref.WeakKeyDictionary()

    def reenter(self, name: str, owner: object, renewed: bool) -> "Hold | None":
        """Adds a hold if the owner has the lock. Raises LockLost if the owner has lost it.

        An owner that knows of the loss may never release, so it starts afresh. An open block always
        releases, so the loss counts until that block ends.

        The owner may have let a lease without renewal expire, so that isn't a loss. A lease that
        was released because a signal handler raised isn't a loss either.
        """
        owned = self.find(name, owner)
        if owned is None:
            return None
        if not owned.native.held:
            is_over = owned.is_loss_reported and not any(hold._has_block for hold in owned.holds)
            if renewed and owned.native.watch.is_lost() and not is_over:
                owned.is_loss_reported = True
                owned.native.check()
            return None
        return self._add(name, owner, owned)

    def add_first(self, name: str, owner: object, limit: float, native: _native.Lease) -> "Hold":
        """Adds the first hold on a new lease."""
        owned, earlier = OwnedLease(native, limit), self.find(name, owner)
        if earlier is not None and earlier.native.watch.is_lost():
            owned.replaced, earlier.replaced = earlier, None
        return self._add(name, owner, owned)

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
            if owned.replaced is not None and owned.replaced.holds:
                self._by_owner[name, owner] = owned.replaced
        return True


class Hold(Lease):
    """One hold on a reentrant lock. Releasing this lease releases exactly this hold, once."""

    __slots__ = ("_last", "_lock_owner", "_owned", "_owned_leases")

    def __init__(
        self, owned_leases: OwnedLeases, name: str, owner: object, owned: OwnedLease
    ) -> None:
        self._owned_leases = owned_leases
        self._owned = owned
        self._lock_owner = owner
        self._last = False
        super().__init__(owned.native)

    @property
    def held(self) -> bool:
        if self._is_released:
            return False
        is_held = super().held
        if not is_held:
            self._note_reported_loss()
        return is_held

    @property
    def lost(self) -> Lost:
        return Lost(self._native, self._note_reported_loss)

    @property
    def remaining(self) -> float:
        return super().remaining if self.held else 0.0

    def check(self) -> None:
        if self._is_released:
            raise LockLost(f"lock {self.name}: this hold was released")
        with self._reporting_loss():
            super().check()

    def renew(self, ttl: float | timedelta | None = None) -> None:
        with self._reporting_loss():
            super().renew(ttl)

    async def renew_async(self, ttl: float | timedelta | None = None) -> None:
        with self._reporting_loss():
            await super().renew_async(ttl)

    @contextmanager
    def _detaching(self) -> Iterator[None]:
        self.check()
        if len(self._owned.holds) > 1:
            raise InvalidArgument(
                f'lock "{self.name}": it is held several times, so the outer code would continue '
                "without it. Detach it in the outermost block"
            )
        with self._reporting_loss():
            yield
        self._owned.replaced = None
        self._release_if_held()
        self._owned_leases.detached[self._lock_owner] = Lease(self._native)

    @contextmanager
    def _reporting_loss(self) -> Iterator[None]:
        try:
            yield
        except LockLost:
            self._note_reported_loss()
            raise

    def _note_reported_loss(self) -> None:
        if current_owner() is self._lock_owner:
            self._owned.is_loss_reported = True

    def _release_call(self, ends_block: bool) -> _native.Call | None:
        if not self._is_released:
            release = self._native.release(ends_block)  # first, because it raises in a forked child
            self._last = self._owned_leases.remove_hold(
                self.name, self._lock_owner, self._owned, self
            )
            self._is_released = True
            if not self._last:
                with self._reporting_loss():
                    self._native.check()
                return None
            return release
        return self._native.release(ends_block) if self._last else None

    def _abandon(self) -> None:
        if self._release_call(ends_block=True) is not None:
            self._native.abandon()

    def _release_if_held(self) -> None:
        # The hold of a lost lease must end with its block too.
        if self._native.held or not self._is_released:
            with suppress(FencelockError):
                self._abandon()


class RLock(Block, Transactional):
    """A reentrant lock. Its holder may acquire it again, and must release it as often.

    ``Client.rlock`` returns it. Its owner is the running task, or the thread if no task runs. The
    client counts the holds, so two objects of one name agree. It has all methods of ``Lock``.

    Each ``acquire`` returns a lease that releases exactly this hold, once. Dropping the lease
    releases nothing. You can still call ``release`` on the lock.

    After a loss, an acquire raises LockLost inside a block of the lost lease. Elsewhere it starts
    afresh once the owner has seen the loss, for example through ``held`` or a LockLost. With
    ``renew=False``, it always starts afresh. Releasing a lost hold raises LockLost.

    An acquire raises InvalidArgument if the owner holds a shared lease and wants an exclusive one,
    because it would wait for itself.
    """

    __slots__ = ("__dict__", "__weakref__", "_limit", "_lock", "_owned_leases", "_renewed")

    def __init__(self, lock: Lock, owned_leases: OwnedLeases, renewed: bool, limit: float) -> None:
        super().__init__(lock.name)
        self._lock = lock
        self._owned_leases = owned_leases
        self._renewed = renewed
        self._limit = limit

    def _derive(self, names: list[str], **changed_options: Any) -> "RLock":
        lock = self._lock._derive(names, **changed_options)
        return RLock(lock, self._owned_leases, self._renewed, self._limit)

    def _acquire(self, timeout: Timeout) -> Lease:
        owner = current_owner()
        return self._reenter(owner) or self._lock._wait(timeout, self._first_hold(owner))

    async def _acquire_async(self, owner: object, timeout: Timeout) -> Lease:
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
        return any(hold.held for hold in self._unreleased(current_owner()))

    def _unreleased(self, owner: object) -> list[Lease]:
        owned = self._owned_leases.find(self.name, owner)
        if owned is not None:
            return list(owned.holds)
        lease = self._owned_leases.detached.get(owner)
        return [lease] if lease and lease.name == self.name and not lease._is_released else []

    def _native_for_fence(self) -> _native.Lock | _native.Lease:
        owned = self._owned_leases.find(self.name, current_owner())
        return owned.native if owned is not None and owned.native.held else self._lock._native

    def _plain_lock(self) -> Lock:
        return self._lock

    def locked(self) -> bool:
        """``Lock.locked``."""
        return self._lock.locked()

    async def locked_async(self) -> bool:
        """``Lock.locked_async``."""
        return await self._lock.locked_async()
