"""SQLAlchemy 1.4 and 2. Listeners go on the block's own session and connections, for that block.

An asynchronous target runs the same blocking code through ``run_sync``.
"""

import weakref
from collections import defaultdict
from collections.abc import Callable, Collection, Coroutine
from contextlib import ExitStack, suppress
from functools import lru_cache
from typing import Any

from sqlalchemy import engine, event, exc, inspect, select, text
from sqlalchemy.orm import Session, make_transient

from .._errors import InvalidArgument, Unsupported
from .._python310 import add_note
from .block import Block, Start
from .connection import Connection, Statement, WatchedConnection, is_autocommit
from .coroutines import clean_up, maybe_await, run_blocking
from .target import Target

OLDEST_MYSQL = (8, 0, 16)
BATCH = 500
"""The number of objects that one query refreshes."""

_text = lru_cache(maxsize=256)(text)


def sqlalchemy_target(given: Any, refresh: bool, unfenced: Collection[object]) -> Target:
    """Returns the target for one block. It decides by behaviour, so subclasses and proxies work."""
    if hasattr(type(given), "engines"):  # Flask-SQLAlchemy
        given = given.session
    if hasattr(given, "session_factory"):  # a scoped session, which belongs to the caller
        given = given()
    if hasattr(given, "class_") and hasattr(given, "kw"):  # a sessionmaker
        return SessionTarget(given(), given, refresh, unfenced)
    if isinstance(_blocking(given), Session):
        return SessionTarget(given, None, refresh, unfenced)
    if isinstance(_blocking(given), engine.Engine):
        return SqlalchemyTarget(given, given, refresh)
    if isinstance(_blocking(given), engine.Connection):
        return SqlalchemyTarget(given, None, refresh)
    raise TypeError(
        f"no fenced transaction can begin on {type(given).__name__}; pass an engine, a session, a "
        "sessionmaker or an open connection of SQLAlchemy"
    )


def _blocking(value: Any) -> Any:
    """Returns the blocking object behind an asynchronous one."""
    for name in ("sync_session", "sync_connection", "sync_engine"):
        if hasattr(value, name):
            return getattr(value, name)
    return value


class SqlalchemyConnection(WatchedConnection):
    """A ``Connection`` of SQLAlchemy, during one of its transactions."""

    def __init__(self, handle: Any) -> None:
        dialect = "mariadb" if getattr(handle.dialect, "is_mariadb", False) else handle.dialect.name
        super().__init__(dialect, handle, handle.connection.driver_connection)
        self._transaction = handle.get_transaction()

    async def execute(self, statement: Statement) -> Any:
        values = {f"p{number}": value for number, value in enumerate(statement.values, 1)}
        result = self.handle.execute(_text(statement.format(":p{}")), values)
        return result.first() if result.returns_rows else None

    def library_has_ended(self) -> bool:
        return not self._transaction.is_active

    def track_transaction(self) -> Callable[[], bool | None]:
        transaction = weakref.ref(self._transaction)
        return lambda: getattr(transaction(), "is_active", False)

    def check_support(self, name: str) -> None:
        if isinstance(self._transaction, engine.TwoPhaseTransaction):
            raise Unsupported(f'lock "{name}": two-phase transactions can\'t be fenced')
        if self.dialect == "mysql" and self.handle.dialect.server_version_info < OLDEST_MYSQL:
            raise Unsupported(f'lock "{name}": the fence needs MySQL 8.0.16 or later')


