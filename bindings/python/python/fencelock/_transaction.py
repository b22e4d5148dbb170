"""Transactions that exclude other holders until the commit.

Each transaction begins by writing its token to the lock's fence, a row in the user's own database.
The fence rejects a holder that was overtaken. It also makes the next holder wait for the commit,
even if the lock has expired before.

The steps are coroutines. With a blocking target, they never wait for an event loop, so ``with`` can
run them to their end.
"""

import asyncio
import inspect
import random
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import ContextDecorator, asynccontextmanager, suppress
from types import TracebackType
from typing import Any, Protocol, Self, TypeVar

from . import _native
from ._databases import Target, Transaction, check_begun, maybe_await, set_savepoint
from ._errors import Conflict, FencelockError, InvalidArgument, LockLost, LockTimeout, Unsupported
from ._exit_guard import guarded_exit, pending_exit

RETRY_BUDGET = 5.0
"""Seconds for which a lock without a timeout tries again to begin its transaction."""

RETRYABLE_CODES = {"40001", "40P01", 1213, 1020}
"""Error codes of a deadlock or a failed serialisation. The transaction can begin again."""
BUSY_CODES = {"55P03", 1205, "SQLITE_BUSY", "SQLITE_BUSY_SNAPSHOT", "SQLITE_LOCKED"}
MISSING_TABLE_CODES = {"42P01", 1146, "SQLITE_ERROR"}


Function = TypeVar("Function", bound=Callable[..., Any])


class LeaseLike(Protocol):
    """The attributes of a lease that a transaction needs."""

    @property
    def token(self) -> int: ...
    @property
    def held(self) -> bool: ...


class LeaseSource(Protocol):
    """The source of a transaction's lease: a lock for one transaction, or a lease for several."""

    name: str
    timeout: float | None

    async def acquire(self, timeout: float | None) -> LeaseLike: ...
    def release(self) -> None: ...
    async def wait_for_release(self) -> None: ...
    def on_rejected(self, lease: LeaseLike) -> None:
        """Handles a lease that the fence rejected. Raises if no newer lease is possible."""


class LeaseFromLock:
    """Takes the lock for one transaction, and releases it after the commit."""

    def __init__(self, lock: Any, is_async: bool) -> None:
        self._lock = lock
        self._is_async = is_async
        self._lease: Any = None
        self.name: str = lock.name
        self.timeout: float | None = lock._native.timeout

    async def acquire(self, timeout: float | None) -> LeaseLike:
        if self._is_async:
            self._lease = await self._lock.acquire_async(timeout=timeout)
        else:
            self._lease = self._lock.acquire(timeout=timeout)
        lease: LeaseLike = self._lease
        return lease

    def release(self) -> None:
        """Releases the lock in the background.

        The commit is valid. An error now, or a timeout in the caller, would make the caller repeat
        the transaction.
        """
        if self._lease is not None:
            self._lease._release_if_held()

    async def wait_for_release(self) -> None:
        """Waits for the release, so that the next attempt doesn't time out behind this one."""
        with suppress(FencelockError):
            await maybe_await(
                self._lease.release_async() if self._is_async else self._lease.release()
            )

    def on_rejected(self, lease: LeaseLike) -> None:
        """Does nothing. A newer holder wrote the fence, so the next attempt acquires the lock
        again."""


class ExistingLease:
    """Uses a lease that the caller holds, for any number of transactions."""

    timeout: float | None = None

    def __init__(self, lease: Any, is_async: bool) -> None:
        self._lease = lease
        self.name: str = lease.name

    async def acquire(self, timeout: float | None) -> LeaseLike:
        self._lease.check()
        lease: LeaseLike = self._lease
        return lease

    def release(self) -> None:
        """Does nothing, because the owner of the lease releases it."""

    async def wait_for_release(self) -> None:
        """Does nothing, because the next attempt uses the same lease."""

    def on_rejected(self, lease: LeaseLike) -> None:
        raise LockLost(
            f'lock "{self.name}": another holder has been in the database since this lease began; '
            "the transaction was rolled back"
        )


def transaction(
    source: type[LeaseFromLock] | type[ExistingLease], owner: Any, target: Target
) -> Any:
    """Returns a block for ``with`` or ``async with``, as the target requires."""

    def make() -> LeaseSource:
        return source(owner, target.is_async)

    return (
        fenced_transaction(make(), target) if target.is_async else BlockingTransaction(make, target)
    )


