"""Connections and pools of the drivers for PostgreSQL, MySQL and SQLite, blocking or asynchronous.

DB-API doesn't say which database a connection uses, or if a transaction is open. The attributes of
the connection show both, even through a proxy. An object without them is refused.
"""

import inspect
import weakref
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, suppress
from typing import Any

from . import _native
from ._entry import Entry, Fenced, Target, open_entries
from ._errors import InvalidArgument, Unfenced
from ._fence import (
    Executor,
    Statement,
    clean_up,
    maybe_await,
    run_blocking,
    run_on_cursor,
    run_procedure,
    savepoint,
)
from ._lenders import borrowing

_joined: weakref.WeakKeyDictionary[Any, list[tuple[_native.Fence, Any]]]
_joined = weakref.WeakKeyDictionary()
"""For each connection, the fences and leases of the blocks in its latest explicit transaction."""


class ConnectionTarget(Target):
    """A DB-API connection. Subclasses know where each database's drivers keep their state."""

    dialect: str

    def __init__(self, connection: Any) -> None:
        self.identity = self._connection = connection
        self.is_async = _is_async(connection)
        self._executor = Executor(self.dialect, self._execute, self.is_idle)
        self._joins = False
        self._commits = True
        self._must_roll_back = self._must_restore_autocommit = False

    async def is_open(self) -> bool:
        """Returns False if no transaction is open."""
        raise NotImplementedError

    async def is_idle(self) -> bool:
        """Returns True if nothing has run since the last commit or rollback."""
        return not await self.is_open() and not await self._is_autocommit()

    async def _is_autocommit(self) -> bool:
        return bool(self._connection.autocommit)

    async def _set_autocommit(self, is_on: bool) -> None:
        raise NotImplementedError

    async def _execute(self, statement: Statement) -> Any:
        cursor = await maybe_await(self._connection.cursor())
        return await run_on_cursor(cursor, statement, "%s")

    async def prepare(self, entry: Entry) -> None:
        if await self.is_open():
            await entry.check_no_writes(self._executor)

    async def _on_fenced(self, entry: Entry, fenced: Fenced) -> None:
        """Runs between the fence and the body."""

    @asynccontextmanager
    async def begin(self, entry: Entry) -> AsyncIterator[Any]:
        async with self._join() if self._joins else self._transaction():
            fenced = await entry.fence(self._executor, "joined" if self._joins else "own")
            await self._on_fenced(entry, fenced)
            yield self._connection
            await fenced.verify()
        if self._commits:
            entry.start_release()

    @asynccontextmanager
    async def nest(self, entry: Entry) -> AsyncIterator[Any]:
        async with self._savepoint(), entry.join_outer() as value:
            yield value

    def _savepoint(self) -> AbstractAsyncContextManager[None]:
        return savepoint(self._executor, len(open_entries()), self.is_async)

    @asynccontextmanager
    async def _transaction(self) -> AsyncIterator[None]:
        try:
            self._must_roll_back = True
            await self._begin()
            yield
            await self._commit()
            self._must_roll_back = False
        finally:
            await self.finish()

    async def finish(self) -> None:
        if self._must_roll_back or self._must_restore_autocommit:
            await clean_up(self._reset, self.is_async)

    async def _reset(self) -> None:
        try:
            if self._must_roll_back:
                await self._roll_back()
            if self._must_restore_autocommit:
                await self._set_autocommit(True)
        except Exception:
            # A later commit must not store a part of the block's work.
            with suppress(Exception):
                await maybe_await(self._connection.close())
        self._must_roll_back = self._must_restore_autocommit = False

    @asynccontextmanager
    async def _join(self) -> AsyncIterator[None]:
        """Runs the block in the open transaction. A failure only undoes the block's statements."""
        async with self._savepoint():
            yield
        if self._commits:
            await self._commit()

    async def _begin(self) -> None:
        """Turns autocommit off.

        After a plain BEGIN and a commit or deadlock, each later statement would commit at once.
        """
        if await self._is_autocommit():
            self._must_restore_autocommit = True
            await self._set_autocommit(False)

    async def _commit(self) -> None:
        await maybe_await(self._connection.commit())

    async def _roll_back(self) -> None:
        await maybe_await(self._connection.rollback())


