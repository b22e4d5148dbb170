"""The same operations on a connection and on a session. All of them are blocking."""

from __future__ import annotations

import functools
import logging
import weakref
from typing import Any

from sqlalchemy import Connection, Engine, NestedTransaction, event
from sqlalchemy.orm import InstanceState, Session, SessionTransaction, SessionTransactionOrigin

from ._guard import Guard, guarded_connection, release
from ._history import history_of, may_have_written
from ._joined import missing_commit, report_missing_commit
from ._objects import Loaded, expire_attached, loaded_attributes, merge_new_values, reload

_log = logging.getLogger("fencelock")


class ConnectionHandle:
    """A connection that a block gives to its body."""

    def __init__(self, connection: Connection) -> None:
        self.sync = connection

    def transaction(self) -> object:
        """Returns the open transaction, or None."""
        return self.sync.get_transaction()

    def default_bind(self) -> Engine | Connection | None:
        return self.sync

    def has_one_bind(self) -> bool:
        return True

    def open_connections(self) -> list[Connection]:
        return [self.sync] if self.sync.in_transaction() else []

    def is_in_outer_transaction(self) -> bool:
        """Returns True if a commit of this handle leaves a transaction of the caller open."""
        return False

    def is_autobegun(self) -> bool:
        return history_of(self.sync).is_autobegun and not self.sync.in_nested_transaction()

    def may_have_written(self) -> bool:
        return may_have_written(self.sync)

    def has_only_read(self) -> bool:
        """Returns True if the next transaction will be like this one, which has written nothing."""
        history = history_of(self.sync)
        return not history.possible_writes and not history.has_settings

    def end_reading(self) -> None:
        self.sync.commit()

    def attach(self, guard: Guard) -> None:
        guard.adopt(self.sync)

    def detach(self) -> None:
        pass

    def connect(self, bind: Engine | Connection | None) -> Connection | None:
        """Begins a transaction unless one is open, and returns its connection for ``bind``."""
        if self.transaction() is None:
            self.sync.begin()
        return self.sync

    def refresh(self) -> None:
        pass

    def flush(self) -> None:
        pass

    def begin_savepoint(self) -> NestedTransaction:
        return self.sync.begin_nested()

    def is_innermost(self, savepoint: object) -> bool:
        return self.sync.get_nested_transaction() is savepoint

    def release_savepoint(self, savepoint: NestedTransaction) -> None:
        savepoint.commit()

    def commit(self) -> None:
        self.sync.commit()

    def expect_commit(self, name: str) -> None:
        """Makes a later close without a commit raise. ``keep_lease`` does that for a connection."""

    def discard(self) -> None:
        """Ends a transaction in which the body hasn't run."""
        self.sync.rollback()


