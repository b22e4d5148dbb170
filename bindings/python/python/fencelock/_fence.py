"""Runs the procedures of the core's fence on a connection, blocking or asynchronous.

The core owns all SQL, error codes and messages. The steps here are coroutines. With a blocking
connection they never suspend, so ``run_blocking`` can run them to their end.
"""

import inspect
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from typing import Any, NamedTuple, TypeVar

from . import _native

Result = TypeVar("Result")


class Statement(NamedTuple):
    """A statement with ``?`` as its placeholder."""

    sql: str
    values: tuple[str, ...] = ()
    column: str | None = None
    """The name of the first column, or None if the statement returns no row."""

    def format(self, placeholder: str) -> str:
        """Returns the SQL with another placeholder, in which ``{}`` is the number from 1."""
        first, *rest = self.sql.split("?")
        return first + "".join(placeholder.format(n) + part for n, part in enumerate(rest, 1))


@dataclass
class Executor:
    """One connection, as the fence uses it. The results of both functions may be awaitable."""

    dialect: str
    execute: Callable[[Statement], Any]
    """Executes a statement, and returns its first row or None."""
    is_idle: Callable[[], Any] = lambda: False
    """Returns True if the driver isn't in autocommit and reports no open transaction."""


class Retry(Exception):  # noqa: N818 - an instruction, and never seen by users
    """Makes the block roll back and begin again."""

    def __init__(self, delay: float, release: bool) -> None:
        self.delay = delay
        self.release = release


async def run_procedure(fence: _native.Fence, action: Any, executor: Executor) -> None:
    """Executes statements until the procedure is done. Raises Retry or its error."""
    while action is not None:
        statement = Statement(action[0], tuple(action[1]), action[2])
        try:
            row = await maybe_await(executor.execute(statement))
        except Exception as error:
            action = report_failure(fence, error)
        else:
            action = check_action(fence.executed(_first_value(row, statement)), None)


def report_failure(fence: _native.Fence, error: Exception) -> Any:
    """Reports a driver's error to the fence, and returns the next action."""
    try:
        action = fence.failed(*_describe(error))
    except Exception as verdict:
        raise verdict from error
    return check_action(action, error)


def check_action(action: Any, error: Exception | None) -> Any:
    """Returns a statement or None unchanged, and raises for the other actions."""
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
        rows = await maybe_await(cursor.fetchall()) if cursor.description else None
        return rows[0] if rows else None
    finally:
        await maybe_await(cursor.close())


@asynccontextmanager
async def savepoint(executor: Executor, depth: int) -> AsyncIterator[None]:
    """Undoes the statements of a block that raises, and keeps the transaction around it."""
    name = f"fencelock_block_{depth}"
    await maybe_await(executor.execute(Statement(f"SAVEPOINT {name}")))
    try:
        yield
    except BaseException:
        with suppress(Exception):  # the transaction has ended; the user must see the first error
            await maybe_await(executor.execute(Statement(f"ROLLBACK TO SAVEPOINT {name}")))
        raise


async def maybe_await(value: Any) -> Any:
    """Returns the value, and awaits it first if necessary."""
    return await value if inspect.isawaitable(value) else value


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
