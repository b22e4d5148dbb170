"""Observes the connections of one thread.

Django has ``execute_wrapper`` for statements, but no signal for a cursor, a begin or a rollback.
So this module overrides a few methods of the connection objects for a while. It changes no class.
"""

import functools
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, Protocol

from django.db import connections
from django.db.backends.signals import connection_created

Connection = Any
"""A ``BaseDatabaseWrapper``. Its type stubs lack the attributes that ``atomic`` works with."""


class Override:
    """Replaces a method of one object. The hook gets the original as its first argument."""

    def __init__(self, owner: object, name: str, hook: Callable[..., Any]) -> None:
        self._attributes: dict[str, Any] = owner.__dict__
        self._name = name
        self._hook: Callable[..., Any] | None = hook
        self._original = getattr(owner, name)
        self._shadowed = self._attributes.get(name)
        self._attributes[name] = self

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        if self._hook is None:
            return self._original(*args, **kwargs)
        return self._hook(self._original, *args, **kwargs)

    def remove(self) -> None:
        """Restores the method. Overrides of the same method may be removed in any order."""
        self._hook = None
        while isinstance(top := self._attributes.get(self._name), Override) and top._hook is None:
            if top._shadowed is None:
                del self._attributes[self._name]
            else:
                self._attributes[self._name] = top._shadowed


class Listener(Protocol):
    """Receives the events of the user's code. An error of a method reaches that code."""

    def before_statement(self, connection: Connection) -> None:
        """Runs before each statement, and before each new cursor."""

    def before_begin(self, connection: Connection) -> bool:
        """Runs before an outermost ``atomic``. Returns True if it has begun a transaction."""


class Observer:
    """Reports the use of this thread's connections to a listener."""

    def __init__(self, listener: Listener) -> None:
        self._listener = listener
        self._thread = threading.get_ident()
        self._is_paused = False
        self._observed: set[Connection] = set()
        self._cleanup = ExitStack()
        self.rollback_requests: set[Connection] = set()
        """The connections on which ``set_rollback``, not an error, has set ``needs_rollback``."""

    @contextmanager
    def observing(self) -> Iterator[None]:
        """Observes all aliases, also those that are added later. It opens no connection."""
        with self._cleanup:
            for connection in connections.all():
                self._observe(connection)
            connection_created.connect(self._on_created, weak=False)
            self._cleanup.callback(connection_created.disconnect, self._on_created)
            yield

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Hides statements from the listener."""
        was_paused, self._is_paused = self._is_paused, True
        try:
            yield
        finally:
            self._is_paused = was_paused

    def _on_created(self, connection: Connection, **_: Any) -> None:
        # The signal also comes from other threads, and from copies that the user has made.
        is_handed_out = connection in connections.all(initialized_only=True)
        if threading.get_ident() == self._thread and is_handed_out:
            self._observe(connection)

    def _observe(self, connection: Connection) -> None:
        if connection in self._observed:
            return
        self._observed.add(connection)
        # Django's `execute_wrapper` removes the last wrapper, which may belong to other code.
        connection.execute_wrappers.insert(0, self._execute)
        self._cleanup.callback(connection.execute_wrappers.remove, self._execute)
        hooks: dict[str, Callable[..., Any]] = {
            "_cursor": self._cursor,
            "connect": self._connect,
            "temporary_connection": self._temporary_connection,
            "set_autocommit": self._set_autocommit,
            "set_rollback": self._set_rollback,
        }
        for name, hook in hooks.items():
            override = Override(connection, name, functools.partial(hook, connection))
            self._cleanup.callback(override.remove)

    def _before_statement(self, connection: Connection) -> None:
        if not connection.needs_rollback:
            self.rollback_requests.discard(connection)
        if not self._is_paused:
            with self.paused():
                self._listener.before_statement(connection)

    def _execute(self, execute: Any, sql: Any, params: Any, many: bool, context: Any) -> Any:
        self._before_statement(context["connection"])
        return execute(sql, params, many, context)

    def _cursor(self, connection: Connection, original: Any, *args: Any, **kwargs: Any) -> Any:
        """Covers ``callproc`` and ``copy``, which bypass the wrappers of statements."""
        self._before_statement(connection)
        return original(*args, **kwargs)

    def _connect(self, connection: Connection, original: Any) -> None:
        """Lets Django set up a new connection before a transaction begins on it."""
        with self.paused():
            original()

    def _temporary_connection(self, connection: Connection, original: Any) -> Any:
        """Connects first. Otherwise Django would close the connection inside the transaction."""
        connection.ensure_connection()
        return original()

    def _set_autocommit(
        self, connection: Connection, original: Any, autocommit: bool, *args: Any, **kwargs: Any
    ) -> None:
        # Only an outermost `atomic` passes this argument.
        if kwargs.get("force_begin_transaction_with_broken_autocommit") and not self._is_paused:
            with self.paused():
                if self._listener.before_begin(connection):
                    # That `atomic` is no longer the outermost one, so it needs a savepoint.
                    connection.savepoint_ids.append(connection.savepoint())
                    return
        original(autocommit, *args, **kwargs)

    def _set_rollback(self, connection: Connection, original: Any, rollback: bool) -> None:
        original(rollback)
        if rollback:
            self.rollback_requests.add(connection)


def when_transaction_ends(connection: Connection, callback: Callable[[], None]) -> None:
    """Calls back after the commit or rollback of the outermost ``atomic``, or after a close.

    The callback runs before those of ``on_commit``.
    """

    def end() -> None:
        for override in overrides:
            override.remove()
        callback()

    def set_autocommit(original: Any, *args: Any, **kwargs: Any) -> None:
        if not connection.in_atomic_block:
            end()
        original(*args, **kwargs)

    def close(original: Any) -> None:
        try:
            original()
        finally:
            # SQLite ignores the close of a database in memory.
            if connection.connection is None or connection.closed_in_transaction:
                end()

    overrides = [
        Override(connection, "set_autocommit", set_autocommit),
        Override(connection, "close", close),
    ]
