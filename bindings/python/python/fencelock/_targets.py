"""Chooses the target for an object of the user, by its behaviour."""

import importlib
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from ._adapter import AdapterTarget
from ._dbapi import connection_target, pool_target
from ._entry import Entry, Target
from ._mongodb import MongoTarget

REFUSALS = {
    "django": "use `fencelock.django.atomic(lock)`",
    "motor": "pass a database of pymongo's AsyncMongoClient",
    "redis": "Redis has no such transactions. Check `lease.token` in a Lua script instead, as the "
    "page on fencing shows",
}
OTHER_REFUSAL = (
    "pass an engine or session of SQLAlchemy, a connection or pool of a driver for PostgreSQL, "
    "MySQL or SQLite, or a pymongo database. For other libraries, write a `fencelock.Adapter`"
)


def target_for(target: Any, unfenced: tuple[object, ...]) -> Target:
    """Returns the target for one entry. Raises TypeError if no transaction can begin on it."""
    mock: Any = sys.modules.get("unittest.mock")
    if mock is not None and isinstance(target, mock.NonCallableMock):
        return MockTarget(target)
    # A proxy reports the class of the object behind it.
    libraries = [base.__module__.partition(".")[0] for base in target.__class__.__mro__]
    if "sqlalchemy" in libraries or "flask_sqlalchemy" in libraries:
        from .sqlalchemy._target import sqlalchemy_target

        return sqlalchemy_target(target)
    cure = next((REFUSALS[library] for library in libraries if library in REFUSALS), None)
    found = None if cure else _by_behaviour(target, libraries)
    if found is None:
        name = f"{libraries[0]}.{target.__class__.__name__}"
        raise TypeError(f"no fenced transaction can begin on {name}; {cure or OTHER_REFUSAL}")
    if any(found.lender is None or each != found.lender for each in unfenced):
        raise TypeError("with a driver, unfenced can only list the block's pool or MongoClient")
    return found


def watch_sqlalchemy() -> None:
    """Starts to record SQLAlchemy's transactions if the program uses it.

    The first block must know if the open transaction of its session has only read.
    """
    if getattr(sys.modules.get("sqlalchemy"), "__version__", "").startswith("2."):
        importlib.import_module(".sqlalchemy", __package__)


def _by_behaviour(target: Any, libraries: list[str]) -> Target | None:
    if "pymongo" in libraries:  # its objects have every attribute
        return MongoTarget(target)
    if isinstance(getattr(target, "dialect", None), str) and hasattr(target, "transaction"):
        return AdapterTarget(target)
    return connection_target(target) or pool_target(target)


class MockTarget(Target):
    """A mock in a unit test. It has no database, so the block only takes the lock."""

    is_pool = True

    def __init__(self, mock: Any) -> None:
        if mock._mock_wraps is not None:
            raise TypeError("a mock that wraps a real object can't be fenced; pass that object")
        self.identity = mock

    def check_block(self, name: str, is_async: bool) -> None:
        self.is_async = is_async

    @asynccontextmanager
    async def begin(self, entry: Entry) -> AsyncIterator[Any]:
        yield self.identity