class BlockingTransaction(ContextDecorator):
    """A ``with`` over steps that never wait in an event loop."""

    def __init__(self, make: Callable[[], LeaseSource], target: Target) -> None:
        self._make = make
        self._target = target
        self._source = make()
        self._steps = fenced_transaction(self._source, target)

    def _recreate_cm(self) -> Self:
        return type(self)(self._make, self._target)

    def __call__(self, function: Function) -> Function:
        if (
            inspect.iscoroutinefunction(function)
            or inspect.isgeneratorfunction(function)
            or inspect.isasyncgenfunction(function)
        ):
            raise TypeError(f"{function} would run after the transaction; write a block in it")
        return super().__call__(function)

    def __enter__(self) -> Any:
        statement = pending_exit(self)
        if statement is not None:
            statement.when_dropped = self._source.release
        return run_without_loop(self._steps.__aenter__())

    @guarded_exit
    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> Any:
        return run_without_loop(self._steps.__aexit__(exc_type, exc, traceback))


def run_without_loop(steps: Coroutine[Any, Any, Any]) -> Any:
    try:
        steps.send(None)
    except StopIteration as end:
        return end.value
    raise RuntimeError("a blocking transaction has waited for an event loop")


@asynccontextmanager
async def fenced_transaction(source: LeaseSource, target: Target) -> AsyncIterator[Any]:
    """Takes the lock, begins, writes the fence, runs the body, commits and releases.

    If an attempt fails before the body begins, and another one can help, it tries again.
    """
    if target.is_open():
        raise InvalidArgument(
            f'lock "{source.name}": a transaction is open, so what it has read may be older than '
            "the lock. Take the lock where the transaction begins"
        )
    deadline = None if source.timeout is None else time.monotonic() + source.timeout
    retry_deadline = time.monotonic() + (RETRY_BUDGET if source.timeout is None else source.timeout)
    backoff = 0.01
    rejections = 0
    while True:
        lease = await source.acquire(time_left(deadline))
        begun = None
        in_body = False
        try:
            async with target.begin() as begun:
                await write_fence(begun, source.name, lease.token, time_left(deadline))
                check_begun(begun)
                in_body = True
                yield begun.value
            return
        except Exception as error:
            if in_body:
                raise
            codes = set(error_codes(error))
            if _native.FENCE_CONSTRAINT in codes:
                rejections += 1
                if rejections > 1 and lease.held and time.monotonic() > retry_deadline:
                    raise await conflict_error(target, source.name, lease.token) from error
                source.on_rejected(lease)
            elif codes & BUSY_CODES:
                if time_left(deadline) == 0:
                    raise LockTimeout(
                        f'lock "{source.name}": not acquired in time; the transaction of an '
                        "earlier holder is still open in the database"
                    ) from error
            elif (
                codes & MISSING_TABLE_CODES
                and begun is not None
                and "fencelock_fence" in str(error)
            ):
                raise Unsupported(
                    f'lock "{source.name}": its database has no table for the fence. Create it: '
                    f"{_native.fence_table(begun.database)}"
                ) from error
            elif not codes & RETRYABLE_CODES or time.monotonic() > retry_deadline:
                raise
        finally:
            source.release()
        await source.wait_for_release()
        await maybe_await(sleep(random.uniform(0, backoff), target.is_async))
        backoff = min(2 * backoff, 0.5)


async def write_fence(begun: Transaction, name: str, token: int, limit: float | None) -> None:
    sql = _native.fence_sql(begun.database, limit)
    await maybe_await(begun.execute(sql, {"name": fence_key(begun, name), "token": token}))
    await set_savepoint(begun)


def fence_key(begun: Transaction, name: str) -> str | bytes:
    """Returns the key of a name. As text in MySQL, names that differ only in case or accents are
    equal."""
    return name.encode() if begun.is_mysql else name


def sleep(seconds: float, is_async: bool) -> Any:
    if is_async:
        return asyncio.sleep(seconds)
    time.sleep(seconds)
    return None


def time_left(deadline: float | None) -> float | None:
    return None if deadline is None else max(0.0, deadline - time.monotonic())


async def conflict_error(target: Target, name: str, token: int) -> Conflict:
    async with target.begin() as begun:
        await set_savepoint(begun)
        sql = "SELECT token FROM fencelock_fence WHERE name = :name"
        result = await maybe_await(begun.execute(sql, {"name": fence_key(begun, name)}))
        row = await maybe_await(result.fetchone()) if hasattr(result, "fetchone") else result
    seen = row["token"] if isinstance(row, dict) else row[0]
    return Conflict(
        f'lock "{name}": the database has seen the token {seen}, and a new lease has only '
        f"{token}. If the locks or the database were moved, stop all holders and delete the rows "
        "of fencelock_fence"
    )


def error_codes(error: BaseException | None) -> Iterator[str | int]:
    """Yields the codes of a driver's error, even if a library has wrapped the error."""
    while error is not None:
        if _native.FENCE_CONSTRAINT in str(error):
            yield _native.FENCE_CONSTRAINT
        named = (getattr(error, name, None) for name in ("sqlstate", "pgcode", "sqlite_errorname"))
        yield from (code for code in (*named, *error.args[:1]) if isinstance(code, str | int))
        error = getattr(error, "orig", None) or error.__cause__
