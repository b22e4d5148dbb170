"""Runs the core's procedures on a connection. The core owns the fence's SQL and error codes."""

import json
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

from .. import _native
from .coroutines import maybe_await
from .uncommitted import Record

if TYPE_CHECKING:
    from .block import Block

Status = Literal["idle", "open"]

_LIBPQ_STATUS: dict[int, Status] = {0: "idle", 2: "open"}
_MYSQL_IN_TRANSACTION = 1


class Statement(NamedTuple):
    """A statement with ``?`` as its placeholder."""

    sql: str
    values: tuple[str, ...] = ()
    column: str | None = None
    """The name of the first column, or None if the statement returns no row."""
    joins_next: bool = False
    """True if the statement may wait for the next one, and share its round trip."""

    def format(self, placeholder: str) -> str:
        """Returns the SQL with another placeholder, in which ``{}`` is the number from 1."""
        return _with_placeholder(self.sql, placeholder)


@lru_cache(maxsize=256)
def _with_placeholder(sql: str, placeholder: str) -> str:
    first, *rest = sql.split("?")
    return first + "".join(placeholder.format(n) + part for n, part in enumerate(rest, 1))


class Retry(Exception):
    """Makes the block roll back and begin again."""

    def __init__(self, delay: float, release: bool) -> None:
        self.delay = delay
        self.release = release


class Connection:
    """A connection during one fenced transaction.

    ``handle`` is the library's object, and ``driver`` is the driver's connection below it.
    """

    def __init__(self, dialect: str, handle: Any, driver: Any = None) -> None:
        self.dialect = dialect
        self.handle = handle
        self.driver = driver
        self.unverified: dict[Block, _native.Fence] = {}
        """The fence that each block has written in this transaction."""

    async def execute(self, statement: Statement) -> Any:
        """Executes a statement, and returns its first row or None."""
        raise NotImplementedError

    def status(self) -> Status | None:
        return driver_status(self.driver)

    async def is_idle(self) -> bool:
        """Returns True if nothing has run since the last commit or rollback."""
        return False

    def record(self, lease: Any) -> Record | None:
        """Returns a record that ends with the transaction, if that may outlast the block."""
        return None

    def may_have_old_snapshot(self) -> bool:
        if self.dialect == "sqlite":
            return False  # it rejects a write after another writer has outdated the snapshot
        return self.dialect != "postgresql" or self.status() != "idle"

    async def write(self, fence: _native.Fence, lease: Any, start: str) -> None:
        """Writes the tokens of a lease. Raises Retry if the transaction must begin again."""
        await self.run_procedure(fence, fence.write(lease._native, self.dialect, start))

    async def verify(self, fence: _native.Fence, lease: Any) -> None:
        """Raises unless this is still the fenced transaction, and it can commit."""
        await self.run_procedure(fence, fence.verify(await self.is_idle()))

    async def run_procedure(self, fence: _native.Fence, action: str) -> None:
        """Executes statements until the procedure is done. Raises Retry or its error."""
        last_error = None
        statement = _to_statement(action, None)
        while statement is not None:
            try:
                row = await self.execute(statement)
            except Exception as error:
                last_error = error
                statement = report_failure(fence, error)
            else:
                executed = partial(fence.executed, _first_value(row, statement))
                statement = _next_statement(executed, last_error)


