"""Runs a block on an engine, connection or session.

An open transaction decides what the block does:

- It began by itself and has only read. The block ends it before it waits for the lock.
- It began by itself and has not written, but has settings or calls that would get lost. The block
  continues it, and commits.
- It may have written, or the user began it. The block joins it inside a savepoint, and keeps the
  lease until the user ends it.
"""

import functools
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from contextvars import ContextVar
from typing import Any

from sqlalchemy import Connection, Engine, exc
from sqlalchemy.orm import Session
from sqlalchemy.pool import Pool
from sqlalchemy.util import concurrency

from .._entry import Entry, Target
from .._errors import Unfenced
from .._fence import run_blocking
from ._guard import Guard, executor_for, guarded_connection
from ._handles import ConnectionHandle, SessionHandle, is_guarded
from ._history import driver_of, history_of, last_session_of, may_have_written
from ._joined import earlier_lease, is_kept_by_caller, keep_lease
from ._objects import Changes, changed_since, unflushed_changes

_pool_limit: ContextVar[float | None] = ContextVar("fencelock_pool_limit", default=None)


def sqlalchemy_target(target: Any) -> Target:
    """Returns the target for one entry. It decides by behaviour, so subclasses and proxies work."""
    if hasattr(type(target), "engines"):  # Flask-SQLAlchemy
        target = target.session
    if hasattr(target, "session_factory"):  # a scoped session, which belongs to the caller
        return SqlalchemyTarget(target())
    if hasattr(target, "class_") and hasattr(target, "kw"):  # a sessionmaker
        return SqlalchemyTarget(target(), factory=target)
    if isinstance(_blocking(target), Engine | Connection | Session):
        return SqlalchemyTarget(target)
    raise TypeError(
        f"no fenced transaction can begin on {type(target).__name__}; pass an engine, a session, a "
        "sessionmaker or an open connection of SQLAlchemy"
    )


def _blocking(value: Any) -> Any:
    """Returns the blocking object behind an asynchronous one."""
    for name in ("sync_session", "sync_connection", "sync_engine"):
        if hasattr(value, name):
            return getattr(value, name)
    return value