class SessionHandle:
    """A session that a block gives to its body. ``ConnectionHandle`` describes the methods."""

    def __init__(self, session: Session, is_async: bool) -> None:
        self.sync = session
        self._is_async = is_async
        self._watch: SessionWatch = vars(session).get("_fencelock_watch") or SessionWatch(session)

    def transaction(self) -> object:
        return self.sync.get_transaction()

    def default_bind(self) -> Engine | Connection | None:
        try:
            return self.sync.get_bind()
        except Exception:  # routing sessions fail in many ways if they get no model
            return None

    def has_one_bind(self) -> bool:
        if hasattr(self.sync, "_db"):  # Flask-SQLAlchemy
            is_routed = type(self.sync).get_bind.__module__ != "flask_sqlalchemy.session"
            return not is_routed and len(self.sync._db.engines) == 1
        binds = getattr(self.sync, "binds", None) or getattr(self.sync, "_Session__binds", None)
        return not binds and type(self.sync).get_bind is Session.get_bind

    def open_connections(self) -> list[Connection]:
        connections = set(_transactions_of(self.sync.get_transaction()))
        bind = self.default_bind()
        if isinstance(bind, Connection) and bind.in_transaction():
            connections.add(bind)
        return list(connections)

    def is_in_outer_transaction(self) -> bool:
        return any(not self._commits(connection) for connection in self.open_connections())

    def _commits(self, connection: Connection) -> bool:
        transactions = _transactions_of(self.sync.get_transaction())
        return transactions.get(connection) is connection.get_transaction()

    def is_autobegun(self) -> bool:
        transaction = self.sync.get_transaction()
        return (
            transaction is not None
            and transaction.is_active
            and transaction.origin is SessionTransactionOrigin.AUTOBEGIN
            and not self.sync.in_nested_transaction()
        )

    def may_have_written(self) -> bool:
        session = self.sync
        if session.new or session.deleted or any(map(session.is_modified, session.dirty)):
            return True
        return any(map(self._may_have_written, _transactions_of(session.get_transaction())))

    def _may_have_written(self, connection: Connection) -> bool:
        if self._commits(connection):
            return may_have_written(connection)
        history = history_of(connection)
        return history.possible_writes > history.writes_before_session

    def has_only_read(self) -> bool:
        for connection in filter(self._commits, self.open_connections()):
            # Options such as the isolation level only hold for the session's current transaction.
            usual = {**connection.engine.get_execution_options()}
            usual.update(getattr(self.sync, "execution_options", {}))
            is_usual = self.sync.bind is connection or connection.get_execution_options() == usual
            if not is_usual or not ConnectionHandle(connection).has_only_read():
                return False
        return True

    def end_reading(self) -> None:
        transaction = self.sync.get_transaction()
        assert transaction is not None
        _commit_quietly(transaction)

    def attach(self, guard: Guard) -> None:
        self._watch.guard = guard
        self._watch.is_entering = True
        # A merge has no event.
        vars(self.sync)["_merge"] = functools.partial(merge_new_values, guard.entry, self.sync)
        for connection in self.open_connections():
            guard.adopt(connection)

    def detach(self) -> None:
        self._watch.guard = None
        self._watch.is_committing = False
        vars(self.sync).pop("_merge", None)

    def connect(self, bind: Engine | Connection | None) -> Connection | None:
        if self.transaction() is None:
            self.sync.begin()
        return None if bind is None else self.sync.connection(bind_arguments={"bind": bind})

    def refresh(self) -> None:
        self._watch.is_entering = False
        self.sync.flush()  # expiring would drop the changes
        loaded: Loaded = loaded_attributes(self.sync) if self._is_async else {}
        # The identity map is weak, so expiring a relationship could drop its objects.
        objects = list(self.sync.identity_map.values())
        self.sync.expire_all()
        reload(self.sync, loaded)
        del objects

    def flush(self) -> None:
        self.sync.flush()

    def begin_savepoint(self) -> SessionTransaction:
        savepoint = self.sync.begin_nested()
        for connection in self.open_connections():
            self.connect(connection)  # a session would only set the savepoint on demand
        return savepoint

    def is_innermost(self, savepoint: object) -> bool:
        return self.sync.get_nested_transaction() is savepoint

    def release_savepoint(self, savepoint: SessionTransaction) -> None:
        if savepoint.is_active:
            _commit_quietly(savepoint)
        else:
            savepoint.commit()  # raises the error of a flush that the body has caught

    def commit(self) -> None:
        if self.transaction() is not None:
            self._watch.is_committing = not self.is_in_outer_transaction()
            self.sync.commit()

    def expect_commit(self, name: str) -> None:
        writes = (history_of(connection).possible_writes for connection in self.open_connections())
        if self.is_autobegun() or any(writes):
            self._watch.expect_commit(self.sync, name)

    def discard(self) -> None:
        # Unlike a rollback, this neither expires objects nor runs the user's hooks.
        if (transaction := self.sync.get_transaction()) is not None:
            self._watch.has_ended = True
            transaction.close()


def is_guarded(session: Session) -> bool:
    """Returns True if the session is the target of an open block."""
    watch: SessionWatch | None = vars(session).get("_fencelock_watch")
    return watch is not None and watch.guard is not None


