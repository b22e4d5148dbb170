"""Django's ``atomic`` with a lock, which excludes other holders until the commit.

    from fencelock.django import atomic

    with atomic(client.lock("product/123", timeout=5)):
        product = Product.objects.get(pk=123)
        ...

Add ``fencelock.django`` to ``INSTALLED_APPS`` and migrate, because it needs its own table.
"""

from django.db import DEFAULT_DB_ALIAS

from .._arguments import LOCK_TIMEOUT, Timeout
from .._lease import Lease
from .._lock import Lock
lazy from ..fence.django import DjangoTarget
lazy from ..fence.transaction import Transaction

__all__ = ["atomic"]


def atomic(
    lock: Lock | Lease,
    using: str | None = None,
    *,
    timeout: Timeout = LOCK_TIMEOUT,
    evict_stale: bool = False,
) -> Transaction[Lease]:
    """Works like ``django.db.transaction.atomic``, under a lock and with its fence.

    Use it as a decorator, or as a block that gives you the lease. In an async view, put it in a
    function that you call with ``sync_to_async``.

    Only the transaction on the alias ``using`` is protected, so load your objects from that alias
    inside the block, with ``.using()`` if a router sends reads to a replica. For a second database,
    nest a second block with the same lock. The block's queries bypass django-cachalot, but you must
    bypass other caches yourself, such as django-cacheops with ``nocache()``.

    The lock stays held while the ``on_commit`` callbacks of the block's own commit run. To take the
    same lock there, as an eager task may, use this function again.

    Inside Django's ``atomic``, the block is a savepoint, and releases the lock at its end. The
    fence row then keeps other holders out until the commit. That needs READ COMMITTED, SQLite, or a
    transaction that has run no statement.

    Args:
        lock: A lock, a reentrant lock, the result of ``lock_all``, or a lease that you hold.
        using: The alias of the database, by default ``"default"``.
        timeout: The limit in seconds for entering the block, by default that of the lock. None
            works as in ``Lock.transaction``, so it means 30 s inside another ``atomic``. Django's
            pool keeps its own limit.
        evict_stale: Ends the database session of an earlier holder that has lost the lock.

    Raises the errors of ``Lock.transaction``, and Unfenced if the body has caught the error of a
    failed SQL statement, after which Django rolls back. Other caught errors, such as a ValueError
    in ``create()``, can roll back silently, so put Django's ``atomic`` around such a call.
    """
    alias = using or DEFAULT_DB_ALIAS
    return Transaction(lambda: DjangoTarget(alias), lock, timeout=timeout, evict_stale=evict_stale)
