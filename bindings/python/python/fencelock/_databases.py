"""Adapters that begin a transaction with each database library, blocking or asynchronous.

The class of the target shows its library, so this module needn't import the others.
"""

import inspect
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from dataclasses import dataclass
from typing import Any, Protocol

from ._errors import InvalidArgument, LockLost

IDLE, OPEN = 0, 2
"""States of a connection in psycopg 2 and 3. Other states mean a failure."""


@dataclass
class Transaction:
    """A transaction that has begun."""

    database: str
    """The name of the database: postgresql, mysql, mariadb or sqlite."""
    value: Any
    """The value that the user's block gets."""
    execute: Callable[[str, dict[str, Any]], Any]
    """Executes SQL with parameters such as ``:name``. The result may have to be awaited."""
    driver: Any
    """The driver's own connection."""

    @property
    def is_mysql(self) -> bool:
        return self.database in ("mysql", "mariadb")


class Target(Protocol):
    """An object on which a transaction can begin."""

    is_async: bool

    def is_open(self) -> bool:
        """Returns True if a transaction is already open."""
        ...

    def begin(self) -> AbstractAsyncContextManager[Transaction]:
        """Returns a block that commits or rolls back at its end."""
        ...


async def maybe_await(value: Any) -> Any:
    """Returns the value, and awaits it first if necessary."""
    return await value if inspect.isawaitable(value) else value


@asynccontextmanager
async def enter_sync_or_async(block: Any) -> AsyncIterator[Any]:
    """Enters a block of ``with`` or of ``async with``."""
    if hasattr(block, "__aenter__"):
        async with block as value:
            yield value
    else:
        with block as value:
            yield value


def transaction_status(driver: Any) -> int | None:
    """Returns the state of a driver's connection, without a round trip; None if it can't tell."""
    if hasattr(driver, "info"):
        status: int | None = getattr(driver.info, "transaction_status", None)
        return status
    if hasattr(driver, "server_status"):  # PyMySQL, asyncmy
        return OPEN if driver.server_status & 1 else IDLE
    if hasattr(driver, "in_transaction"):  # mysql-connector, sqlite3
        return OPEN if driver.in_transaction else IDLE
    if hasattr(driver, "is_in_transaction") and not driver.is_in_transaction():  # asyncpg
        return IDLE
    return None


def check_begun(transaction: Transaction) -> None:
    """Raises InvalidArgument if the connection commits each statement separately."""
    if transaction_status(transaction.driver) == IDLE:
        raise InvalidArgument(
            "the connection commits each statement by itself, so it has no transaction that a lock "
            "could protect. Turn AUTOCOMMIT off"
        )


async def set_savepoint(transaction: Transaction) -> None:
    """Sets a savepoint. ``check_commit`` recognises the transaction by it."""
    if transaction.is_mysql:
        await maybe_await(transaction.execute("SAVEPOINT fencelock", {}))


async def check_commit(transaction: Transaction) -> None:
    """Raises if a statement has failed, the block continued, and the commit would lose its work.

    PostgreSQL replies to such a COMMIT with a silent ROLLBACK. After a deadlock, MySQL and MariaDB
    have already rolled back, and would commit only the later statements. The user would see a
    confirmation of a sale that doesn't exist.
    """
    if transaction.database == "postgresql" and transaction_status(transaction.driver) != OPEN:
        await maybe_await(transaction.execute("SELECT 1", {}))
    elif transaction.is_mysql:
        try:
            await maybe_await(transaction.execute("RELEASE SAVEPOINT fencelock", {}))
        except Exception as error:
            if "SAVEPOINT fencelock does not exist" not in str(error):
                raise
            raise LockLost(
                "the transaction has ended before its commit, as after a deadlock; what came later "
                "was rolled back"
            ) from error


class SqlalchemyTarget:
    """An engine, session, sessionmaker or connection of SQLAlchemy."""

    def __init__(self, target: Any, is_async: bool) -> None:
        # Calling a scoped session returns the session of this thread or task.
        self._target = target() if hasattr(target, "registry") else target
        self._is_factory = not hasattr(self._target, "in_transaction")
        self.is_async = is_async

    def is_open(self) -> bool:
        if self._is_factory:
            return False
        # A session may be bound to a connection. Tests do that with a savepoint around each case.
        session = getattr(self._target, "sync_session", self._target)
        bound: Any = getattr(session, "bind", None)
        return bool(self._target.in_transaction()) or (
            hasattr(bound, "in_transaction")
            and bound.in_transaction()
            and session.join_transaction_mode != "create_savepoint"
        )

    @asynccontextmanager
    async def begin(self) -> AsyncIterator[Transaction]:
        from sqlalchemy import text

        async with enter_sync_or_async(self._target.begin()) as made:
            value = made if self._is_factory else self._target
            connection = value
            if hasattr(value, "expire_all"):
                # Objects that the session read before the lock would return old values from memory.
                value.expire_all()
                connection = await maybe_await(value.connection())
            sync_connection = getattr(connection, "sync_connection", connection)
            transaction = Transaction(
                sync_connection.dialect.name,
                value,
                lambda sql, values: value.execute(text(sql), values),
                sync_connection.connection.driver_connection,
            )
            yield transaction
            if value.in_transaction():  # the body may have committed by itself
                await check_commit(transaction)


