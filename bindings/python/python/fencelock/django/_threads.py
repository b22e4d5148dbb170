"""Rejects the queries that a block sends to another thread, whose connections have no fence.

Only threads that inherit the block's context can be recognised, such as those of ``sync_to_async``
and ``asyncio.to_thread``.
"""

from typing import Any

from .._entry import open_entries
from .._errors import Unfenced
from ._hooks import Connection
from ._target import DjangoTarget


def guard_connection(connection: Connection, **_: Any) -> None:
    """Adds the check to a new connection. It is a receiver of ``connection_created``."""
    if _check_thread not in connection.execute_wrappers:
        # Django's `execute_wrapper` removes the last wrapper, which may belong to other code.
        connection.execute_wrappers.insert(0, _check_thread)


def _check_thread(execute: Any, sql: Any, params: Any, many: bool, context: Any) -> Any:
    alias = context["connection"].alias
    for entry in open_entries():
        target = entry.target
        if isinstance(target, DjangoTarget) and not target.is_local and alias not in entry.unfenced:
            message = (
                f'lock "{entry.name}": its block ran a query in another thread, whose connection '
                "isn't fenced. Keep the queries in the block's thread, or start the work with "
                "`on_commit`"
            )
            raise entry.fail(Unfenced(message))
    return execute(sql, params, many, context)
