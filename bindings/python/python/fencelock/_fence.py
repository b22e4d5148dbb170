"""Runs the procedures of the core's fence on a connection, blocking or asynchronous.

The core owns all SQL, error codes and messages. The steps here are coroutines. With a blocking
connection they never suspend, so ``run_blocking`` can run them to their end.
"""

import asyncio
import inspect
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from functools import lru_cache, partial
from typing import Any, NamedTuple, TypeVar

from . import _native

Result = TypeVar("Result")

_PLAIN = {type(None), bool, tuple, list}
"""The most common results. They skip the slow check for an awaitable."""

CLEAN_UP_TIMEOUT = 5.0
"""Seconds for which a rollback may delay a cancellation."""


class Statement(NamedTuple):
    """A statement with ``?`` as its placeholder."""

    sql: str
    values: tuple[str, ...] = ()
    column: str | None = None
    """The name of the first column, or None if the statement returns no row."""

    def format(self, placeholder: str) -> str:
        """Returns the SQL with another placeholder, in which ``{}`` is the number from 1."""
        return _with_placeholder(self.sql, placeholder)


@lru_cache(maxsize=256)
def _with_placeholder(sql: str, placeholder: str) -> str:
    first, *rest = sql.split("?")
    return first + "".join(placeholder.format(n) + part for n, part in enumerate(rest, 1))


@dataclass
class Executor:
    """One connection, as the fence uses it. The results of both functions may be awaitable."""

    dialect: str
    execute: Callable[[Statement], Any]
    """Executes a statement, and returns its first row or None."""
    is_idle: Callable[[], Any] = lambda: False
    """Returns True if the driver isn't in autocommit and reports no open transaction."""
    can_always_join: bool = False
    """True if the target knows that an open transaction can't miss the commit of another holder."""


class Retry(Exception):
    """Makes the block roll back and begin again."""

    def __init__(self, delay: float, release: bool) -> None:
        self.delay = delay
        self.release = release


async def run_procedure(fence: _native.Fence, action: Any, executor: Executor) -> None:
    """Executes statements until the procedure is done. Raises Retry or its error."""
    error = None
    while action is not None:
        statement = Statement(action[0], tuple(action[1]), action[2])
        try:
            row = await maybe_await(executor.execute(statement))
        except Exception as failure:
            error = failure
            action = report_failure(fence, error)
        else:
            action = _next_action(partial(fence.executed, _first_value(row, statement)), error)


def report_failure(fence: _native.Fence, error: Exception) -> Any:
    """Reports a driver's error to the fence, and returns the next action."""
    return _next_action(partial(fence.failed, *_describe(error)), error)


def _next_action(event: Callable[[], Any], error: Exception | None) -> Any:
    """Returns a statement or None, and raises for other actions. ``error`` is the driver's last."""
    try:
        action = event()
    except Exception as verdict:
        raise verdict from error
    match action:
        case (float(delay), bool(release)):
            raise Retry(delay, release) from error
        case "rethrow":
            raise error or RuntimeError("the fence has no error to raise")
    return action


def _first_value(row: Any, statement: Statement) -> str | None:
    if row is None or statement.column is None:
        return None
    value = next(iter(row.values())) if isinstance(row, Mapping) else row[0]
    if isinstance(value, bytes | bytearray):
        return value.decode()
    return None if value is None else str(value)


def _describe(error: BaseException) -> tuple[str | None, int | None, str]:
    """Returns the SQLSTATE, the vendor code and the message, even if a library wraps the error."""
    chain = [error]
    while True:
        last = chain[-1]
        wrapped = (getattr(last, "orig", None), last.__cause__, *last.args[:1])
        inner = next((e for e in wrapped if isinstance(e, BaseException) and e not in chain), None)
        if inner is None:
            break
        chain.append(inner)
    sqlstate = code = None
    for link in chain:
        first = link.args[0] if link.args else None
        fields = first if isinstance(first, dict) else {}  # pg8000
        states = (getattr(link, "sqlstate", None), getattr(link, "pgcode", None), fields.get("C"))
        codes = (getattr(link, "sqlite_errorcode", None), getattr(link, "code", None), first)
        sqlstate = next((state for state in states if isinstance(state, str)), sqlstate)
        code = next((number for number in codes if isinstance(number, int)), code)
    # A wrapper's message may quote the statement, so only the driver's own message counts.
    return sqlstate, code, str(chain[-1])


async def run_on_cursor(cursor: Any, statement: Statement, placeholder: str) -> Any:
    """Executes a statement on a DB-API cursor, returns the first row, and closes the cursor."""
    values = [statement.values] if statement.values else []
    try:
        await maybe_await(cursor.execute(statement.format(placeholder), *values))
        has_rows = statement.column or cursor.description  # psycopg is slow to describe
        rows = await maybe_await(cursor.fetchall()) if has_rows else None
        return rows[0] if rows else None
    finally:
        await maybe_await(cursor.close())


@asynccontextmanager
async def savepoint(executor: Executor, depth: int, is_async: bool = False) -> AsyncIterator[None]:
    """Undoes the statements of a block that raises, and keeps the transaction around it."""
    name = f"fencelock_block_{depth}"
    await maybe_await(executor.execute(Statement(f"SAVEPOINT {name}")))
    try:
        yield
    except BaseException:
        undo = Statement(f"ROLLBACK TO SAVEPOINT {name}")
        await clean_up(lambda: executor.execute(undo), is_async)
        raise


async def clean_up(step: Callable[[], Any], is_async: bool) -> None:
    """Runs a step such as a rollback. Its error would hide the first error or a valid commit.

    anyio cancels a task again at each ``await``, so an asynchronous step gets its own task.
    """

    async def run() -> None:
        with suppress(Exception):
            await maybe_await(step())

    if not is_async:
        return await run()
    task = asyncio.ensure_future(run())
    deadline = time.monotonic() + CLEAN_UP_TIMEOUT
    cancelled = None
    while not task.done() and (cancelled is None or time.monotonic() < deadline):
        try:
            await asyncio.wait([task], timeout=CLEAN_UP_TIMEOUT)
        except asyncio.CancelledError as error:
            cancelled = error
    if cancelled is not None:
        raise cancelled


async def maybe_await(value: Any) -> Any:
    """Returns the value, and awaits it first if necessary."""
    return await value if type(value) not in _PLAIN and inspect.isawaitable(value) else value


@asynccontextmanager
async def enter(block: Any) -> AsyncIterator[Any]:
    """Enters a block of ``with`` or of ``async with``."""
    if hasattr(block, "__aenter__"):
        async with block as value:
            yield value
    else:
        with block as value:
            yield value


def run_blocking(steps: Coroutine[Any, Any, Result]) -> Result:
    """Runs a coroutine that never suspends."""
    try:
        steps.send(None)
    except StopIteration as end:
        result: Result = end.value
        return result
    steps.close()
    raise TypeError("a blocking transaction has waited for an event loop; write `async with`")
