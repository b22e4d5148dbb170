"""Transactions that exclude other holders until the commit.

Each transaction begins by raising the lock's fence, a row in the user's own database. The fence
rejects a holder that was overtaken. It also makes the next holder wait for the commit, even if the
lock has expired before.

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
from ._databases import Target, Transaction, check_begun, mark, settled
from ._errors import Conflict, FencelockError, InvalidArgument, LockLost, LockTimeout, Unsupported
from ._with import dropped_by_with, entering

PATIENCE = 5.0
"""Seconds for which a lock without a time limit tries again to begin its transaction."""

RESTART = {"40001", "40P01", 1213, 1020}
"""Error codes of a deadlock or a failed serialisation. The transaction can begin again."""
BUSY = {"55P03", 1205, "SQLITE_BUSY", "SQLITE_BUSY_SNAPSHOT", "SQLITE_LOCKED"}
NO_TABLE = {"42P01", 1146, "SQLITE_ERROR"}


Function = TypeVar("Function", bound=Callable[..., Any])


class Held(Protocol):
    """The parts of a lease that a transaction needs."""

    @property
    def token(self) -> int: ...
    @property
    def held(self) -> bool: ...


class Holder(Protocol):
    """The source of a transaction's lease: a lock for one transaction, or a lease for several."""

    name: str
    timeout: float | None

    async def acquire(self, timeout: float | None) -> Held: ...
    def release(self) -> None: ...
    async def wait_for_release(self) -> None: ...
    def refused(self, lease: Held) -> None:
        """Raises if the holder can't get a newer lease."""


class OfLock:
    """Takes the lock for one transaction, and releases it after the commit."""

    def __init__(self, lock: Any, is_async: bool) -> None:
        self._lock = lock
        self._is_async = is_async
        self._lease: Any = None
        self.name: str = lock.name
        self.timeout: float | None = lock._native.timeout

    async def acquire(self, timeout: float | None) -> Held:
        if self._is_async:
            self._lease = await self._lock.acquire_async(timeout=timeout)
        else:
            self._lease = self._lock.acquire(timeout=timeout)
        lease: Held = self._lease
        return lease

    def release(self) -> None:
        """Releases the lock in the background.

        The commit is valid. An error now, or a timeout in the caller, would make the caller repeat
        the transaction.
        """
        if self._lease is not None:
            self._lease._over()

    async def wait_for_release(self) -> None:
        """Waits for the release, so that the next attempt doesn't time out behind this one."""
        with suppress(FencelockError):
            await settled(self._lease.release_async() if self._is_async else self._lease.release())

    def refused(self, lease: Held) -> None:
        """Does nothing. A newer holder has been there, so the next attempt acquires the lock
        again."""


class OfLease:
    """Several transactions under one lease."""

    timeout: float | None = None

    def __init__(self, lease: Any, is_async: bool) -> None:
        self._lease = lease
        self.name: str = lease.name

    async def acquire(self, timeout: float | None) -> Held:
        self._lease.check()
        lease: Held = self._lease
        return lease

    def release(self) -> None:
        """Does nothing, because the owner of the lease releases it."""

    async def wait_for_release(self) -> None:
        """Does nothing, because the next attempt uses the same lease."""

    def refused(self, lease: Held) -> None:
        raise LockLost(
            f'lock "{self.name}": another holder has been in the database since this lease began; '
            "the transaction was rolled back"
        )


def transaction(holder: type[OfLock] | type[OfLease], owner: Any, target: Target) -> Any:
    """Returns a block for ``with`` or ``async with``, as the target requires."""

    def make() -> Holder:
        return holder(owner, target.is_async)

    return steps(make(), target) if target.is_async else Blocking(make, target)


class Blocking(ContextDecorator):
    """A ``with`` over steps that never wait in an event loop."""

    def __init__(self, make: Callable[[], Holder], target: Target) -> None:
        self._make = make
        self._target = target
        self._holder = make()
        self._steps = steps(self._holder, target)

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
        statement = entering(self)
        if statement is not None:
            statement.when_dropped = self._holder.release
        return to_end(self._steps.__aenter__())

    @dropped_by_with
    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> Any:
        return to_end(self._steps.__aexit__(exc_type, exc, traceback))


