"""The SQL for pruning deletes old rows only. It neither waits for a sale nor stops one."""

import time
import uuid
from collections.abc import Iterator
from pathlib import Path

import fencelock
import pages
import programs
import pytest
from fencelock import _native
from sqlalchemy import Engine, create_engine, make_url, text

pytestmark = pytest.mark.slow

DRIVERS = {"postgresql": "postgresql+psycopg", "mysql": "mysql+pymysql"}
# The pruning fails instead of hanging if it waits for a row.
LIMITS = {"postgresql": "SET lock_timeout = '5s'", "mysql": "SET innodb_lock_wait_timeout = 5"}


@pytest.fixture(params=["postgresql", "mysql", "mariadb"])
def engine(request: pytest.FixtureRequest) -> Iterator[Engine]:
    server = make_url(programs.server(request.param))
    server = server.set(drivername=DRIVERS[server.drivername])
    name = f"t_{uuid.uuid4().hex}"
    admin = create_engine(server, isolation_level="AUTOCOMMIT")
    with admin.connect() as connection:
        connection.execute(text(f"CREATE DATABASE {name}"))
        engine = create_engine(server.set(database=name))
        yield engine
        engine.dispose()
        connection.execute(text(f"DROP DATABASE {name}"))
    admin.dispose()


@pytest.mark.parametrize("backend", ["redis", "mongodb", "file"])
def test_tokens_are_microseconds(backend: str, tmp_path: Path) -> None:
    url = tmp_path.as_uri() if backend == "file" else programs.server(backend)
    with fencelock.connect(url) as client, client.lock(f"pruning/{uuid.uuid4()}") as lease:
        assert lease.token / 1e6 == pytest.approx(time.time(), abs=3600)


def test_pruning_next_to_sales(engine: Engine) -> None:
    dialect = engine.dialect.name
    code = (pages.ROOT / f"examples/fence/prune_{dialect}.sql").read_text()
    days = {"in use": 31, "old": 31, "recent": 29, "unused": 29}
    rows = [
        {"name": name, "token": int((time.time() - age * 86_400) * 1e6)}
        for name, age in days.items()
    ]
    with engine.begin() as connection:
        connection.execute(text(_native.fence_table(dialect)))
        insert = "INSERT INTO fencelock_fence (name, token) VALUES (:name, :token)"
        connection.execute(text(insert), rows)

    with fencelock.connect("memory:") as client, engine.connect() as pruning:
        pruning.execute(text(LIMITS[dialect]))
        with engine.begin() as holder:
            holder.execute(text("SELECT 1 FROM fencelock_fence WHERE name = 'in use' FOR UPDATE"))
            for statement in programs.statements(code):
                pruning.execute(text(statement))
        with client.lock_all(["new", "recent"], timeout=5).transaction(engine):
            pass
        pruning.commit()
        names = pruning.scalars(text("SELECT CAST(name AS char(9)) FROM fencelock_fence"))
        assert sorted(name.strip() for name in names) == ["in use", "new", "recent", "unused"]
