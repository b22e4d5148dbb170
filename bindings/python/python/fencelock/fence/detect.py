"""Chooses the target for the object that you pass to ``transaction``."""

import sys
from collections.abc import Collection
from typing import Any

from .adapter import AdapterTarget
from .dbapi import driver_target
from .target import Target

REJECTIONS = {
    "django": "use `fencelock.django.atomic(lock)`",
    "motor": "pass a database of pymongo's AsyncMongoClient",
    "redis": "Redis has no such transactions. Check `lease.token` in a Lua script instead, as the "
    "page on databases shows",
}
OTHER_REJECTION = (
    "pass an engine or session of SQLAlchemy, a connection or pool of a driver for PostgreSQL, "
    "MySQL or SQLite, or a pymongo database. For other libraries, write a `fencelock.Adapter`"
)


def target_for(given: Any, refresh: bool, unfenced: Collection[object]) -> Target:
    """Returns the target for one block. Raises TypeError if no transaction can begin on it."""
    if isinstance(given, getattr(sys.modules.get("unittest.mock"), "NonCallableMock", ())):
        return MockTarget(given)
    # A proxy reports the class of the object behind it.
    libraries = [base.__module__.partition(".")[0] for base in given.__class__.__mro__]
    if "sqlalchemy" in libraries or "flask_sqlalchemy" in libraries:
        from .sqlalchemy import sqlalchemy_target

        return sqlalchemy_target(given, refresh, unfenced)
    if unfenced:
        raise TypeError("unfenced only lists additional binds of a SQLAlchemy session")
    if "pymongo" in libraries:
        from .pymongo import MongoTarget

        return MongoTarget(given)
    fix = next((REJECTIONS[library] for library in libraries if library in REJECTIONS), None)
    if fix is None:
        if isinstance(getattr(given, "dialect", None), str) and hasattr(given, "transaction"):
            return AdapterTarget(given)
        if (target := driver_target(given)) is not None:
            return target
    name = f"{libraries[0]}.{given.__class__.__name__}"
    raise TypeError(f"no fenced transaction can begin on {name}; {fix or OTHER_REJECTION}")


class MockTarget(Target):
    """A mock in a unit test. It has no database, so the block only takes the lock."""

    def __init__(self, mock: Any) -> None:
        # Without a spec, only a mock that wraps an object lacks attributes.
        if mock.__class__ is type(mock) and not hasattr(mock, "any_attribute"):
            raise TypeError("a mock that wraps a real object can't be fenced; pass that object")
        super().__init__(mock)
        self.identity = self  # threads may share the mock

    def check_block(self, name: str, is_async: bool) -> None:
        self.is_async = is_async