class SqlalchemyTarget(Target):
    """A connection, or an engine as its ``factory``. The body must not continue after a commit."""

    def __init__(self, value: Any, factory: Any, refresh: bool) -> None:
        super().__init__(_blocking(factory or value))
        self.value = value
        self.is_async = _blocking(value) is not value
        self.is_pool = factory is not None
        self._factory = factory
        self._refreshes = refresh
        self._must_close = self._has_written = False
        self._listeners = ExitStack()
        self._statement_listeners = ExitStack()

    @property
    def _handle(self) -> Any:
        return _blocking(self.value)

    def joins(self, outer: Block) -> bool:
        target = outer.target
        if not isinstance(target, SqlalchemyTarget):
            return False
        if self.is_pool and not getattr(target._handle, "is_active", True):
            return False  # this is a callback of a commit inside the outer block
        connections = (connection.handle for connection in outer.scope.connections)
        return self.identity in (target.identity, target._handle, *connections)

    def join(self, outer: Target) -> None:
        assert isinstance(outer, SqlalchemyTarget)
        if self.is_pool or (self._factory is not None and self._factory is outer._factory):
            self.value = outer.value

    async def call(self, steps: Callable[[], Coroutine[Any, Any, None]]) -> None:
        if self.is_async:
            await self.value.run_sync(lambda _: run_blocking(steps()))
        else:
            await steps()

    async def reopen(self, handle: Any) -> Connection | None:
        return SqlalchemyConnection(handle)

    async def connect(self, block: Block) -> None:
        try:
            async with block.waiting_for_pool():
                await self._connect(block)
        except exc.TimeoutError as error:
            raise block.error("pool_timeout") from error

    async def _connect(self, block: Block) -> None:
        if self._factory is not None:
            self.value = await maybe_await(self._factory.connect())
            self._must_close = True

    async def begin(self, block: Block) -> None:
        if not self._handle.in_transaction():
            self.has_begun = True
            self._handle.begin()
        await self._fence_first(block, self._handle)

    async def _fence_first(self, block: Block, handle: Any) -> None:
        connection = self._watch(block, handle)
        if not self.has_begun:
            await block.check_join(connection)
            await block.add(connection, "joined")
            return
        await block.add(connection, self._start(connection))
        if connection.status() == "idle":
            raise block.error("autocommit")

    def _start(self, connection: SqlalchemyConnection) -> Start:
        """Returns ``own`` if autocommit and an old snapshot can be ruled out without statements."""
        if connection.dialect == "sqlite":
            return "unverified"
        if connection.status() is None and is_autocommit(connection.driver) is not False:
            return "unverified"
        if connection.dialect == "postgresql":
            return "own"  # the write fails in an old snapshot
        # A listener of the application may have read a table, which begins MySQL's snapshot.
        handle = connection.handle
        listeners = (
            getattr(self._handle.dispatch, "after_begin", None),
            handle.dispatch.begin,
            handle.dispatch.engine_connect,
            handle.engine.pool.dispatch.checkout,
        )
        return "unverified" if any(listeners) else "own"

    def _watch(self, block: Block, handle: Any) -> SqlalchemyConnection:
        connection = SqlalchemyConnection(handle)
        connection.check_support(block.name)

        def before_cursor_execute(*_: Any) -> None:
            connection.before_statement(block)

        def after_cursor_execute(
            _: Any, cursor: Any, sql: str, values: Any, context: Any, many: bool
        ) -> None:
            connection.after_statement()
            if context is not None and not connection.is_running_own:
                is_dml = context.isinsert or context.isupdate or context.isdelete
                self._has_written = self._has_written or is_dml or cursor.description is None
                # A streamed result can still fail while the body fetches it.
                connection.has_doubt |= bool(context.execution_options.get("stream_results"))

        try:
            _listen(self._statement_listeners, handle, before_cursor_execute, after_cursor_execute)
        except exc.InvalidRequestError:
            # Older versions take no listeners if the engine came from `execution_options`.
            connection.has_doubt = True
        return connection

    def _sessions(self, block: Block) -> list[Session]:
        """Returns the sessions of all open blocks in this transaction."""
        handles = dict.fromkeys(_blocking(each.target.value) for each in block.scope.blocks)
        return [handle for handle in handles if isinstance(handle, Session)]

    def _has_new_handle(self, block: Block) -> bool:
        """Returns True for a nested block on another object than all enclosing blocks."""
        outer = [_blocking(each.target.value) for each in block.scope.blocks if each is not block]
        return bool(outer) and self._handle not in outer

    async def before_body(self, block: Block) -> None:
        for session in self._sessions(block):
            session.flush()  # a refresh or a rollback to the savepoint would drop these changes
            if self._refreshes and (not block.is_reentry or self._has_new_handle(block)):
                _refresh(session, self.is_async)

    async def after_body(self, block: Block) -> None:
        for session in self._sessions(block):
            if not session.is_active:
                raise block.failed_statement_error()
            session.flush()
            if self._refreshes and session is not self._handle:
                _refresh(session, self.is_async)  # it hasn't seen the writes of this block
        if any(connection.handle.closed for connection in block.scope.connections):
            raise block.error("ended")

    async def commit(self) -> None:
        if (transaction := self._handle.get_transaction()) is not None:
            transaction.commit()

    async def roll_back(self, block: Block, error: BaseException) -> None:
        self._stop_listening()
        await clean_up(lambda: self.call(lambda: self._roll_back(block)), self.is_async)

    async def _roll_back(self, block: Block) -> None:
        if (transaction := self._handle.get_transaction()) is not None:
            transaction.rollback()

    def _stop_listening(self) -> None:
        self._listeners.close()
        self._statement_listeners.close()

    async def close(self) -> None:
        self._stop_listening()
        if self._must_close:
            await clean_up(self.value.close, self.is_async)
            self._must_close = False


