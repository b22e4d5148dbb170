"""A distributed lock with a watchdog, fencing tokens, loss detection and handover.

    client = fencelock.connect("redis://127.0.0.1/")
    with client.lock("orders/42") as lease:
        ...                     # lease.token protects the data, lease.check() costs no I/O

The same lock works with asyncio: ``async with client.lock("orders/42") as lease``.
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
