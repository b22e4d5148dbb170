"""Connections and pools of the drivers for PostgreSQL, MySQL and SQLite, blocking or asynchronous.

DB-API doesn't say which database a connection uses, or if a transaction is open. The attributes of
the connection show both, even through a proxy. An object without them is rejected.

A driver doesn't report the body's statements, so the block always verifies before the commit.
"""

import inspect
import sys
from collections.abc import Callable
from typing import Any

from .._errors import InvalidArgument
from .block import Block
from .connection import (
    Connection,
    Statement,
    describe,
    driver_status,
    is_autocommit,
    mysql_dialect,
    run_on_cursor,
)
from .coroutines import clean_up, enter, maybe_await
from .target import Target

_MYSQL_TRANSACTION_IN_PROGRESS = 1568
_MYSQL_KEEP_ACCESS_MODE = (
    "SET /*M! @@tx_read_only = @@tx_read_only */ "
    "/*!80000 @@transaction_read_only = @@transaction_read_only */"
)
"""Changes nothing, but fails inside a transaction. MySQL has no variable that shows one."""


class DriverConnection(Connection):
    """A DB-API connection. Subclasses cover the drivers that differ from psycopg2."""

    must_restore_autocommit = False

    def __init__(self, dialect: str, driver: Any) -> None:
        super().__init__(dialect, driver, driver)

    async def execute(self, statement: Statement) -> Any:
        return await run_on_cursor(await maybe_await(self.driver.cursor()), statement, "%s")

    async def is_open(self) -> bool:
        """Returns False if no transaction is open."""
        return self.status() != "idle"

    async def is_idle(self) -> bool:
        return not await self.is_open() and not await self.is_autocommit()

    async def must_join(self, block: Block) -> bool:
        """Returns True if the caller has a transaction open."""
        return await self.is_open()

    async def is_autocommit(self) -> bool:
        return bool(await maybe_await(is_autocommit(self.driver)))

    async def _set_autocommit(self, *, is_on: bool) -> None:
        if hasattr(self.driver, "set_autocommit"):
            await maybe_await(self.driver.set_autocommit(is_on))
        else:
            self.driver.autocommit = is_on

    async def begin(self) -> None:
        """Turns autocommit off.

        After a plain BEGIN and a commit or deadlock, each later statement would commit at once.
        """
        if await self.is_autocommit():
            self.must_restore_autocommit = True
            await self._set_autocommit(is_on=False)

    async def commit(self) -> None:
        await maybe_await(self.driver.commit())

    async def roll_back(self) -> None:
        await maybe_await(self.driver.rollback())

    async def restore_autocommit(self) -> None:
        await self._set_autocommit(is_on=True)
        self.must_restore_autocommit = False


class PsycopgConnection(DriverConnection):
    """A connection of psycopg 3.

    It keeps psycopg's own commit, which rejects a ``transaction()`` that the body has left open,
    because no public API shows that state. ``BEGIN`` stays a round trip, because the driver waits
    for it even in a pipeline. A ``BEGIN`` in SQL would need autocommit, which stores the body's
    writes after a rollback.
    """

    _deferred: Statement | None = None

    def _can_join(self) -> bool:
        """Returns False in the user's pipeline, and if other code watches the statements."""
        parts = (getattr(self.driver, name) for name in ("cursor", "cursor_factory"))
        libraries = {str(getattr(part, "__module__", "")).partition(".")[0] for part in parts}
        return libraries == {"psycopg"} and not self.driver.info.pipeline_status

    async def execute(self, statement: Statement) -> Any:
        first, self._deferred = self._deferred, None
        if statement.joins_next and self._can_join() and _has_pipelines():
            self._deferred = statement
            return None
        # The user's row and cursor factories may expect other columns and placeholders.
        cursor = self.driver.cursor(row_factory=lambda _: tuple)
        is_raw = any("RawCursor" in base.__name__ for base in cursor.__class__.__mro__)
        placeholder = "${}" if is_raw else "%s"
        if first is None:
            return await run_on_cursor(cursor, statement, placeholder)
        try:
            async with enter(self.driver.cursor()) as other, enter(self.driver.pipeline()):
                for runner, each in ((other, first), (cursor, statement)):
                    await maybe_await(runner.execute(each.format(placeholder), each.values))
            return await maybe_await(cursor.fetchone())
        except BaseException as error:
            if not self.driver.closed and self.driver.info.pipeline_status:
                # A signal handler has kept the pipeline open, and psycopg hides its exception.
                await maybe_await(self.driver.close())
                if isinstance(error, self.driver.OperationalError) and error.__context__:
                    raise error.__context__ from None
            raise
        finally:
            await maybe_await(cursor.close())

    async def must_join(self, block: Block) -> bool:
        if self.driver.info.pipeline_status:
            raise InvalidArgument(
                f'lock "{block.name}": a pipeline is open on the connection, and would report too '
                "late that a newer holder has overtaken you. Open it inside the block"
            )
        return await super().must_join(block)

    async def commit(self) -> None:
        try:
            await super().commit()
        except self.driver.ProgrammingError as error:
            error.add_note("Inside psycopg's `transaction()`, pass commit=False to fencelock.")
            raise