class SessionTarget(SqlalchemyTarget):
    """A session. The block fences each transaction that the session uses, on each of its binds."""

    def __init__(
        self, value: Any, factory: Any, refresh: bool, unfenced: Collection[object]
    ) -> None:
        super().__init__(value, factory, refresh)
        self._unfenced = [_blocking(bind) for bind in unfenced]
        if not all(isinstance(bind, engine.Engine) for bind in self._unfenced):
            raise TypeError("unfenced must list engines")
        self._added: list[weakref.ref[object]] = []
        self._first: Any = None
        if isinstance(self._handle.bind, engine.Connection):  # its sessions share one transaction
            self.identity = self._handle.bind
            self.is_pool = self.is_pool and not self.identity.in_transaction()

    async def _connect(self, block: Block) -> None:
        self._must_close = self._factory is not None
        await self.call(lambda: self._connect_default_bind(block))

    async def _connect_default_bind(self, block: Block) -> None:
        session, bind = self._handle, None
        if getattr(session, "autocommit", False):  # SQLAlchemy 1.4
            raise block.error("autocommit")
        with suppress(Exception):  # routing sessions fail in many ways if they get no model
            bind = session.get_bind()
        if bind is None and self._unfenced:
            raise InvalidArgument(
                f'lock "{block.name}": with `unfenced`, the block might fence nothing. Give the '
                "session a default bind, which is always fenced"
            )
        self.has_outer_transaction = isinstance(bind, engine.Connection) and bind.in_transaction()
        if not session.in_transaction():
            self.has_begun = not self.has_outer_transaction
            session.begin()
        if bind is not None:
            self._unfenced = [each for each in self._unfenced if each is not bind.engine]
            self._first = session.connection(bind_arguments={"bind": bind})

    async def begin(self, block: Block) -> None:
        if self._first is not None:
            await self._fence_first(block, self._first)
        self._follow_transactions(block)
        if not self.has_begun:
            self._follow_open_binds(block)

    def _fence_later(self, block: Block, handle: Any, may_have_read: bool) -> None:
        is_fenced = any(handle is connection.handle for connection in block.scope.connections)
        if is_fenced or handle.engine in self._unfenced:
            return
        try:
            connection = self._watch(block, handle)
            block.scope.check()
            if may_have_read:
                run_blocking(block.check_join(connection))
            run_blocking(block.add(connection, "joined"))
        except BaseException as error:
            if self._first is not None and handle.engine is not self._first.engine:
                cure = "If that bind needs no fence, pass unfenced=[engine]"
                add_note(error, f"The session used {handle.engine.url!r}. {cure}.")
            block.scope.fail(error)
            raise

    def _follow_transactions(self, block: Block) -> None:
        """Fences each further transaction of the session, and verifies it before its commit."""
        scope = block.scope
        is_first, is_settled = True, False

        def after_begin(_: Session, transaction: Any, handle: Any) -> None:
            self._fence_later(block, handle, may_have_read=transaction.nested)

        def before_commit(session: Session) -> None:
            nonlocal is_settled
            if not session.in_nested_transaction():
                session.flush()
                run_blocking(scope.verify())
                is_settled = True

        def after_rollback(session: Session) -> None:
            nonlocal is_settled
            is_settled = not session.in_nested_transaction()

        def after_transaction_end(_: Session, transaction: Any) -> None:
            nonlocal is_first, is_settled
            if transaction.parent is not None:
                return
            if not is_settled and (is_first or self._has_written or self._added):
                scope.fail(block.error("ended"))  # `close` has dropped the work
            is_first = is_settled = self._has_written = False
            self._statement_listeners.close()
            for connection in scope.connections if self.has_outer_transaction else ():
                block.remember_fences(connection)
            scope.connections.clear()
            for each in scope.blocks:
                if isinstance(each.target, SessionTarget):
                    each.target._added.clear()

        listeners = after_begin, before_commit, after_rollback, after_transaction_end
        _listen(self._listeners, self._handle, *listeners)

    def _follow_open_binds(self, block: Block) -> None:
        """Fences the binds that began before the block, when the session next uses them."""

        def fence(bind_arguments: dict[str, Any]) -> None:
            handle = self._handle.connection(bind_arguments=bind_arguments)
            self._fence_later(block, handle, may_have_read=True)

        def do_orm_execute(state: Any) -> None:
            fence(dict(state.bind_arguments))

        def before_flush(session: Session, *_: Any) -> None:
            for model in {type(each) for each in (*session.new, *session.dirty, *session.deleted)}:
                fence({"mapper": inspect(model)})

        _listen(self._listeners, self._handle, do_orm_execute, before_flush)

    async def before_body(self, block: Block) -> None:
        def transient_to_pending(_: Session, instance: object) -> None:
            self._added.append(weakref.ref(instance))

        await super().before_body(block)
        _listen(self._listeners, self._handle, transient_to_pending)

    async def after_body(self, block: Block) -> None:
        await super().after_body(block)
        if self._has_new_handle(block) and block.options.commit:
            await self.commit()  # this leaves the transaction of the outer block open

    async def roll_back_to_savepoint(self, block: Block) -> None:
        """Resets the objects itself, because ``begin_nested`` would run ``after_commit`` early."""
        await super().roll_back_to_savepoint(block)
        session = self._handle
        for instance in (added() for added in self._added):
            if instance is not None:
                make_transient(instance)
        session.add_all(list(session.deleted))
        _refresh(session, self.is_async)

    async def commit(self) -> None:
        if self._handle.in_nested_transaction():  # SQLAlchemy 1.4 would only end the savepoint
            await super().commit()
        elif self._handle.in_transaction():
            self._handle.commit()  # a subclass may add to this method

    async def _roll_back(self, block: Block) -> None:
        session = self._handle
        if not block.in_body:
            # Unlike a rollback, this neither expires objects nor runs the application's listeners.
            session.get_transaction().close()
        elif session.in_nested_transaction():
            await super()._roll_back(block)
        else:
            session.rollback()


def _listen(stack: ExitStack, target: Any, *listeners: Callable[..., None]) -> None:
    """Adds listeners that are named after their events, until the stack closes."""
    for listener in listeners:
        event.listen(target, listener.__name__, listener)
        stack.callback(event.remove, target, listener.__name__, listener)


def _refresh(session: Any, is_async: bool) -> None:
    """Expires all objects. An AsyncSession can't load on access, so it loads them again now."""
    instances = list(session.identity_map.values()) if is_async else []
    loaded = {}
    keys = defaultdict(list)
    for state in map(inspect, instances):
        columns = {column.key for column in state.mapper.column_attrs if not column.deferred}
        loaded[state] = columns | (state.dict.keys() & state.mapper.attrs.keys())
        if len(state.identity) == 1:
            keys[state.mapper].append(state.identity[0])
    session.expire_all()
    for mapper, values in keys.items():
        for start in range(0, len(values), BATCH):
            batch = mapper.primary_key[0].in_(values[start : start + BATCH])
            session.execute(select(mapper).where(batch)).unique().all()
    for state, names in loaded.items():
        if names - state.dict.keys():
            with suppress(exc.InvalidRequestError):  # the row is gone, so an access must fail
                session.refresh(state.object, names)
