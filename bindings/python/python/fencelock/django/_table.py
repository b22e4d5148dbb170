"""Creates and drops the fence table."""

from django.db import router
from django.db.backends.base.base import BaseDatabaseWrapper

from .. import _native

TABLE = "fencelock_fence"
VENDORS = ("postgresql", "mysql", "sqlite")


def create_table(connection: BaseDatabaseWrapper) -> None:
    """Creates the table, unless it exists or the database shouldn't have it."""
    if _is_allowed(connection) and TABLE not in connection.introspection.table_names():
        with connection.cursor() as cursor:
            cursor.execute(_native.fence_table(connection.vendor))


def drop_table(connection: BaseDatabaseWrapper) -> None:
    """Drops the table, if the database should have it."""
    if _is_allowed(connection):
        with connection.cursor() as cursor:
            cursor.execute(f"DROP TABLE IF EXISTS {TABLE}")


def _is_allowed(connection: BaseDatabaseWrapper) -> bool:
    is_routed = router.allow_migrate(connection.alias, "fencelock", model_name="fence")
    return connection.vendor in VENDORS and bool(is_routed)
