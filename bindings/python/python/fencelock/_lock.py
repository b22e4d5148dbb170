"""The lock, with its methods, its blocks and its decorators."""

from __future__ import annotations

import functools
import math
from collections.abc import Callable, Coroutine
from datetime import timedelta
from typing import Any, Literal, NoReturn, ParamSpec, TypeVar, overload
from weakref import WeakKeyDictionary

from . import _exit, _native
from ._aio import run, used_by_running_loop
from ._arguments import check_option_names, internal_init
from ._caller import active_trace, current_owner, link
from ._decorators import decorate
from ._enclosing import EnclosingBlock, check_no_self_wait
from ._errors import InvalidArgument, NotOwner
from ._exit_guard import ExitGuard, carrying_exit, claim_exit, running_generator
from ._hold import Hold
from ._info import LockInfo, from_json
from ._lease import Lease, wait_for_lease, wait_for_lease_async
from ._owned import Owned, Owners
from ._template import NameTemplate
from ._transactional import Transactional
from ._wait import LOCK_TIMEOUT, Timeout, wait

Arguments = ParamSpec("Arguments")
Result = TypeVar("Result")


class Lock(Transactional):
    """A distributed lock. Creating a lock object doesn't acquire anything.

    ``Client.lock`` returns it. You can use it repeatedly, and share it between threads and tasks,
    which then exclude each other. Only a lock from ``Client.rlock`` is reentrant.

    ::

        with lock as lease: ...
        async with lock as lease: ...

        @lock
        def function(): ...

    Entering acquires the lock. If that fails, you get an error of ``acquire``, and the body doesn't
    run.

    Leaving releases the lock, and raises ``LockLost`` if the lease was lost. If the body raised an
    error, you get that error, with the loss attached. If the backend doesn't reply to the release,
    fencelock only logs a warning, and retries in the background until the deadline.

    A block ends its own lease on any thread or task, also in an ``ExitStack``. But if you call
    ``__exit__`` by hand, it ends the latest block of the current task or thread, or the only one.
    If the body calls ``release`` and then ``acquire``, the block ends that new lease, unless the
    two calls come from different threads, tasks or generators.

    In an ``async with``, the loss of the lease cancels the task that runs the body, and the block
    raises ``LockLost``.
    """

    @internal_init(_native.Client, "fencelock.connect(url).lock(name)")
    def __init__(
        self,
        client: _native.Client,
        names: list[str],
        options: dict[str, Any],
        holds: Owners | None = None,
    ) -> None:
        self._client = client
        self._options = options
        self._native = client.lock(names, options)
        self._name = self._native.name
        self._limit = math.inf if options.get("shared") else options.get("limit") or 1
        self._is_reentrant = holds is not None
        # Reentrant locks share their client's table, so that two objects of one name agree.
        self._leases = WeakKeyDictionary() if holds is None else holds
        # The open blocks, each with the task or thread that entered it.
        self._open: list[tuple[object, Lease]] = []

    @property
    def name(self) -> str:
        """The name of the lock."""
        return self._name

    @property
    def held(self) -> bool:
        """True while the current task or thread holds the lock through this object. No I/O."""
        return any(lease.held for lease in self._unreleased(current_owner()))

    @overload
    def acquire(self, blocking: Literal[True] | None = None, timeout: Timeout = ...) -> Lease: ...
    @overload
    def acquire(self, blocking: bool, timeout: Timeout = ...) -> Lease | Literal[False]: ...

    def acquire(
        self, blocking: bool | None = None, timeout: Timeout = LOCK_TIMEOUT, **unknown: object
    ) -> Lease | Literal[False]:
        """Waits for the lock and returns the lease. The wait releases the GIL, and Ctrl-C ends it.

        ``blocking=False`` works like ``try_acquire``, but returns False if the lock is taken.

        ``timeout`` is in seconds or a timedelta, and defaults to the lock's own. 0 makes one
        attempt and None waits forever, as does -1 if you also pass ``blocking``, like in
        ``threading``. The call returns within 50 ms of ``timeout``, except that in a burst, or with
        a slow or unreachable server, each name can take the longer of ``timeout`` (30 s for 0) and
        the request timeout, plus one request timeout.

        Raises LockTimeout where ``threading`` would return False after a wait, and Unavailable if
        an outage lasts until the timeout, or for 30 s without one, or if the client has more calls
        than the server answers in time. It can also raise AuthFailed, Conflict, Unsupported, Closed
        or InvalidArgument. A failed acquire leaves nothing behind.

        Without a timeout, it raises InvalidArgument instead of waiting forever for an enclosing
        block of the same thread and client. In a coroutine, use ``async with``, because this call
        blocks the event loop, and raises InvalidArgument instead of waiting for a task of that
        loop.
        """
        check_option_names("acquire", unknown)
        owner, timeout = current_owner(), self._check_timeout(blocking, timeout)
        if blocking is False:
            return self.try_acquire() or False
        return self._reenter(owner) or self._wait(owner, timeout)

    def _wait(self, owner: object, timeout: Timeout) -> Lease:
        call = self._acquire_call(timeout)
        seconds = self._native.timeout if timeout is LOCK_TIMEOUT else timeout
        if seconds is None:
            check_no_self_wait(self._client, self._native.names, self._limit, is_async=False)
        if seconds == 0 or not used_by_running_loop(self._name):
            return wait_for_lease(call, functools.partial(self._wrap, owner))
        if lease := self.try_acquire():
            return lease
        raise InvalidArgument(
            f'lock "{self._name}": a task of this event loop uses it, and a blocking call would '
            "stop that task: use `async with lock:` or `await lock.acquire_async()`"
        )

    @overload
    def acquire_async(
        self, blocking: Literal[True] | None = None, timeout: Timeout = ...
    ) -> Coroutine[Any, Any, Lease]: ...
    @overload
    def acquire_async(
        self, blocking: bool, timeout: Timeout = ...
    ) -> Coroutine[Any, Any, Lease | Literal[False]]: ...

    # This can't be an `async def`. Up to Python 3.11, `wait_for` runs a coroutine in a new task,
    # and that task would own the lock.
    def acquire_async(
        self, blocking: bool | None = None, timeout: Timeout = LOCK_TIMEOUT, **unknown: object
    ) -> Coroutine[Any, Any, Lease | Literal[False]]:
        """``acquire`` for asyncio. The owner is the task that calls it.

        It never blocks the loop, and a cancelled call leaves nothing behind.
        """
        check_option_names("acquire_async", unknown)
        owner, timeout = current_owner(), self._check_timeout(blocking, timeout)
        if blocking is False:
            return self._try_acquire_async(owner, False)
        return self._acquire_async(owner, timeout)

    async def _acquire_async(self, owner: object, timeout: Timeout) -> Lease:
        if hold := self._reenter(owner):
            return hold
        if (self._native.timeout if timeout is LOCK_TIMEOUT else timeout) is None:
            check_no_self_wait(self._client, self._native.names, self._limit, is_async=True)
        wrap = functools.partial(self._wrap, owner)
        return await wait_for_lease_async(self._acquire_call(timeout), wrap, self._name)

    def _check_timeout(self, blocking: object, timeout: Timeout) -> Timeout:
        """Returns the timeout of an acquire, after a check that it agrees with ``blocking``."""
        if isinstance(timeout, timedelta):
            timeout = timeout.total_seconds()
        elif blocking is not None and timeout == -1:
            timeout = None
        if blocking is not None and not isinstance(blocking, bool):
            raise TypeError(
                f'lock "{self._name}": blocking must be True or False, not {blocking!r}. '
                "To limit the wait, pass `timeout=`"
            )
        if blocking is False and timeout not in (LOCK_TIMEOUT, None, 0):
            raise InvalidArgument(f'lock "{self._name}": pass either blocking=False or a timeout')
        return timeout

    def try_acquire(self) -> Lease | None:
        """Acquires the lock if it is free and has no waiters, else returns None.

        It never queues on the server, and takes as long as ``acquire(timeout=0)``. It raises the
        same errors, except LockTimeout.
        """
        owner = current_owner()
        if self._cannot_reenter(owner):
            return None
        return self._reenter(owner) or wait_for_lease(
            self._try_acquire_call(), lambda native: native and self._wrap(owner, native)
        )

    def try_acquire_async(self) -> Coroutine[Any, Any, Lease | None]:
        """``try_acquire`` for asyncio. Cancel-safe. The owner is the task that calls it."""
        return self._try_acquire_async(current_owner(), None)

    async def _try_acquire_async(self, owner: object, busy: Result) -> Lease | Result:
        if self._cannot_reenter(owner):
            return busy
        if hold := self._reenter(owner):
            return hold
        return await wait_for_lease_async(
            self._try_acquire_call(),
            lambda native: busy if native is None else self._wrap(owner, native),
        )

    def _acquire_call(self, timeout: Timeout) -> _native.Call:
        _exit.register()  # at each use, because this process may be a new fork
        return self._native.acquire(timeout is LOCK_TIMEOUT, timeout, active_trace())

    def _try_acquire_call(self) -> _native.Call:
        _exit.register()
        return self._native.try_acquire(active_trace())

    def _wrap(self, owner: object, native: _native.Lease) -> Lease:
        """Records a new lease of the owner, and forgets the owner's leases that have ended."""
        link(native)
        owned = self._leases.get(owner) or self._leases.setdefault(owner, Owned())
        latest = self._latest_hold(owner)
        # The outer code of a reentrant lock must still get LockLost when it releases.
        lost = latest._open_holds() if latest and latest._is_lost() else []
        kept = [old for old in owned.leases.get(self._name, ()) if old._native.held or old in lost]
        if self._is_reentrant:
            lease: Lease = Hold(native, self._client, self._limit, owner, owned)
        else:
            lease = Lease(native, self._client, self._limit)
        self._return_to_block(lease, owner, owned)
        owned.leases[self._name] = [*kept, lease]
        return lease

    def _reenter(self, owner: object) -> Hold | None:
        """Adds a hold if the owner has this reentrant lock. Raises LockLost after a loss."""
        outer, hold = self._latest_hold(owner), None
        if outer is None:
            return None
        if self._is_upgrade(outer):
            raise InvalidArgument(
                f'lock "{self._name}": this task or thread would wait for itself, because it '
                "already holds a lease that others can share; release that first"
            )
        if outer._belongs_to_other_context():
            raise InvalidArgument(
                f'lock "{self._name}": this task or thread holds it for a block in another '
                "context, such as another request's dependency. Use `client.lock` instead of "
                "`client.rlock` for a block around a `yield`"
            )
        if not outer._native.held:
            if self._options.get("renew", True):  # otherwise the owner may have let it expire
                outer._check_may_replace()
            return None
        try:
            hold = Hold(outer._native, self._client, outer._limit, owner, outer._owned)
            self._return_to_block(hold, owner, outer._owned)
            outer._owned.leases.setdefault(self._name, []).append(hold)
            return hold
        except BaseException:  # from a signal handler
            if hold is not None:
                hold._release_if_held()
            raise

    def _is_upgrade(self, hold: Hold) -> bool:
        return hold._limit > self._limit and hold._native.held

    def _cannot_reenter(self, owner: object) -> bool:
        hold = self._latest_hold(owner)
        return hold is not None and (self._is_upgrade(hold) or hold._belongs_to_other_context())

    def _latest_hold(self, owner: object) -> Hold | None:
        holds = self._unreleased(owner) if self._is_reentrant else ()
        return holds[-1] if holds and isinstance(holds[-1], Hold) else None

    def _unreleased(self, owner: object) -> list[Lease]:
        """Returns the leases that the owner has yet to release, oldest first."""
        owned = self._leases.get(owner)
        return owned.unreleased(self._name) if owned else []

    def release(self) -> None:
        """Undoes the latest acquire of the current task or thread.

        A caller without a lease gets NotOwner, a RuntimeError, and the lock stays held. To release
        from another task or thread, keep the lease and call ``lease.release()``. The other errors
        are those of ``Lease.release``.
        """
        self._lease_to_release().release()

    def release_async(self) -> Coroutine[Any, Any, None]:
        """``release`` for asyncio. If it is cancelled, it continues in the background."""
        return self._lease_to_release().release_async()

    def _lease_to_release(self) -> Lease:
        owner = current_owner()
        leases = self._unreleased(owner)
        if not leases:
            raise NotOwner(
                f'lock "{self._name}": it was already released, or its acquire failed. If another '
                "task, thread or lock object acquired it, keep that lease, and call "
                "`lease.release()` or `await lease.release_async()`"
            )
        if (block := leases[-1]._block) and block.awaits_lock_exit:
            block.released_in = self._name, running_generator()
            self._leases[owner].note_released(block)
        return leases[-1]

    def _return_to_block(self, lease: Lease, owner: object, owned: Owned) -> None:
        """Gives a new lease to the block whose body has released, as ``Condition.wait`` does.

        Both calls must come from the same generator, if any, because the thread serves other
        callers between its steps. A lease that then gets its own block leaves this one.
        """
        for block in reversed(owned.released_blocks):
            assert block.released_in is not None
            name, generator = block.released_in
            if name != self._name or not block.awaits_lock_exit or self._lease_of(block, owner):
                continue
            # `wait_for` may finish the acquire in another task, which doesn't show the generator.
            if generator == running_generator() or owner is not current_owner():
                block.hold(lease)
                lease._block = block
                return

    def _lease_of(self, block: EnclosingBlock, owner: object) -> Lease | None:
        leases = [each for each in self._unreleased(owner) if each._block is block]
        return leases[0] if leases else None

    def locked(self) -> bool:
        """Returns True unless the lock is free. The result may be out of date when you read it."""
        infos = (wait(self._client.inspect(name)) for name in self._native.names)
        return any(from_json(LockInfo, info).state != "free" for info in infos)

    async def locked_async(self) -> bool:
        """``locked`` for asyncio."""
        infos = [await run(self._client.inspect(name)) for name in self._native.names]
        return any(from_json(LockInfo, info).state != "free" for info in infos)

    def __call__(self, function: Callable[Arguments, Result]) -> Callable[Arguments, Result]:
        """Decorates a function, ``def`` or ``async def``. Each call runs in its own block.

        ::

            @client.lock("order/{order.id}")
            def ship(order): ...

        The arguments of each call fill the name's fields, as in ``str.format``. Write ``{{`` and
        ``}}`` for literal braces. Only decorators fill fields. Decorating raises InvalidArgument if
        a field names no parameter, and TypeError for a generator.

        A call raises InvalidArgument if a field is a set or dict, also inside a list or tuple. It
        raises TypeError if a wrapper such as ``contextmanager`` would run its generator later,
        which fencelock only sees if the wrapper uses ``functools.wraps``.
        """
        return decorate(self, function, skips=False)

    @overload
    def skip_if_locked(
        self, function: Callable[Arguments, Coroutine[Any, Any, Result]]
    ) -> Callable[Arguments, Coroutine[Any, Any, Result | None]]: ...
    @overload
    def skip_if_locked(
        self, function: Callable[Arguments, Result]
    ) -> Callable[Arguments, Result | None]: ...

    def skip_if_locked(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Decorates a function as the lock itself does, but returns None if the lock is taken.

        ::

            @client.lock("nightly", max_hold=3600).skip_if_locked
            def clean_up(): ...

        Use it for periodic jobs. A task queue would count a skipped job as done, even if the holder
        of the lock has died, so let such a job raise LockTimeout and retry it.

        A call only waits if the lock has a ``timeout``, and a skip is logged at INFO level. It
        still raises Unavailable in an outage, and any error of the function.
        """
        lock = self._derive(self._native.names, timeout=self._native.timeout or 0)
        return decorate(lock, function, skips=True)

    def _for_calls_of(self, function: Callable[..., object]) -> Callable[[Any, Any], Lock]:
        """Returns a function that finds the lock for the arguments of a call."""
        names = self._native.names
        if not any("{" in name or "}" in name for name in names):
            return lambda args, kwargs: self
        templates = [NameTemplate(name, function) for name in names]
        return lambda args, kwargs: self._derive([each.fill(args, kwargs) for each in templates])

    def _derive(self, names: list[str], **changed_options: Any) -> Lock:
        """Returns a lock of the same kind and options, with other names."""
        holds = self._leases if self._is_reentrant else None
        return Lock(self._client, names, self._options | changed_options, holds)

    def _as_lock(self) -> Lock:
        return self

    def _native_for_fence(self) -> _native.Lock | _native.Lease:
        hold = self._latest_hold(current_owner())
        return hold._native if hold and hold._native.held else self._native

    def __enter__(self) -> Lease:
        owner, lease = current_owner(), None
        guard = claim_exit(self, owner)
        try:
            lease = self.acquire()
            lease._enter_block()
            if guard is not None:
                guard.when_dropped = functools.partial(self._release_if_held, lease)
            self._add_block(owner, lease, guard)
            return lease
        except BaseException:
            # A signal handler raised before the body began, so the block was not entered.
            if lease is not None:
                self._release_if_held(lease)
            raise

    @carrying_exit
    def __exit__(self, *exc_info: Any, entered: Lease | None = None) -> None:
        self._remove_block(entered)._end_block(exc_info[1])

    async def __aenter__(self) -> Lease:
        owner = current_owner()
        guard = claim_exit(self, owner)
        lease = await self.acquire_async()
        try:
            lease._enter_task()
            self._add_block(owner, lease, guard)
            return lease
        except BaseException:
            self._release_if_held(lease)
            raise

    @carrying_exit
    async def __aexit__(self, *exc_info: Any, entered: Lease | None = None) -> None:
        await self._remove_block(entered).__aexit__(*exc_info)

    def _add_block(self, owner: object, lease: Lease, guard: ExitGuard | None) -> None:
        assert lease._block is not None
        lease._block.awaits_lock_exit = True
        if guard is not None:
            guard.carry(lease)
        self._open.append((owner, lease))

    def _remove_block(self, entered: Lease | None) -> Lease:
        """Removes the block that began with ``entered``, and returns the lease that it must end."""
        # Other threads may add and remove their blocks meanwhile.
        found = [block for block in self._open.copy() if block[1] is entered]
        owner, lease = found[0] if found else self._innermost()
        self._open.remove((owner, lease))
        block = lease._block
        assert block is not None
        block.awaits_lock_exit = False
        return (self._lease_of(block, owner) or lease) if block.released_in else lease

    def _innermost(self) -> tuple[object, Lease]:
        """Returns the block that an exit by hand ends, because such an exit carries no lease."""
        owner, open_blocks = current_owner(), self._open.copy()
        blocks = [block for block in open_blocks if block[0] == owner]
        if not blocks and len(open_blocks) == 1:
            # A framework may start a generator in one thread or task and end it in another.
            blocks = open_blocks
        if not blocks:
            raise InvalidArgument(
                f'lock "{self._name}": this block was entered in another task or thread; '
                "use `with lock.acquire() as lease:` if a block moves between them"
            )
        return blocks[-1]

    def _release_if_held(self, lease: Lease) -> None:
        """Cleans up after a block, if a signal handler interrupted its end."""
        for block in self._open.copy():
            if block[1] is lease:
                self._remove_block(lease)._release_if_held()
        lease._release_if_held()

    def __reduce__(self) -> NoReturn:
        raise TypeError(
            f'lock "{self._name}": a lock belongs to its client, so it can\'t be pickled. '
            "Pass its name, and call `client.lock(name)` where you need it"
        )

    def __repr__(self) -> str:
        return f"<fencelock.Lock {self._name!r}{' reentrant' if self._is_reentrant else ''}>"