class SqlalchemyTarget(Target):
    """An engine, a connection or a session."""

    guard: Guard | None = None
    """The guard of the current attempt. A nested block has none."""

    def __init__(self, value: Any, factory: object = None) -> None:
        self._value = value
        blocking = _blocking(value)
        self.is_async = blocking is not value
        self._engine = value if isinstance(blocking, Engine) else None
        self._closes = self._engine is not None or factory is not None
        self._handle: Any = None
        self._joined: object = None
        """The user's transaction, which the block must not commit."""
        self._savepoint: Any = None
        self._was_open = self._must_undo = False
        self.identity = factory or blocking
        self.is_pool = self._closes
        if isinstance(blocking, Connection):
            self._handle = ConnectionHandle(blocking)
        elif isinstance(blocking, Session):
            self._handle = SessionHandle(blocking, self.is_async)
            if isinstance(blocking.bind, Connection):  # its sessions share one transaction
                self.identity, self.is_pool = blocking.bind, False

    def joins(self, outer: Entry) -> bool:
        target = outer.target
        if not isinstance(target, SqlalchemyTarget) or target.guard is None:
            return False
        handed_out = (target.identity, target._handle.sync, *target.guard.connections)
        return self.identity in handed_out

    async def _call(self, function: Callable[..., None], *arguments: Any) -> None:
        if self.is_async:
            await concurrency.greenlet_spawn(function, *arguments)
        else:
            function(*arguments)

    async def prepare(self, entry: Entry) -> None:
        if is_kept_by_caller(entry):
            entry.limit_timeout()
        if self._handle is not None:
            await self._call(self._prepare, entry)

    def _prepare(self, entry: Entry) -> None:
        handle, guard = self._handle, Guard(entry)
        if isinstance(handle, ConnectionHandle):
            _check_no_objects(entry, handle.sync)
        if handle.transaction() is not None:
            if not handle.is_autobegun() or handle.may_have_written():
                self._joined = handle.transaction()
            elif handle.has_only_read():
                handle.end_reading()
        for connection in handle.open_connections():
            if handle.has_one_bind() or guard.must_fence(connection.engine):
                _check_join(entry, connection)

    @asynccontextmanager
    async def begin(self, entry: Entry) -> AsyncIterator[Any]:
        self.guard = guard = Guard(entry)
        guard.has_session = isinstance(self._handle, SessionHandle)
        self._was_open = self._handle is not None and self._handle.transaction() is not None
        self._must_undo = True
        changes_before = unflushed_changes()
        try:
            await self._call(self._begin, guard)
            yield self._value
            _check_other_sessions(guard, changes_before)
            await self._call(self._end, guard)
            self._must_undo = False
        finally:
            await self.finish()

    async def finish(self) -> None:
        if (guard := self.guard) is None:
            return
        guard.is_finishing = True
        try:
            if self._must_undo:
                with suppress(Exception):  # the user must see the first error
                    await self._call(self._undo, guard)
                self._must_undo = False
        finally:
            await self._call(self._close, guard)
        self.guard = None

    def _begin(self, guard: Guard) -> None:
        entry = guard.entry
        if self._engine is not None:
            engine = _blocking(self._engine)
            with _limited_wait(entry, engine.pool):
                self._handle = ConnectionHandle(engine.connect())
            self._value = _as_value(self._engine, self._handle.sync)
        handle = self._handle
        bind = handle.default_bind()
        if bind is not None and handle.has_one_bind():
            guard.only_bind = bind.engine
        if bind is not None and not guard.must_fence(bind.engine):
            bind = None
        is_new = handle.transaction() is None and not handle.open_connections()
        needs_savepoint = self._joined is not None or handle.is_in_outer_transaction()
        guard.start = "foreign" if is_new else "joined"
        handle.attach(guard)
        with _limited_wait(entry, None if bind is None else bind.engine.pool):
            connection = handle.connect(bind)
        if needs_savepoint:
            self._savepoint = handle.begin_savepoint()
        # The body may use an open connection through the driver's cursor, which causes no event.
        for each in dict.fromkeys(filter(None, (connection, *handle.open_connections()))):
            guard.adopt(each).fence()
        guard.start = "late"
        handle.refresh()

    def _end(self, guard: Guard) -> None:
        handle = self._handle
        guard.entry.check()
        if not guard.has_session:
            guard.check_cursors()
        if self._savepoint is not None:
            handle.flush()
            guard.check_any_fence()
            for guarded in guard.fenced_connections():
                if guarded.savepoint is not None:
                    guarded.verify()
            if handle.is_innermost(self._savepoint):
                handle.release_savepoint(self._savepoint)
            self._savepoint = None
        is_joined = self._joined is not None and handle.transaction() is self._joined
        if not is_joined:
            handle.commit()
        for guarded in guard.fenced_connections():
            guarded.verify()
        still_open = {
            connection
            for connection, guarded in guard.connections.items()
            if connection.in_transaction()
            and connection.get_transaction() is guarded.fenced_transaction
        }
        if still_open:
            keep_lease(guard.entry, still_open)
        if is_joined:
            handle.expect_commit(guard.entry.name)

    def _undo(self, guard: Guard) -> None:
        """Rolls back the work of the block. The user's earlier work stays, if that is possible."""
        handle = self._handle
        if handle is None:
            return
        savepoint, self._savepoint = self._savepoint, None
        if (savepoint is not None and _roll_back_to(handle, savepoint)) or not guard.entry.in_body:
            if not self._was_open:
                handle.discard()
            return
        try:
            handle.sync.rollback()
        finally:
            # A transaction around the session may contain statements that ran without the fence.
            for connection, guarded in guard.connections.items():
                if guarded.has_failed:
                    connection.rollback()

    def _close(self, guard: Guard) -> None:
        guard.detach()
        if self._handle is not None:
            self._handle.detach()
            if self._closes:
                with suppress(Exception):  # an error now must not hide a valid commit
                    self._handle.sync.close()

    @asynccontextmanager
    async def nest(self, entry: Entry) -> AsyncIterator[Any]:
        inner, guard = entry.target, self.guard
        assert isinstance(inner, SqlalchemyTarget)
        assert guard is not None
        # An engine or a sessionmaker stands for the outer block's own connection or session.
        shares = inner.identity is self.identity and inner._closes and self._closes
        used = self if shares or inner._handle.sync is self._handle.sync else inner
        handle, savepoints = used._handle, []

        def begin() -> None:
            self._handle.flush()
            if used is inner:
                handle.attach(guard)
            handle.connect(None)
            savepoints.append(handle.begin_savepoint())

        def end() -> None:
            if handle.is_innermost(savepoints[0]):
                handle.release_savepoint(savepoints[0])
            if used is inner and inner._closes:
                handle.commit()
            self._handle.refresh()  # the nested block may have written through another handle

        def close() -> None:
            if used is inner:
                handle.detach()
                if inner._closes:
                    handle.sync.close()

        try:
            await inner._call(begin)
            async with entry.join_outer():
                for each in dict.fromkeys((self._handle, handle)):
                    await inner._call(each.refresh)
                yield used._value
                await inner._call(handle.flush)
            await inner._call(end)
        except BaseException as error:
            if savepoints:
                await inner._call(_undo_nested, entry, handle, savepoints[0], error)
            raise
        finally:
            await inner._call(close)


