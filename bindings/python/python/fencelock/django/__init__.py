"""``atomic`` with a lock for Django. It excludes other holders until the commit.

    from fencelock.django import atomic

    with atomic(client.lock("product/123", timeout=5)):
        product = Product.objects.get(pk=123)
        ...

Add ``fencelock.django`` to ``INSTALLED_APPS`` and migrate, because it needs its own table.
"""

from collections.abc import Iterable

from django.db import DEFAULT_DB_ALIAS

from .._block import LOCK_TIMEOUT, UseLockTimeout
from .._lease import Lease
from .._lock import Lock
from .._rlock import RLock
from .._transaction import Transaction
from ._instances import watch_instances
from ._target import DjangoTarget

__all__ = ["atomic"]

# This must precede the import of the models, because libraries keep their `refresh_from_db`.
watch_instances()


def atomic(
    lock: Lock | RLock | Lease,
    using: str | None = None,
    *,
    timeout: float | UseLockTimeout | None = LOCK_TIMEOUT,
    evict_stale: bool = False,
    unfenced: Iterable[str] = (),
) -> Transaction[Lease]:
    """Works like ``django.db.transaction.atomic``, and holds the lock until after the commit.

    Use it as a decorator, or as a block that gives you the lease. In an async view, put it in a
    function that you call with ``sync_to_async``.

    Load your objects inside. If an instance is older than the lock, ``save`` and ``bulk_update``
    read its row again. They raise Unfenced instead of overwriting a field that has changed since.

    The lock is free before the ``on_commit`` callbacks run. Inside another ``atomic``, the block is
    a savepoint, and the lock stays held until the outermost transaction ends. That needs READ
    COMMITTED, SQLite, a ``TestCase``, or a transaction that has run no statement.

    The block begins on the alias ``using``. It fences each other alias before the first statement
    there, and commits the databases one after the other. Keep all queries in the block's thread.
    They bypass django-cachalot and django-cacheops.

    Args:
        lock: A lock, a reentrant lock, the result of ``lock_all``, or a lease that you hold.
        using: The alias of the database, by default ``"default"``.
        timeout: The limit in seconds for entering the block, by default that of the lock. The wait
            at the fence of each other alias has the same limit. None waits forever.
        evict_stale: Ends the database session of an earlier holder that has lost the lock.
        unfenced: The aliases that the block may use without a fence, such as a replica.

    Raises the errors of ``Lock.transaction``. A query raises Unfenced on a replica, and on a second
    alias of a fenced database. The block then can't commit, even if you catch that error.
    """
    alias = using or DEFAULT_DB_ALIAS
    return Transaction(
        lock,
        lambda: DjangoTarget(alias),
        timeout=timeout,
        evict_stale=evict_stale,
        unfenced=unfenced,
    )
