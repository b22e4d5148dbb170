"""The block that ``transaction`` returns.

Each transaction begins by writing its token to the lock's fence, a row in the user's own database.
The fence rejects a holder that was overtaken. It also makes the next holder wait for the commit,
even if the lock has expired before.
"""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable, Iterable
from contextlib import AbstractAsyncContextManager, suppress
from types import TracebackType
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, ParamSpec, TypeVar, cast

from . import _native
from ._aio import running_loop
from ._block import LOCK_TIMEOUT, UseLockTimeout
from ._entry import Entry, Target, open_entries
from ._errors import InvalidArgument
from ._exit_guard import guarded_exit, pending_exit
from ._fence import run_blocking

if TYPE_CHECKING:
    from ._lease import Lease

__all__ = ["LOCK_TIMEOUT", "Transaction", "current_lease"]

Arguments = ParamSpec("Arguments")
Result = TypeVar("Result")
Value_co = TypeVar("Value_co", covariant=True)


def current_lease() -> Lease:
    """Returns the lease of the innermost ``transaction`` block around the caller.

    Raises InvalidArgument outside such a block.
    """
    entries = open_entries()
    if not entries:
        raise InvalidArgument("current_lease() needs a `lock.transaction` block around the call")
    return entries[-1].lease


class _Run(NamedTuple):
    entry: Entry
    steps: AbstractAsyncContextManager[Any]


class Transaction(Generic[Value_co]):
    """A database transaction under a lock, as a block or a decorator.

    ``Lock.transaction`` returns it. Each entry looks up the target and runs its own transaction, so
    threads and tasks can share this object.
    """

    def __init__(
        self,
        source: Any,
        find_target: Callable[[], Target],
        *,
        timeout: float | UseLockTimeout | None = LOCK_TIMEOUT,
        evict_stale: bool = False,
        unfenced: Iterable[object] = (),
    ) -> None:
        """@private"""
        if isinstance(unfenced, str):
            raise TypeError("unfenced must be a list, not one string")
        self._source = source
        self._find_target = find_target
        lock = source._lock_for_fence()
        default = None if lock is None else lock._native.timeout
        self._timeout = default if isinstance(timeout, UseLockTimeout) else timeout
        self._evict_stale = evict_stale
        self._unfenced = tuple(unfenced)
        self._runs: list[_Run] = []
        _native.Fence(
            source._native_for_fence(), self._timeout, evict_stale
        )  # checks the arguments

    @property
    def lease(self) -> Lease:
        """The lease of the open block. Raises InvalidArgument outside the block."""
        mine = [run.entry for run in self._runs.copy()]
        for entry in reversed(open_entries()):
            if entry in mine:
                return entry.lease
        return self._innermost().entry.lease

    def __call__(self, function: Callable[Arguments, Result]) -> Callable[Arguments, Result]:
        """Decorates a function, ``def`` or ``async def``. Each call runs in its own block."""
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise TypeError(f"{function} would run after the transaction; write a block in it")

        @functools.wraps(function)
        def fenced(*args: Arguments.args, **kwargs: Arguments.kwargs) -> Result:
            with self:
                return _check_result(function, function(*args, **kwargs))

        @functools.wraps(function)
        async def fenced_async(*args: Arguments.args, **kwargs: Arguments.kwargs) -> Any:
            async with self:
                return _check_result(function, await cast(Any, function(*args, **kwargs)))

        chosen: Any = fenced_async if inspect.iscoroutinefunction(function) else fenced
        return cast(Callable[Arguments, Result], chosen)

    def __enter__(self) -> Value_co:
        statement = pending_exit(self)
        run = self._new_run(is_async=False)
        try:
            if statement is not None:
                statement.when_dropped = functools.partial(self._interrupt, run)
            self._runs.append(run)
            value: Value_co = run_blocking(run.steps.__aenter__())
            return value
        except BaseException:
            self._interrupt(run)
            raise

    @guarded_exit
    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        run = self._innermost()
        try:
            run_blocking(run.steps.__aexit__(exc_type, exc, traceback))
        except BaseException:
            self._interrupt(run)
            raise
        self._runs.remove(run)

    async def __aenter__(self) -> Value_co:
        running_loop()
        run = self._new_run(is_async=True)
        value: Value_co = await run.steps.__aenter__()
        self._runs.append(run)
        return value

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        run = self._innermost()
        self._runs.remove(run)
        await run.steps.__aexit__(exc_type, exc, traceback)

    def _new_run(self, is_async: bool) -> _Run:
        target = self._find_target()
        target.check_block(self._source.name, is_async)
        entry = Entry(self._source, target, self._timeout, self._evict_stale, self._unfenced)
        return _Run(entry, entry.run())

    def _innermost(self) -> _Run:
        runs = self._runs.copy()
        # A framework may start a generator in one thread or task and end it in another.
        mine = [run for run in runs if run.entry.is_mine] or (runs if len(runs) == 1 else [])
        if not mine:
            raise InvalidArgument(
                f'lock "{self._source.name}": this task or thread has not entered the block. Call '
                "`transaction` once for each block that moves between threads"
            )
        return mine[-1]

    def _interrupt(self, run: _Run) -> None:
        """Rolls back and releases, if a signal handler kept the block from ending."""
        if not run.entry.has_finished:
            with suppress(Exception):
                run_blocking(run.steps.__aexit__(GeneratorExit, GeneratorExit(), None))
            run_blocking(run.entry.target.finish())
            run.entry.abandon()
        with suppress(ValueError):
            self._runs.remove(run)

    def __repr__(self) -> str:
        return f"<fencelock.Transaction {self._source.name!r}>"


def _check_result(function: object, result: Result) -> Result:
    """Rejects a result whose code would only run after the commit."""
    if inspect.iscoroutine(result) or inspect.isgenerator(result) or inspect.isasyncgen(result):
        if inspect.iscoroutine(result):
            result.close()
        raise TypeError(
            f"{function} returned a coroutine or generator, which would run after the "
            "transaction; write a block in it"
        )
    return result
