"""A distributed lock with a watchdog, fencing tokens, loss detection and handover.

    client = fencelock.connect("redis://127.0.0.1/")
    with client.lock("orders/42") as lease:
        ...                     # lease.token protects the data, lease.check() costs no I/O

The same lock works with asyncio: ``async with client.lock("orders/42") as lease``.

With monkey-patched gevent or eventlet, a wait blocks only its greenlet. Each greenlet owns its own
leases, also without those patches, or next to an event loop.

With nest_asyncio, asyncio doesn't know which task is running, so each call that depends on the task
raises Unsupported: ``async with lock:``, an ``rlock``, ``lock.release()``, ``lock.held`` and a
nested transaction. Keep the lease from ``await lock.acquire_async()`` instead, call its ``check``
between your steps, and await its ``release_async`` in a ``finally``.

A client, lock or lease can't be pickled, so pass the URL to a worker of ``multiprocessing``, and
connect there. To hand over a held lock, pass the string from ``lease.detach()``. A forked worker
runs its daemon threads until its last moment. If one of them has asked for a lock, the worker
therefore leaves its unreleased leases to their ttl and logs a warning, so stop and join them first.

Locks work as usual in your ``atexit`` functions and in the threads that they wait for, however late
you import fencelock, which releases the remaining leases afterwards. A wait keeps its own timeout
during the exit, so set one, or close the client before you join a thread that may wait forever.
Only if ``logging`` has waited at the exit for 5 s on a handler that waits for a lock does fencelock
cancel the waits of all other threads. A daemon thread then ends with a message on standard error.
"""

import importlib as _importlib
import sys as _sys
from typing import TYPE_CHECKING

# The native module needs `_callbacks`, even when a first import is no longer possible.
from . import _callbacks  # noqa: F401
from ._client import Client, ClientOptions, LockOptions, RedisClient, connect, connect_async
from ._errors import (
    AuthFailed,
    Cancelled,
    Closed,
    Conflict,
    FencelockError,
    Forked,
    Internal,
    InvalidArgument,
    LockLost,
    LockTimeout,
    NotOwner,
    Unavailable,
    Unfenced,
    Unsupported,
)
from ._info import Bucket, Guarantee, Histogram, HolderInfo, LockInfo, Stats, WaiterInfo
from ._lease import Lease
from ._lock import Lock
from ._loss import Lost
from ._native import __version__
from ._transactional import Transactional

if TYPE_CHECKING:
    from .fence.adapter import Adapter, AsyncAdapter
    from .fence.transaction import Transaction, current_lease
else:

    def __getattr__(name: str) -> object:
        """Imports the fence and the integrations on first use."""
        if name in ("django", "opentelemetry", "prometheus", "sqlalchemy"):
            return _importlib.import_module(f"{__name__}.{name}")
        if name not in ("Adapter", "AsyncAdapter", "Transaction", "current_lease"):
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from .fence import adapter, transaction

        module = adapter if name.endswith("Adapter") else transaction
        return globals().setdefault(name, getattr(module, name))


def _resolve_imports() -> None:
    """Undoes ``-X lazy_imports=all`` for the plain lock, because it also runs in finalizers, signal
    handlers and forked children, where a first import can fail or hang."""
    resolved = {f"{__name__}._transactional"}  # it imports the fence lazily on purpose
    prefix = f"{__name__}._"
    names = {__name__}
    while names:
        for module in (_sys.modules[name] for name in names):
            for attribute in list(vars(module)):
                getattr(module, attribute)
        resolved |= names
        names = {name for name in list(_sys.modules) if name.startswith(prefix)} - resolved


if _sys.get_lazy_imports() == "all":
    _resolve_imports()

__all__ = [
    "Adapter",
    "AsyncAdapter",
    "AuthFailed",
    "Bucket",
    "Cancelled",
    "Client",
    "ClientOptions",
    "Closed",
    "Conflict",
    "FencelockError",
    "Forked",
    "Guarantee",
    "Histogram",
    "HolderInfo",
    "Internal",
    "InvalidArgument",
    "Lease",
    "Lock",
    "LockInfo",
    "LockLost",
    "LockOptions",
    "LockTimeout",
    "Lost",
    "NotOwner",
    "RedisClient",
    "Stats",
    "Transaction",
    "Transactional",
    "Unavailable",
    "Unfenced",
    "Unsupported",
    "WaiterInfo",
    "__version__",
    "connect",
    "connect_async",
    "current_lease",
]
