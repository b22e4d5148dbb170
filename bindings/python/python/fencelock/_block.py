"""The context manager and decorator that ``Lock`` and ``RLock`` share."""

from __future__ import annotations

import asyncio
import functools
import inspect
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, NoReturn, ParamSpec, TypeVar, cast

from ._errors import InvalidArgument
from ._exit_guard import guarded_exit, pending_exit

if TYPE_CHECKING:
    from ._lease import Lease

Arguments = ParamSpec("Arguments")
Result = TypeVar("Result")


class UseLockTimeout:
    """The type of the default ``timeout`` of a call: the lock's own timeout applies."""

    def __repr__(self) -> str:
        return "<the lock's own>"


LOCK_TIMEOUT: Final = UseLockTimeout()


_this_thread = threading.local()


def current_owner() -> object:
    """Returns an object that identifies the running task, or the thread if no task runs.

    The system reuses the id of a dead thread. ``threading`` then gives the same object to both
    threads if it started neither of them. So a thread-local object distinguishes them. Greenlets
    may share the thread-local object, but never the one of ``threading``.
    """
    try:
        task = asyncio.current_task()
    except RuntimeError:
        task = None
    if task is not None:
        return task
    return threading.current_thread(), vars(_this_thread).setdefault("itself", object())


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

    def acquire(self, *, timeout: float | UseLockTimeout | None = LOCK_TIMEOUT) -> Lease:
        """Waits for the lock."""
        raise NotImplementedError

    async def acquire_async(
        self, *, timeout: float | UseLockTimeout | None = LOCK_TIMEOUT
    ) -> Lease:
        """Waits for the lock."""
        raise NotImplementedError

    def __call__(self, function: Callable[Arguments, Result]) -> Callable[Arguments, Result]:
        """Decorates a function, ``def`` or ``async def``. Each call runs in its own block.

        ::

            @client.lock("nightly")
            def report(): ...
        """
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise TypeError(f"lock {self._name}: a generator can't be decorated, use a block in it")

        @functools.wraps(function)
        def locked(*args: Arguments.args, **kwargs: Arguments.kwargs) -> Result:
            with self:
                result = function(*args, **kwargs)
            if inspect.iscoroutine(result):
                result.close()
                raise TypeError(
                    f"lock {self._name}: {function} returned a coroutine, which would run without "
                    "the lock; decorate the `async def` itself"
                )
            return result

        @functools.wraps(function)
        async def locked_async(*args: Arguments.args, **kwargs: Arguments.kwargs) -> Any:
            async with self:
                return await cast(Any, function(*args, **kwargs))

        chosen: Any = locked_async if inspect.iscoroutinefunction(function) else locked
        return cast(Callable[Arguments, Result], chosen)

    def __enter__(self) -> Lease:
        statement = pending_exit(self)
        lease = None
        try:
            lease = self.acquire()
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
        return blocks[-1][1]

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