class PostgresqlTarget(ConnectionTarget):
    """A connection of psycopg 2 or 3, or of pg8000."""

    dialect = "postgresql"

    async def is_open(self) -> bool:
        if (pgconn := getattr(self._connection, "pgconn", None)) is not None:  # psycopg 3
            return bool(pgconn.transaction_status != 0)
        if hasattr(self._connection, "info"):
            return bool(self._connection.info.transaction_status != 0)
        return self._connection._transaction_status not in (None, b"I")

    async def _set_autocommit(self, is_on: bool) -> None:
        if hasattr(self._connection, "set_autocommit"):
            await maybe_await(self._connection.set_autocommit(is_on))
        else:
            self._connection.autocommit = is_on

    async def _is_explicit(self) -> bool:
        """Returns True if the user has begun the open transaction, and so will end it."""
        in_block = getattr(self._connection, "_num_transactions", 0) > 0  # psycopg 3
        return in_block or await self._is_autocommit()

    async def _execute(self, statement: Statement) -> Any:
        if not hasattr(self._connection, "pgconn"):
            return await super()._execute(statement)
        # The user's row and cursor factories may expect other columns and placeholders.
        cursor = self._connection.cursor(row_factory=lambda _: tuple)
        is_raw = any("RawCursor" in base.__name__ for base in cursor.__class__.__mro__)
        return await run_on_cursor(cursor, statement, "${}" if is_raw else "%s")

    async def prepare(self, entry: Entry) -> None:
        if hasattr(self._connection, "pgconn") and self._connection.pgconn.pipeline_status:
            raise InvalidArgument(
                f'lock "{entry.name}": a pipeline is open on the connection, and would report too '
                "late that another holder was faster. Open it inside the block"
            )
        self._joins = await self.is_open()
        if not self._joins:
            return
        await entry.check_join(self._executor)
        # A driver begins a transaction for any SELECT. Its user may not know that, and expects the
        # block to commit.
        self._commits = not await self._is_explicit()
        if self._commits:
            await entry.check_no_writes(self._executor)
        else:
            await self._prepare_explicit(entry)

    async def _prepare_explicit(self, entry: Entry) -> None:
        """Finds an earlier block with one of these names in the open transaction.

        The user commits at an unknown time, so each block releases its lease at its end. The fence
        row stays locked until the commit.
        """
        connection = getattr(self._connection, "_con", self._connection)  # from asyncpg's pool
        self._earlier = earlier = _joined.setdefault(connection, [])
        if earlier and not await self._is_in_place(earlier[0][0]):
            earlier.clear()
        for fence, lease in earlier:
            if entry.names & lease.tokens.keys() and await self._is_in_place(fence):
                entry.earlier_lease = lease
                return

    async def _is_in_place(self, fence: _native.Fence) -> bool:
        try:
            await run_procedure(fence, fence.verify(False), self._executor)
        except Unfenced:
            return False
        return True

    async def _on_fenced(self, entry: Entry, fenced: Fenced) -> None:
        if not await self.is_open():  # a proxy may not have passed on `autocommit = False`
            raise entry.error("autocommit")
        if not self._commits:
            self._earlier.append((fenced.fence, entry.lease))


class AsyncpgTarget(PostgresqlTarget):
    """A connection of asyncpg, which is always in autocommit."""

    async def is_open(self) -> bool:
        return bool(self._connection.is_in_transaction())

    async def _is_autocommit(self) -> bool:
        return True

    async def _execute(self, statement: Statement) -> Any:
        return await self._connection.fetchrow(statement.format("${}"), *statement.values)

    async def _begin(self) -> None:
        self._block = self._connection.transaction()
        await self._block.start()

    async def _commit(self) -> None:
        await self._block.commit()

    async def _roll_back(self) -> None:
        try:
            await self._block.rollback()
        except Exception:  # asyncpg refuses that after a cancelled BEGIN, which may have run
            await self._connection.execute("ROLLBACK")


class MysqlTarget(ConnectionTarget):
    """A connection of PyMySQL, mysqlclient, mysql-connector, aiomysql or asyncmy."""

    dialect = "mysql"

    async def is_open(self) -> bool:
        return True  # drivers hide the status, or keep an outdated one, so the core asks the server

    async def is_idle(self) -> bool:
        return False  # the core asks the server, but only if the fenced transaction has ended

    async def _is_autocommit(self) -> bool:
        if hasattr(self._connection, "get_autocommit"):
            return bool(await maybe_await(self._connection.get_autocommit()))
        return await super()._is_autocommit()

    async def _set_autocommit(self, is_on: bool) -> None:
        await self._execute(Statement(f"SET autocommit = {int(is_on)}"))


