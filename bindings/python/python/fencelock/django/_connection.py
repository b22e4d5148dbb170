"""The state of a Django connection, and the way to run the fence's statements on it."""

import os
from typing import Any

from .._fence import Executor, Statement, run_on_cursor
from ._hooks import Connection

VENDORS = ("postgresql", "mysql", "sqlite")
"""The values of ``connection.vendor`` that can be fenced. MariaDB's is ``mysql``."""

_POSTGRESQL_IDLE = 0


def executor(connection: Connection) -> Executor:
    """Returns an executor that uses Django's cursors, so that query logs show the fence."""

    def execute(statement: Statement) -> Any:
        return run_on_cursor(connection.cursor(), statement, "%s")

    # SQLite rejects the fence if another writer has committed since the transaction's first read.
    # No other holder can see the data of a test, whose transaction never commits.
    can_always_join = connection.vendor == "sqlite" or is_in_test(connection)
    return Executor(
        connection.vendor, execute, lambda: has_no_transaction(connection), can_always_join
    )


def has_no_transaction(connection: Connection) -> bool:
    """Returns True if the driver reports no open transaction inside an ``atomic``."""
    if connection.closed_in_transaction or connection.vendor == "mysql":
        return False  # Django reports a close itself, and the core asks MySQL
    if connection.vendor == "sqlite":
        return not connection.connection.in_transaction
    return bool(connection.connection.info.transaction_status == _POSTGRESQL_IDLE)


def is_in_test(connection: Connection) -> bool:
    """Returns True inside the transaction of a ``TestCase``, which pytest-django also uses."""
    return any(block._from_testcase for block in connection.atomic_blocks)


def is_manual(connection: Connection) -> bool:
    """Returns True if the user commits by hand, because autocommit is off outside ``atomic``."""
    if connection.in_atomic_block:
        return not connection.commit_on_exit
    if connection.connection is None:
        return not connection.settings_dict["AUTOCOMMIT"]
    return not connection.autocommit


def is_same_database(first: Connection, second: Connection) -> bool:
    """Returns True if two aliases share a database in which the core can't see its own fence."""
    if first.vendor != second.vendor or first.vendor == "postgresql":
        return False
    return _address(first) == _address(second)


def _address(connection: Connection) -> object:
    if connection.vendor == "sqlite":
        name = str(connection.settings_dict["NAME"])
        return connection if name == ":memory:" else os.path.realpath(name)
    # The settings may spell one server in two ways.
    with connection.cursor() as cursor:
        cursor.execute("SELECT @@hostname, @@port, @@server_id, @@datadir, DATABASE()")
        return cursor.fetchone()
