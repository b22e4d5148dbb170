"""``atomic`` with a lock for Django. It excludes other holders until the commit.

    from fencelock.django import atomic

    with atomic(client.lock("product/123", timeout=5)):
        product = Product.objects.get(pk=123)
        ...

Add ``fencelock.django`` to ``INSTALLED_APPS`` and migrate, because it needs its own table.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from django.db import DEFAULT_DB_ALIAS, connections, transaction

from .._databases import Transaction, check_commit, to_pyformat
from .._lock import Lock
from .._transaction import BlockingTransaction, LeaseFromLock
from .._transaction import transaction as locked_transaction

__all__ = ["atomic"]


def atomic(lock: Lock, using: str = DEFAULT_DB_ALIAS) -> BlockingTransaction:
    """Does the same as ``django.db.transaction.atomic``, and holds the lock until after the commit.

    Use it as a block or a decorator, and load your objects inside. It must be the outermost
    ``atomic``: under ``ATOMIC_REQUESTS``, decorate the view with ``non_atomic_requests``. Only a
    ``TestCase`` may be around it.

    Raises the errors of ``Lock.transaction``.
    """
    lock._native.check_transaction()
    block: BlockingTransaction = locked_transaction(LeaseFromLock, lock, _Target(using))
    return block


class _Target:
    is_async = False

    def __init__(self, using: str) -> None:
        self._using = using

    def is_open(self) -> bool:
        connection = connections[self._using]
        blocks: list[Any] = connection.atomic_blocks
        return not (blocks[-1]._from_testcase if blocks else connection.get_autocommit())

    @asynccontextmanager
    async def begin(self) -> AsyncIterator[Transaction]:
        connection = connections[self._using]

        def execute(sql: str, values: dict[str, Any]) -> Any:
            cursor = connection.cursor()
            cursor.execute(to_pyformat(sql), values)
            return cursor

        connection.rollback_exc = None
        with transaction.atomic(using=self._using, durable=True):
            begun = Transaction(connection.vendor, None, execute, connection.connection)
            yield begun
            if connection.closed_in_transaction or connection.rollback_exc is not None:
                # Otherwise Django would roll back silently.
                connection.validate_no_broken_transaction()
            await check_commit(begun)