class SqliteTarget(ConnectionTarget):
    """A connection of sqlite3 or aiosqlite, in any of its modes."""

    dialect = "sqlite"

    @property
    def _is_always_open(self) -> bool:
        """True with ``autocommit=False`` of Python 3.12, where each commit sends a BEGIN."""
        return getattr(self._connection, "autocommit", None) is False

    async def is_open(self) -> bool:
        if not self._is_always_open:
            return bool(self._connection.in_transaction)
        try:
            # In every journal mode, this fails once the transaction has read or written.
            await self._execute(Statement("PRAGMA wal_checkpoint"))
        except Exception as error:
            if getattr(error, "sqlite_errorname", None) == "SQLITE_LOCKED":
                return True
            raise
        return False

    async def _is_autocommit(self) -> bool:
        connection = self._connection
        if isinstance(getattr(connection, "autocommit", None), bool):
            return bool(connection.autocommit)
        return connection.isolation_level is None

    async def _execute(self, statement: Statement) -> Any:
        cursor = await maybe_await(self._connection.cursor())
        cursor.row_factory = None
        return await run_on_cursor(cursor, statement, "?")

    async def _begin(self) -> None:
        if not self._connection.in_transaction:
            await self._execute(Statement("BEGIN"))

    async def _commit(self) -> None:
        await self._end("COMMIT")

    async def _roll_back(self) -> None:
        await self._end("ROLLBACK")

    async def _end(self, sql: str) -> None:
        """Sends SQL, because ``commit()`` and ``rollback()`` ignore ``autocommit=True``."""
        if self._connection.in_transaction:
            await self._execute(Statement(sql))
        if self._is_always_open:
            await self._execute(Statement("BEGIN"))


def connection_target(connection: Any) -> ConnectionTarget | None:
    """Returns the target for a connection, or None if its driver is unknown."""
    if _has(connection, "is_in_transaction", "fetchrow"):
        return AsyncpgTarget(connection)
    if not _has(connection, "cursor", "commit", "rollback"):
        return None
    if hasattr(connection, "total_changes"):
        return SqliteTarget(connection)
    if hasattr(connection, "get_server_info"):
        return MysqlTarget(connection)
    info = getattr(connection, "info", None)
    if hasattr(info, "transaction_status") or hasattr(connection, "_transaction_status"):
        return PostgresqlTarget(connection)
    return None


class PoolTarget(Target):
    """A pool of connections. Waiters for the lock don't occupy connections."""

    is_pool = True

    def __init__(
        self,
        pool: Any,
        method: str,
        give_back: Callable[[Any], Any],
        is_async: bool = False,
        arguments: Callable[[float | None], list[Any]] = lambda limit: [],
    ) -> None:
        self.identity = self.lender = pool
        self._method = method
        self._borrow = getattr(pool, method)
        self.is_async = is_async or inspect.iscoroutinefunction(self._borrow)
        self._give_back = give_back
        self._arguments = arguments

    @asynccontextmanager
    async def begin(self, entry: Entry) -> AsyncIterator[Any]:
        async with AsyncExitStack() as stack:
            async with entry.waiting_for_pool() as limit:
                with borrowing(self.lender, self._method):
                    connection = await maybe_await(self._borrow(*self._arguments(limit)))
                stack.push_async_callback(
                    clean_up, lambda: self._give_back(connection), self.is_async
                )
            target = connection_target(connection)
            if target is None:
                raise TypeError(f"the pool lends an unknown {type(connection)}; write an Adapter")
            self._target = target
            if await target.is_open():
                await target._roll_back()  # an earlier borrower has left its snapshot
            yield await stack.enter_async_context(target.begin(entry))

    def nest(self, entry: Entry) -> AbstractAsyncContextManager[Any]:
        return self._target.nest(entry)


def pool_target(pool: Any) -> PoolTarget | None:
    """Returns the target for a pool, or None if the object isn't a known pool."""
    if _has(pool, "getconn", "putconn", "timeout"):  # psycopg_pool

        def arguments(limit: float | None) -> list[Any]:
            return [] if limit is None else [min(limit, pool.timeout)]

        return PoolTarget(pool, "getconn", pool.putconn, arguments=arguments)
    # The next two never wait: they raise their own error when they are exhausted.
    if _has(pool, "getconn", "putconn"):  # psycopg2
        return PoolTarget(pool, "getconn", pool.putconn)
    if _has(pool, "get_connection", "pool_size"):  # mysql-connector
        return PoolTarget(pool, "get_connection", lambda connection: connection.close())
    if _has(pool, "acquire", "release", "terminate"):  # asyncpg, aiomysql, asyncmy
        return PoolTarget(pool, "acquire", pool.release, is_async=True)
    return None


def is_idle(connection: Any) -> bool:
    """Returns True if a known driver has run nothing since its last commit or rollback."""
    target = connection_target(connection)
    return target is not None and run_blocking(target.is_idle())


def _is_async(connection: Any) -> bool:
    return not hasattr(connection, "commit") or inspect.iscoroutinefunction(connection.commit)


def _has(value: object, *names: str) -> bool:
    return all(hasattr(value, name) for name in names)
