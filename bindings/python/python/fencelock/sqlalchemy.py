"""The fence table for SQLAlchemy's metadata."""

from typing import Any

from sqlalchemy import (
    BLANK_SCHEMA,
    VARBINARY,
    BigInteger,
    CheckConstraint,
    Column,
    MetaData,
    String,
    Table,
    Text,
)
from sqlalchemy.schema import conv

from . import _native

__all__ = ["fence_table"]


def fence_table(metadata: MetaData, dialect: str) -> Table:
    """Adds the fence table to your metadata, and returns it.

    ``create_all`` then creates the table, and Alembic's autogenerate knows it::

        fence_table(Base.metadata, "postgresql")

    ``dialect`` is your production database: ``postgresql``, ``mysql``, ``mariadb`` or ``sqlite``,
    and any other name raises Unsupported. Each variant also works on SQLite, for your tests. The
    table ignores the metadata's schema, because the fence looks for it in the connection's default.
    """
    _native.fence_table(dialect)  # checks the name
    columns: list[Column[Any]] = [Column("token", BigInteger, nullable=False)]
    is_mysql = dialect in ("mysql", "mariadb")
    if is_mysql:
        columns.append(Column("transaction_id", String(64)))
    name = VARBINARY(1024).with_variant(Text(), "sqlite") if is_mysql else Text()
    options: dict[str, Any] = {"mysql_engine": "InnoDB"} if is_mysql else {}
    return Table(
        "fencelock_fence",
        metadata,
        # SQLite allows NULL in the primary key of the table that `fencelock fence` prints.
        Column("name", name, primary_key=True, nullable=dialect == "sqlite"),
        *columns,
        # A naming convention must not change the name by which the fence knows its constraint.
        CheckConstraint("token > 0", name=conv("fencelock_lock_lost")),
        schema=BLANK_SCHEMA,
        keep_existing=True,
        **options,
    )