def to_end(steps: Coroutine[Any, Any, Any]) -> Any:
    try:
        steps.send(None)
    except StopIteration as end:
        return end.value
    raise RuntimeError("a blocking transaction has waited for an event loop")


@asynccontextmanager
async def steps(holder: Holder, target: Target) -> AsyncIterator[Any]:
    """Takes the lock, begins, raises the fence, runs the body, commits and releases.

    If an attempt fails before the body begins, and another one can help, it tries again.
    """
    if target.is_open():
        raise InvalidArgument(
            f'lock "{holder.name}": a transaction is open, so what it has read may be older than '
            "the lock. Take the lock where the transaction begins"
        )
    end = None if holder.timeout is None else time.monotonic() + holder.timeout
    patience = time.monotonic() + (PATIENCE if holder.timeout is None else holder.timeout)
    pause = 0.01
    refusals = 0
    while True:
        lease = await holder.acquire(left(end))
        begun = None
        in_body = False
        try:
            async with target.begin() as begun:
                await fence_sql(begun, holder.name, lease.token, left(end))
                check_begun(begun)
                in_body = True
                yield begun.value
            return
        except Exception as error:
            if in_body:
                raise
            kinds = set(codes(error))
            if _native.FENCE_REFUSED in kinds:
                refusals += 1
                if refusals > 1 and lease.held and time.monotonic() > patience:
                    raise await conflict(target, holder.name, lease.token) from error
                holder.refused(lease)
            elif kinds & BUSY:
                if left(end) == 0:
                    raise LockTimeout(
                        f'lock "{holder.name}": not acquired in time; the transaction of an '
                        "earlier holder is still open in the database"
                    ) from error
            elif kinds & NO_TABLE and begun is not None and "fencelock_fence" in str(error):
                raise Unsupported(
                    f'lock "{holder.name}": its database has no table for the fence. Create it: '
                    f"{_native.fence_table(begun.database)}"
                ) from error
            elif not kinds & RESTART or time.monotonic() > patience:
                raise
        finally:
            holder.release()
        await holder.wait_for_release()
        await settled(rest(random.uniform(0, pause), target.is_async))
        pause = min(2 * pause, 0.5)


async def fence_sql(begun: Transaction, name: str, token: int, limit: float | None) -> None:
    sql = _native.fence_sql(begun.database, limit)
    await settled(begun.execute(sql, {"name": key(begun, name), "token": token}))
    await mark(begun)


def key(begun: Transaction, name: str) -> str | bytes:
    """Returns the key of a name. As text in MySQL, names that differ only in case or accents are
    equal."""
    return name.encode() if begun.is_mysql else name


def rest(seconds: float, is_async: bool) -> Any:
    if is_async:
        return asyncio.sleep(seconds)
    time.sleep(seconds)
    return None


def left(end: float | None) -> float | None:
    return None if end is None else max(0.0, end - time.monotonic())


async def conflict(target: Target, name: str, token: int) -> Conflict:
    async with target.begin() as begun:
        await mark(begun)
        sql = "SELECT token FROM fencelock_fence WHERE name = :name"
        answer = await settled(begun.execute(sql, {"name": key(begun, name)}))
        row = await settled(answer.fetchone()) if hasattr(answer, "fetchone") else answer
    seen = row["token"] if isinstance(row, dict) else row[0]
    return Conflict(
        f'lock "{name}": the database has seen the token {seen}, and a new lease has only '
        f"{token}. If the locks or the database were moved, stop all holders and delete the rows "
        "of fencelock_fence"
    )


def codes(error: BaseException | None) -> Iterator[str | int]:
    """Yields the codes of a driver's error, even if a library has wrapped the error."""
    while error is not None:
        if _native.FENCE_REFUSED in str(error):
            yield _native.FENCE_REFUSED
        named = (getattr(error, name, None) for name in ("sqlstate", "pgcode", "sqlite_errorname"))
        yield from (code for code in (*named, *error.args[:1]) if isinstance(code, str | int))
        error = getattr(error, "orig", None) or error.__cause__