def _check_join(entry: Entry, connection: Connection) -> None:
    """Rejects an open transaction whose snapshot may be older than the lock."""
    is_sqlite = connection.dialect.name == "sqlite"
    earlier = earlier_lease(entry, connection)
    entry.earlier_lease = entry.earlier_lease or earlier
    if earlier is not None or not history_of(connection).has_used_tables:
        return
    if is_sqlite and not driver_of(connection).in_transaction:
        return
    is_only_writer = is_sqlite and may_have_written(connection)  # so it has the newest data
    if is_only_writer or history_of(connection).possible_writes:
        entry.limit_timeout()  # the lock's holder may be waiting for a row of this transaction
    if not is_only_writer:
        run_blocking(entry.check_join(executor_for(connection)))


def _check_no_objects(entry: Entry, connection: Connection) -> None:
    """Rejects the connection of a session whose objects would keep their old values."""
    session = last_session_of(connection)
    if session is not None and not all(each.expired for each in session.identity_map.all_states()):
        raise Unfenced(
            f'lock "{entry.name}": a session has loaded objects on this connection, and their '
            "values may be older than the lock. Pass the session to `transaction`"
        )


def _check_other_sessions(guard: Guard, changes_before: Changes) -> None:
    """Rejects changes that the body has left in another session, for a commit after the block."""
    for state in changed_since(changes_before):
        session = state.session
        if session is None or is_guarded(session):
            continue
        bind = session.get_bind(state.mapper)
        is_shared = isinstance(bind, Connection) and guarded_connection(bind) is not None
        if is_shared or not guard.lists(bind.engine):
            raise Unfenced(
                f'lock "{guard.entry.name}": its block left a changed {state.class_.__name__} in '
                "another session, which would write it after the lock. Roll that session back, and "
                "pass it to `transaction`"
            )


def _roll_back_to(handle: Any, savepoint: Any) -> bool:
    """Returns False if the savepoint is gone, because its transaction has ended."""
    if not savepoint.is_active and not handle.is_innermost(savepoint):
        return False
    try:
        savepoint.rollback()
    except exc.SQLAlchemyError:
        return False
    return True


def _undo_nested(entry: Entry, handle: Any, savepoint: Any, error: BaseException) -> None:
    if not _roll_back_to(handle, savepoint):
        entry.fail(error)  # else the outer block could commit half of the nested one


def _as_value(engine: Any, connection: Connection) -> Any:
    """Returns the connection in the form that the engine hands out."""
    if isinstance(engine, Engine):
        return connection
    return type(engine.connect())(engine, connection)


@contextmanager
def _limited_wait(entry: Entry, pool: Pool | None) -> Iterator[None]:
    """Limits the wait for a connection to the time that the entry has left.

    A pool has one timeout for all callers. So this wraps the pool's queue, once.
    """
    queue = getattr(pool, "_pool", None)
    if queue is not None and "get" not in getattr(queue, "__dict__", ["get"]):
        queue.get = functools.partial(_get_in_time, queue.get)
    token = _pool_limit.set(entry.pool_timeout)
    try:
        yield
    except exc.TimeoutError as error:
        raise entry.error("pool_timeout") from error
    finally:
        _pool_limit.reset(token)


def _get_in_time(get: Callable[..., Any], block: bool = True, timeout: float | None = None) -> Any:
    limits = [limit for limit in (timeout, _pool_limit.get()) if limit is not None]
    return get(block, min(limits, default=None))
