"""The methods, context manager and decorator that ``Lock`` and ``RLock`` share."""

from __future__ import annotations

import functools
import inspect
import logging
from collections.abc import Callable, Coroutine, Iterable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import timedelta
from types import TracebackType
from typing import (
    TYPE_CHECKING,
    Any,
    Final,
    Literal,
    NoReturn,
    ParamSpec,
    TypeAlias,
    TypeVar,
    overload,
)

from ._caller import current_owner
from ._errors import InvalidArgument, LockTimeout, NotOwner
from ._exit_guard import guarded_exit, pending_exit
from ._template import NameTemplate

if TYPE_CHECKING:
    from ._lease import Lease
    from ._lock import Lock

_log = logging.getLogger("fencelock")

Arguments = ParamSpec("Arguments")
Result = TypeVar("Result")


class UseLockTimeout:
    """The type of the default ``timeout`` of a call: the lock's own timeout applies."""

    def __repr__(self) -> str:
        return "<the lock's own>"


LOCK_TIMEOUT: Final = UseLockTimeout()

Timeout: TypeAlias = float | timedelta | UseLockTimeout | None

_kept: ContextVar[tuple[tuple[object, object, Lease], ...]] = ContextVar(
    "fencelock_kept", default=()
)
"""The owner, the client and the lease of each lock that waits for callbacks to return."""


@contextmanager
def running_callbacks(leases: Iterable[tuple[object, Lease]]) -> Iterator[None]:
    """Marks leases, each with its client or None, that stay held while callbacks run."""
    owner = current_owner()
    token = _kept.set((*_kept.get(), *((owner, client, lease) for client, lease in leases)))
    try:
        yield
    finally:
        _kept.reset(token)


def check_not_kept(client: object, lock: Any) -> None:
    """Raises InvalidArgument if a callback would wait for a lock that waits for the callback."""
    for owner, holder, lease in _kept.get():
        is_same_lock = holder in (None, client) and lease.tokens.keys() & lock.names
        if is_same_lock and lease.held and owner == current_owner():
            raise InvalidArgument(
                f'lock "{lock.name}": it stays held until this callback returns, so the callback '
                "would wait for itself. Use `transaction` or `atomic` here, or an `rlock` for both"
            )