class PsycopgTarget:
    """A connection of psycopg 3."""

    def __init__(self, connection: Any, is_async: bool) -> None:
        self._connection = connection
        self.is_async = is_async

    def is_open(self) -> bool:
        return bool(self._connection.info.transaction_status != IDLE)

    @asynccontextmanager
    async def begin(self) -> AsyncIterator[Transaction]:
        connection = self._connection
        if connection.pgconn.pipeline_status:
            raise InvalidArgument(
                "a pipeline is open on the connection, and would tell too late that another holder "
                "was faster. Open it inside the block"
            )
        async with enter_sync_or_async(connection.transaction()):
            transaction = Transaction(
                "postgresql",
                connection,
                lambda sql, values: connection.execute(to_pyformat(sql), values),
                connection,
            )
            yield transaction
            await check_commit(transaction)


class AsyncpgTarget:
    """A connection of asyncpg."""

    is_async = True

    def __init__(self, connection: Any, is_async: bool = True) -> None:
        self._connection = connection

    def is_open(self) -> bool:
        return bool(self._connection.is_in_transaction())

    @asynccontextmanager
    async def begin(self) -> AsyncIterator[Transaction]:
        def execute(sql: str, values: dict[str, Any]) -> Any:
            for number, name in enumerate(values, 1):
                sql = sql.replace(f":{name}", f"${number}")
            return self._connection.fetchrow(sql, *values.values())

        async with self._connection.transaction():
            transaction = Transaction("postgresql", self._connection, execute, self._connection)
            yield transaction
            await check_commit(transaction)


class PoolTarget:
    """A pool of connections. Waiters for the lock don't occupy connections."""

    def __init__(
        self,
        borrow: Callable[[], Any],
        adapter: type[PsycopgTarget] | type[AsyncpgTarget],
        is_async: bool,
    ):
        self._borrow = borrow
        self._adapter = adapter
        self.is_async = is_async

    def is_open(self) -> bool:
        return False

    @asynccontextmanager
    async def begin(self) -> AsyncIterator[Transaction]:
        async with (
            enter_sync_or_async(self._borrow()) as connection,
            self._adapter(connection, self.is_async).begin() as transaction,
        ):
            yield transaction


class MysqlConnectorTarget:
    """A connection of mysql-connector."""

    is_async = False
    database = "mysql"

    def __init__(self, connection: Any) -> None:
        self._connection = connection

    def is_open(self) -> bool:
        return bool(self._connection.in_transaction)

    @asynccontextmanager
    async def begin(self) -> AsyncIterator[Transaction]:
        try:
            self._start()
            begun = Transaction(self.database, self._connection, self._execute, self._connection)
            yield begun
            await check_commit(begun)
            self._commit()
        except BaseException:
            with suppress(Exception):  # the user must see the first error
                self._roll_back()
            raise
        finally:
            with suppress(Exception):  # an error now must not hide a valid commit
                self._end()

    def _start(self) -> None:
        """Begins a transaction. After a BEGIN and a deadlock, each later statement would commit at
        once."""
        self._execute("SET @fencelock = @@autocommit, autocommit = 0", {})

    def _end(self) -> None:
        self._execute("SET autocommit = @fencelock", {})

    def _commit(self) -> None:
        self._connection.commit()

    def _roll_back(self) -> None:
        self._connection.rollback()

    def _execute(self, sql: str, values: dict[str, Any]) -> Any:
        cursor = self._connection.cursor()
        cursor.execute(to_pyformat(sql), values)
        return cursor


class PymysqlTarget(MysqlConnectorTarget):
    """A connection of PyMySQL."""

    def is_open(self) -> bool:
        autocommit = 2
        if not self._connection.server_status & autocommit:
            # After a SELECT, the connection doesn't know its state.
            self._connection.ping(reconnect=False)
        return transaction_status(self._connection) == OPEN


class SqliteTarget(MysqlConnectorTarget):
    """A connection of sqlite3, in any of its modes."""

    database = "sqlite"

    def _start(self) -> None:
        self._connection.execute("BEGIN IMMEDIATE")

    def _end(self) -> None:
        pass

    def _commit(self) -> None:
        if self._connection.in_transaction:  # the body may have committed by itself
            self._connection.execute("COMMIT")

    def _roll_back(self) -> None:
        if self._connection.in_transaction:
            self._connection.execute("ROLLBACK")

    def _execute(self, sql: str, values: dict[str, Any]) -> Any:
        return self._connection.execute(sql, values)


def to_pyformat(sql: str) -> str:
    """Writes the parameters in the format that most drivers read."""
    return sql.replace(":name", "%(name)s").replace(":token", "%(token)s")


def target_for(target: Any) -> Target:
    """Returns a target that begins transactions on the user's object.

    Raises TypeError if no transaction can begin on it.
    """
    modules = [base.__module__ for base in type(target).__mro__]
    libraries = {module.partition(".")[0] for module in modules}
    is_async = any("async" in module for module in modules) or "Async" in type(target).__name__
    if "sqlalchemy" in libraries and hasattr(target, "begin"):
        return SqlalchemyTarget(target, is_async)
    if "psycopg" in libraries and hasattr(target, "transaction"):
        return PsycopgTarget(target, is_async)
    if "psycopg_pool" in libraries:
        return PoolTarget(target.connection, PsycopgTarget, is_async)
    if "asyncpg" in libraries:
        return (
            PoolTarget(target.acquire, AsyncpgTarget, True)
            if hasattr(target, "acquire")
            else AsyncpgTarget(target)
        )
    if "sqlite3" in libraries:
        return SqliteTarget(target)
    if "pymysql" in libraries:
        return PymysqlTarget(target)
    if "mysql" in libraries:
        return MysqlConnectorTarget(target)
    raise TypeError(
        f"no transaction can begin on {modules[0]}.{type(target).__name__}; give an engine, "
        "session or connection of SQLAlchemy, or a connection of psycopg, asyncpg, PyMySQL, "
        "mysql-connector or sqlite3"
    )
