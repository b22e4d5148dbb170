"""Django's ``atomic`` on one alias. An execute wrapper watches that alias during the block."""

import importlib
import weakref
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any

from django.apps import apps
from django.db import DatabaseError, connections, transaction
from django.utils.asyncio import async_unsafe

from .._errors import InvalidArgument, Unfenced, Unsupported
from .._python310 import add_note
from .block import Block
from .connection import Connection, Statement, WatchedConnection, mysql_dialect, run_on_cursor
from .target import Target


class DjangoConnection(WatchedConnection):
    """The connection of an alias. It uses Django's cursors, so query logs show the fence."""

    def __init__(self, database: Any) -> None:
        driver = database.connection
        dialect = mysql_dialect(driver) if database.vendor == "mysql" else database.vendor
        super().__init__(dialect, database, driver)

    async def execute(self, statement: Statement) -> Any:
        return await run_on_cursor(self.handle.cursor(), statement, "%s")

    def library_has_ended(self) -> bool:
        return bool(self.handle.closed_in_transaction or self.handle.connection is not self.driver)

    async def verify(self, is_held: bool) -> None:
        if not self.handle.get_rollback():
            await super().verify(is_held)

    def track_transaction(self) -> Callable[[], bool | None]:
        if self.dialect == "postgresql" or not self.handle.in_atomic_block:
            return super().track_transaction()
        database = weakref.ref(self.handle)
        outermost = [weakref.ref(self.handle.atomic_blocks[0])]

        def on_commit() -> None:
            outermost.clear()

        def is_open() -> bool | None:
            found = database()
            if found is None or not any(each() in found.atomic_blocks for each in outermost):
                return False
            # A rollback to a savepoint also drops the callback, but MySQL keeps the row locked.
            return any(on_commit in entry for entry in found.run_on_commit) or None

        self.handle.on_commit(on_commit)
        return is_open


class DjangoTarget(Target):
    """An alias of ``DATABASES``. The body gets the lease."""

    def __init__(self, using: str) -> None:
        self._database: Any = connections[using]
        super().__init__(self._database)
        self._atomic = transaction.atomic(using)
        self._hooks = ExitStack()

    def check_block(self, name: str, is_async: bool) -> None:
        message = (
            f'lock "{name}": Django\'s transactions are blocking. Put `atomic` in a plain '
            "function, and call that function with sync_to_async"
        )
        if is_async:
            raise TypeError(message)
        async_unsafe(message)(lambda: None)()
        if self._database.vendor not in ("postgresql", "mysql", "sqlite"):
            raise Unsupported(
                f'lock "{name}": the fence needs PostgreSQL, MySQL, MariaDB or SQLite'
            )
        self._database.validate_no_broken_transaction()

    async def reopen(self, handle: Any) -> Connection | None:
        return DjangoConnection(handle) if handle.in_atomic_block else None

    async def connect(self, block: Block) -> None:
        """Waits until the pool has a connection, because Django only applies the pool's timeout."""
        pool = getattr(self._database, "pool", None)
        if pool and self._database.connection is None and block.options.timeout is not None:
            pool.open()
            async with block.waiting_for_pool() as limit:
                with self._database.wrap_database_errors:
                    pool.putconn(pool.getconn(limit))

    async def begin(self, block: Block) -> None:
        database = self._database
        if database.in_atomic_block:
            await self._join(block)
        elif database.get_autocommit():
            self.has_begun = True
            self._atomic.__enter__()
            await block.add(DjangoConnection(database), "own")
        else:
            raise InvalidArgument(
                f'lock "{block.name}": autocommit is off for "{database.alias}", so the block '
                "wouldn't commit. Turn autocommit on, and use `atomic`"
            )

    async def _join(self, block: Block) -> None:
        self.has_outer_transaction = True
        connection = DjangoConnection(self._database)
        try:
            await block.check_join(connection)
            await block.add(connection, "joined")
        except (DatabaseError, Unfenced):
            self._database.set_rollback(True)  # a deadlock may have undone the earlier writes
            raise
        except (InvalidArgument, TimeoutError) as error:
            add_note(
                error,
                "An outer `atomic` is open. To take the lock before the transaction begins, make "
                "this block the outermost one. With ATOMIC_REQUESTS, use `non_atomic_requests`.",
            )
            raise

    async def before_body(self, block: Block) -> None:
        self.value = block.lease
        if block.outer is not None:
            return
        connection = _connection_of(block)

        def watch(execute: Callable[..., Any], *arguments: Any) -> Any:
            connection.before_statement(block)
            result = execute(*arguments)
            connection.after_statement()
            return result

        self._hooks.enter_context(self._database.execute_wrapper(watch))
        if apps.is_installed("cachalot"):  # its cache may be older than the lock
            self._hooks.enter_context(importlib.import_module("cachalot.api").cachalot_disabled())

    async def after_body(self, block: Block) -> None:
        self._hooks.close()
        connection = _connection_of(block)
        if connection.library_has_ended():
            raise block.error("ended")
        # Django would roll back in silence. That is only right after `set_rollback(True)`.
        if self._database.get_rollback() and connection.is_statement_unfinished:
            raise block.failed_statement_error()

    async def set_savepoint(self, block: Block, connection: Connection) -> None:
        self._atomic.__enter__()

    async def release_savepoint(self, block: Block, connection: Connection) -> None:
        self._leave_atomic(None)

    async def roll_back_to_savepoint(self, block: Block) -> None:
        self._leave_atomic(RuntimeError("the block failed"))

    async def commit(self) -> None:
        self._leave_atomic(None)

    async def roll_back(self, block: Block, error: BaseException) -> None:
        self._leave_atomic(error)

    async def close(self) -> None:
        self._leave_atomic(RuntimeError("the block was interrupted"))

    def _leave_atomic(self, error: BaseException | None) -> None:
        self._hooks.close()
        if self._atomic in self._database.atomic_blocks:
            self._atomic.__exit__(None if error is None else type(error), error, None)


def _connection_of(block: Block) -> DjangoConnection:
    (connection,) = block.scope.connections
    assert isinstance(connection, DjangoConnection)
    return connection