class Block:
    """A lock as a block. Each entry acquires a new lease.

    ::

        with lock as lease: ...
        async with lock as lease: ...

        @lock
        def function(): ...

    Entering acquires the lock. It raises the errors of ``acquire``, and the body then doesn't run.

    Leaving releases the lock, and raises ``LockLost`` if the lease was lost. If the body raised an
    error, you get that error, with the loss attached. If the backend doesn't reply to the release,
    you get a warning in the log instead of an error. The release then continues in the background
    until the deadline.

    In an ``async with``, the loss of the lease cancels the task that runs the body. The block then
    raises ``LockLost``.
    """

    __slots__ = ("_name", "_open")

    def __init__(self, name: str) -> None:
        self._name = name
        # The open blocks, each with the task or thread that entered it. Two threads that share a
        # lock object must never release each other's lease.
        self._open: list[tuple[object, Lease]] = []

    @property
    def name(self) -> str:
        """The name of the lock."""
        return self._name

    @overload
    def acquire(self, blocking: Literal[True] | None = None, timeout: Timeout = ...) -> Lease: ...
    @overload
    def acquire(self, blocking: bool, timeout: Timeout = ...) -> Lease | Literal[False]: ...

    def acquire(
        self, blocking: bool | None = None, timeout: Timeout = LOCK_TIMEOUT
    ) -> Lease | Literal[False]:
        """Waits for the lock, without the GIL, and returns the lease. Ctrl-C works.

        ``blocking=False`` works like ``try_acquire``, but returns False if the lock is busy.

        ``timeout`` in seconds or as a timedelta: 0 = one attempt, None = wait forever, default =
        the lock's own. Next to ``blocking``, -1 means None, as in ``threading``. The first attempt
        always gets its reply, within the request timeout. Apart from that, the call returns within
        ``timeout`` + 50 ms.

        Raises LockTimeout where ``threading`` returns False after a wait. Raises AuthFailed,
        Conflict, Unsupported, Closed, InvalidArgument. Raises Unavailable when an outage lasts
        until the timeout, or for 30 s without one. A failed acquire leaves nothing behind.

        In a coroutine, this blocks the event loop, so use ``async with`` there. It never waits for
        a task of the same loop, but raises InvalidArgument at once.
        """
        timeout = self._check_timeout(blocking, timeout)
        if blocking is False:
            return self.try_acquire() or False
        return self._acquire(timeout)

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
        self, blocking: bool | None = None, timeout: Timeout = LOCK_TIMEOUT
    ) -> Coroutine[Any, Any, Lease | Literal[False]]:
        """``acquire`` for asyncio. The owner is the task that calls it.

        It never blocks the loop. A cancelled call leaves nothing behind.
        """
        timeout = self._check_timeout(blocking, timeout)
        if blocking is False:
            return self._lease_or_false(current_owner())
        return self._acquire_async(current_owner(), timeout)

    async def _lease_or_false(self, owner: object) -> Lease | Literal[False]:
        return await self._try_acquire_async(owner) or False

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

    def try_acquire_async(self) -> Coroutine[Any, Any, Lease | None]:
        """``try_acquire`` for asyncio. Cancel-safe. The owner is the task that calls it."""
        return self._try_acquire_async(current_owner())

    def release(self) -> None:
        """Undoes the latest acquire of the current task or thread.

        Raises NotOwner, a RuntimeError, if there is none. To release from another task or thread,
        use the lease. The other errors are those of ``Lease.release``.
        """
        self._lease_to_release().release()

    def release_async(self) -> Coroutine[Any, Any, None]:
        """``release`` for asyncio. If it is cancelled, it continues in the background."""
        return self._lease_to_release().release_async()

    def _lease_to_release(self) -> Lease:
        leases = self._unreleased(current_owner())
        if not leases:
            raise NotOwner(
                f'lock "{self._name}": this task or thread does not hold it through this object. '
                "To release it elsewhere, keep the result of acquire(), and call its release()"
            )
        leases[-1]._released_depth = len(leases)
        return leases[-1]

    def __call__(self, function: Callable[Arguments, Result]) -> Callable[Arguments, Result]:
        """Decorates a function, ``def`` or ``async def``. Each call runs in its own block.

        ::

            @client.lock("order/{order.id}")
            def ship(order): ...

        The arguments of each call fill the name's fields, as in ``str.format``. Write ``{{`` and
        ``}}`` for literal braces. Only decorators fill fields. Decorating raises InvalidArgument if
        a field names no parameter, and TypeError for a generator.
        """
        return self._decorate(function, skips=False)

    @overload
    def skip_if_locked(
        self, function: Callable[Arguments, Coroutine[Any, Any, Result]]
    ) -> Callable[Arguments, Coroutine[Any, Any, Result | None]]: ...
    @overload
    def skip_if_locked(
        self, function: Callable[Arguments, Result]
    ) -> Callable[Arguments, Result | None]: ...

    def skip_if_locked(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Decorates a function as the lock itself does, but a call returns None if it's busy.

        ::

            @client.lock("nightly", max_hold=3600).skip_if_locked
            def clean_up(): ...

        Use it for periodic jobs. A queue would count a skipped job as done, even if the holder of
        the lock has died, so let such a job raise LockTimeout and retry it.

        A call only waits if the lock has a ``timeout``. It logs a skip at the level INFO. It still
        raises Unavailable in an outage, and all errors of the function.
        """
        native = self._plain_lock()._native
        lock = self._derive(native.names, timeout=native.timeout or 0)
        return lock._decorate(function, skips=True)

    def _decorate(self, function: Callable[..., Any], skips: bool) -> Callable[..., Any]:
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise TypeError(f"lock {self._name}: a generator can't be decorated, use a block in it")
        lock_for = self._for_calls_of(function)

        @functools.wraps(function)
        def locked(*args: Any, **kwargs: Any) -> Any:
            lock, lease, result = lock_for(args, kwargs), None, None
            try:
                with lock as lease:
                    result = function(*args, **kwargs)
            except LockTimeout as error:
                if lease is not None or not skips:
                    raise
                _log.info("%s; the call is skipped", error)
            if inspect.iscoroutine(result):
                result.close()
                raise TypeError(
                    f"lock {self._name}: {function} returned a coroutine, which would run without "
                    "the lock; decorate the `async def` itself"
                )
            return result

        @functools.wraps(function)
        async def locked_async(*args: Any, **kwargs: Any) -> Any:
            lock, lease = lock_for(args, kwargs), None
            try:
                async with lock as lease:
                    return await function(*args, **kwargs)
            except LockTimeout as error:
                if lease is not None or not skips:
                    raise
                _log.info("%s; the call is skipped", error)

        return locked_async if inspect.iscoroutinefunction(function) else locked

    def _for_calls_of(self, function: Callable[..., object]) -> Callable[[Any, Any], Block]:
        """Returns a function that finds the lock for the arguments of a call."""
        names = self._plain_lock()._native.names
        if not any("{" in name or "}" in name for name in names):
            return lambda args, kwargs: self
        templates = [NameTemplate(name, function) for name in names]
        return lambda args, kwargs: self._derive([each.fill(args, kwargs) for each in templates])

    def try_acquire(self) -> Lease | None:
        """Makes one attempt."""
        raise NotImplementedError

    def _acquire(self, timeout: Timeout) -> Lease:
        raise NotImplementedError

    async def _acquire_async(self, owner: object, timeout: Timeout) -> Lease:
        raise NotImplementedError

    async def _try_acquire_async(self, owner: object) -> Lease | None:
        raise NotImplementedError

    def _unreleased(self, owner: object) -> Sequence[Lease]:
        """Returns the leases that the owner has yet to release, oldest first."""
        raise NotImplementedError

    def _derive(self, names: list[str], **changed_options: Any) -> Block:
        """Returns a lock of the same kind and options, with other names."""
        raise NotImplementedError

    def _plain_lock(self) -> Lock:
        raise NotImplementedError

    def __enter__(self) -> Lease:
        statement = pending_exit(self)
        lease = None
        try:
            lease = self.acquire()
            lease._has_block = True
            if statement is not None:
                statement.when_dropped = functools.partial(self._release_if_held, lease)
            self._open.append((current_owner(), lease))
            return lease
        except BaseException:
            # A signal handler raised before the body began, so the block was not entered.
            if lease is not None:
                self._release_if_held(lease)
            raise

    @guarded_exit
    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self._innermost().__exit__(exc_type, exc, traceback)

    async def __aenter__(self) -> Lease:
        lease = await self.acquire_async()
        try:
            lease._enter_task()
            self._open.append((current_owner(), lease))
            return lease
        except BaseException:
            self._release_if_held(lease)
            raise

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await self._innermost().__aexit__(exc_type, exc, traceback)

    def _innermost(self) -> Lease:
        """Removes and returns the innermost block of the current task or thread."""
        # Other threads may add and remove their blocks meanwhile.
        owner, open_blocks = current_owner(), self._open.copy()
        blocks = [block for block in open_blocks if block[0] == owner]
        if not blocks and len(open_blocks) == 1:
            # A framework may start a generator in one thread or task and end it in another.
            blocks = open_blocks
        if not blocks:
            raise InvalidArgument(
                f"lock {self._name}: this block was entered in another task or thread; "
                "use `with lock.acquire() as lease:` where blocks move"
            )
        self._open.remove(blocks[-1])
        owner, lease = blocks[-1]
        # The body may have called `lock.release()` and `lock.acquire()`, as `Condition.wait` does.
        depth = lease._released_depth
        if depth and len(leases := self._unreleased(owner)) >= depth:
            return leases[depth - 1]
        return lease

    def _release_if_held(self, lease: Lease) -> None:
        """Cleans up after a block, if a signal handler interrupted its end."""
        for block in self._open.copy():
            if block[1] is lease:
                self._open.remove(block)
        lease._release_if_held()

    def __reduce__(self) -> NoReturn:
        raise TypeError(
            f'lock "{self._name}": a lock belongs to its client, so it can\'t be pickled. '
            "Pass its name, and call `client.lock(name)` where you need it"
        )

    def __repr__(self) -> str:
        return f"<fencelock.{type(self).__name__} {self._name!r}>"
