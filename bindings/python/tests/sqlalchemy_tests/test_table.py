"""Tests of the fence table in the user's metadata."""

from pathlib import Path

import pytest
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from sqlalchemy import MetaData, NullPool, create_engine, inspect, text

from databases import database
from fencelock import Conflict, Lock, Unsupported, _native
from fencelock.sqlalchemy import fence_table

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("maker", ["create_all", "migration"])
def test_the_table_fences_and_alembic_leaves_it_alone(
    lock: Lock, kind: str, tmp_path: Path, maker: str
) -> None:
    metadata = MetaData(naming_convention={"ck": "ck_%(table_name)s_%(constraint_name)s_x"})
    table = fence_table(metadata, kind)
    assert fence_table(metadata, kind) is table
    with database(kind, tmp_path) as url:
        engine = create_engine(url, poolclass=NullPool)
        with pytest.raises(Unsupported, match="CREATE TABLE"), lock.transaction(engine):
            pass
        with engine.begin() as connection:
            if maker == "create_all":
                metadata.create_all(connection)
            else:
                connection.execute(text(_native.fence_table(kind)))
            options = {"compare_type": True, "compare_server_default": True}
            context = MigrationContext.configure(connection, opts=options)
            assert compare_metadata(context, metadata) == []
        constraints = inspect(engine).get_check_constraints(table.name)
        assert [constraint["name"] for constraint in constraints] == ["fencelock_lock_lost"]
        with lock.transaction(engine) as connection:
            connection.execute(table.update().values(token=2**62))
        with pytest.raises(Conflict), lock.transaction(engine, timeout=0):
            pass


@pytest.mark.parametrize("dialect", ["postgresql", "mysql"])
def test_each_variant_works_on_sqlite(lock: Lock, dialect: str) -> None:
    engine = create_engine("sqlite://")
    fence_table(MetaData(schema="shop"), dialect).create(engine)
    with lock.transaction(engine):
        pass
    engine.dispose()


def test_an_unknown_database_is_rejected() -> None:
    with pytest.raises(Unsupported, match="oracle"):
        fence_table(MetaData(), "oracle")