def _transactions_of(transaction: SessionTransaction | None) -> dict[Connection, Any]:
    """Returns each connection of a session, with the transaction that it commits or with None."""
    entries = () if transaction is None else transaction._connections.values()
    return {connection: own if commits else None for connection, own, commits, _ in entries}


def _commit_quietly(transaction: SessionTransaction) -> None:
    """Commits without the session's hooks, which would take this for the user's commit."""
    for own in _transactions_of(transaction).values():
        if own is not None:
            own.commit()
    if transaction.nested:
        transaction._remove_snapshot()  # hands its new objects to the enclosing transaction
    transaction.close()


class SessionWatch:
    """The listeners of a session that has been the target of a block."""

    def __init__(self, session: Session) -> None:
        self.guard: Guard | None = None
        self.is_entering = False
        self.is_committing = False
        """True during the commit at the end of the block."""
        self.has_ended = False
        """True between a commit or rollback and the end of the session's transaction."""
        self._has_dropped_changes = False
        self._missing_commit: tuple[str, weakref.finalize[Any, Any]] | None = None
        vars(session)["_fencelock_watch"] = self
        # Listeners of one session run after those of its class.
        event.listen(session, "after_begin", self._after_hooks)
        event.listen(session, "before_commit", self._before_commit)
        event.listen(session, "after_rollback", self._after_rollback)
        event.listen(session, "after_transaction_end", self._after_end)
        event.listen(session, "detached_to_persistent", self._on_attach, raw=True)
        event.listen(session, "pending_to_transient", self._on_expunge, raw=True)
        event.listen(session, "persistent_to_detached", self._on_expunge, raw=True)

    def expect_commit(self, session: Session, name: str) -> None:
        if self._missing_commit is None:
            report = weakref.finalize(session, _log.error, "%s", missing_commit(name, "session"))
            self._missing_commit = name, report

    def _after_hooks(self, _: Session, transaction: object, connection: Connection) -> None:
        """Fences before the first statement, because that may run on the driver's cursor."""
        guarded = guarded_connection(connection)
        if self.guard is not None and guarded is not None and not self.is_entering:
            guarded.fence()

    def _before_commit(self, session: Session) -> None:
        """Keeps the close after a failed commit from reporting a missing one."""
        if self.guard is None and not session.in_nested_transaction():
            self.has_ended = True

    def _after_rollback(self, session: Session) -> None:
        self.has_ended = not session.in_nested_transaction()

    def _on_attach(self, session: Session, state: InstanceState[Any]) -> None:
        if self.guard is not None:
            expire_attached(self.guard.entry, session, state)

    def _on_expunge(self, _: Session, state: InstanceState[Any]) -> None:
        self._has_dropped_changes |= self.guard is not None and (state.modified or not state.key)

    def _after_end(self, _: Session, transaction: SessionTransaction) -> None:
        if transaction.parent is not None:
            return
        was_closed, self.has_ended = not self.has_ended, False
        has_changes, self._has_dropped_changes = self._has_dropped_changes, False
        missing, self._missing_commit = self._missing_commit, None
        if self.guard is not None and was_closed:
            histories = map(history_of, _transactions_of(transaction))
            if has_changes or any(h.possible_writes > h.writes_before_session for h in histories):
                self.guard.entry.fail(self.guard.entry.error("ended"))
        if missing is not None:
            name, report = missing
            report.detach()
            if was_closed:
                report_missing_commit(name, "session")


@event.listens_for(Session, "after_begin", insert=True)
def _before_hooks(session: Session, transaction: object, connection: Connection) -> None:
    watch: SessionWatch | None = vars(session).get("_fencelock_watch")
    if watch is not None and watch.guard is not None:
        watch.guard.adopt(connection)


@event.listens_for(Session, "after_commit", insert=True)
def _before_callbacks(session: Session) -> None:
    watch: SessionWatch | None = vars(session).get("_fencelock_watch")
    if watch is not None and not session.in_nested_transaction():
        watch.has_ended = True
        guard = watch.guard
        if guard is not None and watch.is_committing and not guard.fenced_connections():
            guard.detach()
            watch.guard = None
            release(guard.entry)