class WatchedConnection(Connection):
    """A connection whose library reports each statement, which usually makes ``verify`` free."""

    is_statement_unfinished = False
    """True during a statement of the body, and after its failure."""
    has_doubt = False
    """True if the fence may be gone, although the driver shows an open transaction."""
    _has_ended = False
    _is_running_own = False

    def has_ended(self) -> bool:
        """Returns True if the fenced transaction is known to have ended."""
        self._has_ended = self._has_ended or self.status() == "idle"
        return self._has_ended

    async def is_idle(self) -> bool:
        return self.has_ended() and self.status() != "open"

    def before_statement(self, block: Block) -> None:
        """Raises if a statement of the body would run without the fence."""
        if not self._is_running_own:
            block.shared.check()
            if self.has_ended():
                raise block.shared.fail(block.error("ended"))
            self.has_doubt |= self.is_statement_unfinished  # MySQL rolls back after a deadlock
            self.is_statement_unfinished = True

    def after_statement(self) -> None:
        if not self._is_running_own:
            self.is_statement_unfinished = False
            self.has_ended()  # remembers a COMMIT in SQL

    async def run_procedure(self, fence: _native.Fence, action: str) -> None:
        try:
            self._is_running_own = True
            await super().run_procedure(fence, action)
        finally:
            self._is_running_own = False

    async def write(self, fence: _native.Fence, lease: Any, start: str) -> None:
        self.has_doubt |= start == "joined"  # the body may roll back to an older savepoint
        await super().write(fence, lease, start)

    async def verify(self, fence: _native.Fence, lease: Any) -> None:
        # The library misses work on the driver's own cursor. That matters once the lease is lost.
        has_doubt = self.has_doubt or self.is_statement_unfinished or not lease._is_held()
        has_ended, is_open = self.has_ended(), self.status() == "open"
        if has_doubt or has_ended or not is_open:
            await super().verify(fence, lease)
        if has_ended and is_open:
            raise fence.error("ended")  # MySQL's row doesn't show that a new transaction has begun


def driver_status(driver: Any) -> Status | None:
    """Returns the status from the server's last reply, or None if it is unknown or an error."""
    with suppress(Exception):  # the driver has no status, or its connection is closed
        if hasattr(driver, "is_in_transaction"):  # asyncpg
            return "open" if driver.is_in_transaction() else "idle"
        # asyncmy has the same attribute, but keeps the old value after a COMMIT in SQL.
        if driver.__class__.__module__.startswith(("pymysql.", "aiomysql.")):
            return "open" if driver.server_status & _MYSQL_IN_TRANSACTION else "idle"
        if hasattr(driver, "in_transaction"):  # sqlite3, mysql-connector
            return "open" if driver.in_transaction else "idle"
        return _LIBPQ_STATUS.get(driver.info.transaction_status)
    return None


def is_autocommit(driver: Any) -> Any:
    """Returns the driver's setting, which may be awaitable, or None if it has no such setting."""
    if hasattr(driver, "get_autocommit"):
        return driver.get_autocommit()
    return getattr(driver, "autocommit", None)


def mysql_dialect(driver: Any) -> str:
    """Returns ``mariadb`` or ``mysql``, by the version in the server's greeting."""
    version = driver.server_info if hasattr(driver, "server_info") else driver.get_server_info()
    return "mariadb" if "MariaDB" in str(version) else "mysql"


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


def report_failure(fence: _native.Fence, error: Exception) -> Statement | None:
    """Reports a driver's error to the fence, and returns the next action."""
    return _next_statement(partial(fence.failed, *describe(error)), error)


def _next_statement(event: Callable[[], str], error: Exception | None) -> Statement | None:
    try:
        action = event()
    except Exception as verdict:
        raise verdict from error
    return _to_statement(action, error)


def _to_statement(action: str, error: Exception | None) -> Statement | None:
    """Returns None at the end, and raises for other actions. ``error`` is the driver's last."""
    fields = json.loads(action)
    match fields["kind"]:
        case "execute":
            values = tuple(fields["values"])
            return Statement(fields["sql"], values, fields["column"], fields["joins_next"])
        case "retry":
            raise Retry(fields["delay_ms"] / 1000, fields["release"]) from error
        case "done":
            return None
    raise error or RuntimeError("the fence has no error to raise")


def _first_value(row: Any, statement: Statement) -> str | None:
    if row is None or statement.column is None:
        return None
    value = next(iter(row.values())) if isinstance(row, Mapping) else row[0]
    if isinstance(value, bytes | bytearray):
        return value.decode()
    return None if value is None else str(value)


def describe(error: BaseException) -> tuple[str | None, int | None, str]:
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
