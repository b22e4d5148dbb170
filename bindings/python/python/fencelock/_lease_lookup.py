"""Finds the lease of a task or thread, for ``lock.release()``, ``lock.held`` and reentrancy."""

from weakref import WeakKeyDictionary

from . import _native
from ._caller import UnknownOwner, current_owner, running_generator
from ._enclosing import EnclosingBlock
from ._errors import InvalidArgument, NotOwner
from ._hold import Hold
from ._lease import Lease
from ._owner_record import OwnerRecord, RecordsByOwner


class LeaseLookup:
    """The tasks and threads that hold a lock through one lock object, with their leases.

    Reentrant locks pass their client's table as ``rlock_records``, so that two objects of one name
    agree.
    """

    def __init__(
        self,
        client: _native.Client,
        name: str,
        limit: float,
        rlock_records: RecordsByOwner | None,
        *,
        renews: bool,
    ) -> None:
        self.name = name
        self._client = client
        self._limit = limit
        self._renews = renews
        self.is_reentrant = rlock_records is not None
        self._records: RecordsByOwner = (
            WeakKeyDictionary() if rlock_records is None else rlock_records
        )

    def add(self, owner: object, native: _native.Lease) -> Lease:
        """Records a new lease of the owner, and forgets the owner's leases that have ended."""
        record = self._records.get(owner) or self._records.setdefault(owner, OwnerRecord())
        record.forget_free_names()
        latest = self.latest_hold(owner) if self.is_reentrant and self.name in record else None
        # The outer code of a reentrant lock must still get LockLost when it releases.
        lost = latest._open_holds() if latest and latest._is_lost() else []
        kept = [old for old in record.leases.get(self.name, ()) if old._native.held or old in lost]
        if self.is_reentrant:
            lease: Lease = Hold(native, self._client, self._limit, owner, record)
        else:
            lease = Lease(native, self._client, self._limit)
        self._return_to_block(lease, owner, record)
        record.leases[self.name] = [*kept, lease]
        return lease

    def let_go_of_lost(self, owner: object) -> None:
        """Lets the owner's restored key run out, because its next acquire would wait forever.

        The key of a block stays, because that block may be the work of another caller.
        """
        record = self._records.get(owner)
        if record and self._limit == 1:
            for lease in record.leases.get(self.name, ()):
                lease._report_not_held()

    def unreleased(self, owner: object) -> list[Lease]:
        """Returns the leases that the owner has yet to release, oldest first."""
        if isinstance(owner, UnknownOwner):
            raise owner.error(
                self.name,
                "Use `client.lock` instead of `client.rlock`, keep the lease, and call its methods",
            )
        record = self._records.get(owner)
        return record.unreleased(self.name) if record else []

    def begin_release(self, owner: object) -> Lease:
        """Returns the lease that ``lock.release()`` ends, and notes the call in its block."""
        leases = self.unreleased(owner)
        if not leases:
            raise NotOwner(
                f'lock "{self.name}": it was already released, or its acquire failed. If another '
                "task, thread or lock object acquired it, keep that lease, and call "
                "`lease.release()` or `await lease.release_async()`"
            )
        if (block := leases[-1]._block) and block.awaits_lock_exit:
            block.released_in = self.name, running_generator()
            self._records[owner].note_released(block)
        return leases[-1]

    # Reentrancy.

    def reenter(self, owner: object, taken: list[Lease]) -> Hold | None:
        """Adds a hold if the owner has this reentrant lock, and also appends it to ``taken``.

        Raises LockLost after a loss.
        """
        outer, hold = self.latest_hold(owner), None
        if outer is None:
            return None
        if obstacle := self._obstacle(outer):
            raise InvalidArgument(f'lock "{self.name}": this task or thread {obstacle}')
        if not outer._native.held:
            if self._renews:  # otherwise the owner may have let it expire
                outer._check_may_replace()
            # Even in a block, the restored key must run out, or the owner would wait forever.
            outer._native.set_in_block(False)
            outer._native.report_held()
            return None
        try:
            hold = Hold(outer._native, self._client, outer._limit, owner, outer._record)
            hold.is_reentry = True
            outer._record.leases.setdefault(self.name, []).append(hold)
            # Another thread first marks or removes the outer hold, and then looks for others. So
            # either that thread sees the new hold, or these tests see that the lease may be ending.
            if outer._running_detaches:
                raise InvalidArgument(
                    f'lock "{self.name}": this task or thread holds it, and that lease is being '
                    "detached. Wait for the end of `detach` before you acquire again"
                )
            if outer in outer._record.leases.get(self.name, ()):
                self._return_to_block(hold, owner, outer._record)
                taken.append(hold)
                return hold
            hold._release_if_held()
        except BaseException:  # also from a signal handler
            if hold is not None:
                hold._release_if_held()
            raise
        return self.reenter(owner, taken)  # the outer hold has just ended, but there may be others

    def _obstacle(self, outer: Hold) -> str | None:
        """Returns the reason why the owner of this hold must not enter again, if there is one."""
        if outer._limit > self._limit and outer._native.held:
            return (
                "would wait for itself, because it already holds a lease that others can share; "
                "release that first"
            )
        if outer._belongs_to_other_context():
            return (
                "holds it for a block in another context, such as another request's dependency. "
                "Use `client.lock` instead of `client.rlock` for a block around a `yield`"
            )
        return None

    def cannot_reenter(self, owner: object) -> bool:
        """Returns True if ``reenter`` would raise InvalidArgument."""
        hold = self.latest_hold(owner)
        return hold is not None and bool(hold._running_detaches or self._obstacle(hold))

    def latest_hold(self, owner: object) -> Hold | None:
        """Returns the owner's latest unreleased hold, which only a reentrant lock has."""
        holds = self.unreleased(owner) if self.is_reentrant else ()
        return holds[-1] if holds and isinstance(holds[-1], Hold) else None

    # Blocks whose body releases and acquires again.

    def _return_to_block(self, lease: Lease, owner: object, record: OwnerRecord) -> None:
        """Gives a new lease to the block whose body has released, as ``Condition.wait`` does.

        Both calls must come from the same generator, if any, because the thread serves other
        callers between its steps. A lease that then gets its own block leaves this one.
        """
        for block in reversed(record.released_blocks):
            assert block.released_in is not None
            name, generator = block.released_in
            if name != self.name or not block.awaits_lock_exit or self.lease_of(block, owner):
                continue
            # `wait_for` may finish the acquire in another task, which doesn't show the generator.
            if generator == running_generator() or owner is not current_owner():
                block.hold(lease)
                lease._give_to(block)
                return

    def lease_of(self, block: EnclosingBlock, owner: object) -> Lease | None:
        """Returns the owner's unreleased lease that belongs to the block."""
        return next((each for each in self.unreleased(owner) if each._block is block), None)