def _has_pipelines() -> bool:
    return bool(sys.modules["psycopg"].Pipeline.is_supported())  # since libpq 14


class Pg8000Connection(DriverConnection):
    """A connection of pg8000, which has no public status."""

    async def is_open(self) -> bool:
        sql = "SELECT transaction_timestamp() <> statement_timestamp()"
        previous = self.driver.autocommit
        try:
            self.driver.autocommit = True  # or the driver would begin a transaction
            return bool((await self.execute(Statement(sql)))[0])
        except Exception:
            return True  # the next statement reports the failed transaction
        finally:
            self.driver.autocommit = previous


class AsyncpgConnection(DriverConnection):
    """A connection of asyncpg, which is always in autocommit."""

    async def execute(self, statement: Statement) -> Any:
        return await self.driver.fetchrow(statement.format("${}"), *statement.values)

    async def is_autocommit(self) -> bool:
        return True

    async def begin(self) -> None:
        self._transaction = self.driver.transaction()
        await self._transaction.start()

    async def commit(self) -> None:
        await self._transaction.commit()

    async def roll_back(self) -> None:
        try:
            await self._transaction.rollback()
        except Exception:  # asyncpg rejects that after a cancelled BEGIN, which may have run
            await self.driver.execute("ROLLBACK")


class MysqlConnection(DriverConnection):
    """A connection of PyMySQL, mysqlclient, mysql-connector, aiomysql or asyncmy."""

    async def is_open(self) -> bool:
        return True  # the drivers' status misses a transaction that has only read

    async def must_join(self, block: Block) -> bool:
        try:
            await self.execute(Statement(_MYSQL_KEEP_ACCESS_MODE))
        except Exception as error:
            if describe(error)[1] == _MYSQL_TRANSACTION_IN_PROGRESS:
                return True
            raise
        return False

    async def _set_autocommit(self, *, is_on: bool) -> None:
        await self.execute(Statement(f"SET autocommit = {int(is_on)}"))


class SqliteConnection(DriverConnection):
    """A connection of sqlite3 or aiosqlite, in any of its modes."""

    async def execute(self, statement: Statement) -> Any:
        cursor = await maybe_await(self.driver.cursor())
        cursor.row_factory = None
        return await run_on_cursor(cursor, statement, "?")

    async def is_autocommit(self) -> bool:
        mode = getattr(self.driver, "autocommit", None)  # aiosqlite lacks it
        return mode if isinstance(mode, bool) else self.driver.isolation_level is None

    async def begin(self) -> None:
        await self.execute(Statement("BEGIN"))

    async def commit(self) -> None:
        await self._end("COMMIT")

    async def roll_back(self) -> None:
        await self._end("ROLLBACK")

    async def _end(self, sql: str) -> None:
        """Sends SQL, because ``commit()`` and ``rollback()`` ignore ``autocommit=True``."""
        if self.driver.in_transaction:
            await self.execute(Statement(sql))
        if getattr(self.driver, "autocommit", None) is False:
            await self.begin()  # this mode is always in a transaction


def driver_connection(driver: Any) -> DriverConnection | None:
    """Wraps a driver's connection. Returns None if the driver is unknown."""
    if _has(driver, "is_in_transaction", "fetchrow"):
        return AsyncpgConnection("postgresql", driver)
    if not _has(driver, "cursor", "commit", "rollback"):
        return None
    if hasattr(driver, "total_changes"):
        return SqliteConnection("sqlite", driver)
    if hasattr(driver, "get_server_info"):
        return MysqlConnection(mysql_dialect(driver), driver)
    if hasattr(driver, "pgconn"):
        return PsycopgConnection("postgresql", driver)
    if hasattr(driver, "parameter_statuses"):
        return Pg8000Connection("postgresql", driver)
    if hasattr(getattr(driver, "info", None), "transaction_status"):
        return DriverConnection("postgresql", driver)
    return None


class DriverTarget(Target):
    """A connection that the caller owns."""

    _connection: DriverConnection | None = None

    def __init__(self, given: Any, *, is_async: bool) -> None:
        super().__init__(given)
        self.is_async = is_async
        self.may_join = not self.is_pool and driver_status(given) != "idle"

    async def _must_join(self, block: Block, connection: DriverConnection) -> bool:
        return await connection.must_join(block)

    async def begin(self, block: Block) -> None:
        connection = self._connection = driver_connection(self.value)
        if connection is None:
            raise TypeError(f"the pool returned an unknown {type(self.value)}; write an Adapter")
        if await self._must_join(block, connection):
            await block.check_join(connection)
            if block.options.commit and await connection.is_autocommit():
                raise InvalidArgument(
                    f'lock "{block.name}": a transaction is open that only your code can commit. '
                    "Pass commit=False, or take the lock before the transaction begins"
                )
            await block.add(connection, "joined")
            return
        if not block.options.commit and await connection.is_autocommit():
            raise block.error("autocommit")
        self.has_begun = True
        await connection.begin()
        await block.add(connection, "own")
        if connection.must_restore_autocommit and not await connection.is_open():
            raise block.error("autocommit")  # a proxy hasn't passed on `autocommit = False`

    async def commit(self) -> None:
        assert self._connection is not None
        await self._connection.commit()

    async def roll_back(self, block: Block, error: BaseException) -> None:
        assert self._connection is not None
        await self._reset(self._connection.roll_back)

    async def close(self) -> None:
        if self._connection is not None and self._connection.must_restore_autocommit:
            await self._reset(self._connection.restore_autocommit)

    async def _reset(self, step: Callable[[], Any]) -> None:
        """Closes the connection if the step fails, so that a later commit stores nothing."""

        async def run() -> None:
            try:
                await step()
            except Exception:
                await maybe_await(self.value.close())

        await clean_up(run, self.is_async)


class PoolTarget(DriverTarget):
    """A pool of connections. Waiters for the lock don't occupy connections."""

    is_pool = True
    _borrowed: Any = None

    def __init__(
        self,
        pool: Any,
        borrow: Callable[[float | None], Any],
        give_back: Callable[[Any], Any],
        *,
        is_async: bool,
    ) -> None:
        super().__init__(pool, is_async=is_async)
        self._borrow = borrow
        self._give_back = give_back

    async def begin(self, block: Block) -> None:
        async with block.waiting_for_pool() as limit:
            self.value = self._borrowed = await maybe_await(self._borrow(limit))
        await super().begin(block)

    async def _must_join(self, block: Block, connection: DriverConnection) -> bool:
        if await connection.is_open():
            await connection.roll_back()  # an earlier user may have left a snapshot
        return False

    async def close(self) -> None:
        try:
            await super().close()
        finally:
            borrowed, self._borrowed, self._connection = self._borrowed, None, None
            if borrowed is not None:
                await clean_up(lambda: self._give_back(borrowed), self.is_async)


def driver_target(given: Any) -> Target | None:
    """Returns the target for a connection or pool, or None if its driver is unknown."""
    is_async = inspect.iscoroutinefunction
    if driver_connection(given) is not None:
        return DriverTarget(given, is_async=not hasattr(given, "commit") or is_async(given.commit))
    if _has(given, "getconn", "putconn", "timeout"):  # psycopg_pool

        def borrow(limit: float | None) -> Any:
            return given.getconn(None if limit is None else min(limit, given.timeout))

        return PoolTarget(given, borrow, given.putconn, is_async=is_async(given.getconn))
    if _has(given, "acquire", "release", "terminate"):  # asyncpg, aiomysql, asyncmy
        return PoolTarget(given, lambda _: given.acquire(), given.release, is_async=True)
    # The next two never wait: they raise their own error when they are exhausted.
    if _has(given, "getconn", "putconn"):  # psycopg2
        return PoolTarget(given, lambda _: given.getconn(), given.putconn, is_async=False)
    if _has(given, "get_connection", "pool_size"):  # mysql-connector
        get = given.get_connection
        return PoolTarget(given, lambda _: get(), lambda each: each.close(), is_async=is_async(get))
    return None


def _has(value: object, *names: str) -> bool:
    return all(hasattr(value, name) for name in names)
