"""Databases for the tests of transactions. Each test has its own."""

import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from sqlalchemy import __version__, create_engine, text
from sqlalchemy.engine import URL, make_url

from conftest import server_url

PSYCOPG = "psycopg2" if __version__.startswith("1.") else "psycopg"
DRIVERS = {
    "postgresql": f"postgresql+{PSYCOPG}",
    "pgbouncer": f"postgresql+{PSYCOPG}",
    "mariadb": "mysql+pymysql",
    "mysql": "mysql+pymysql",
}


@contextmanager
def database(kind: str, folder: Path) -> Iterator[URL]:
    """An empty database, on the shared server of its kind or in a file."""
    if kind == "sqlite":
        yield URL.create("sqlite", database=str(folder / f"{uuid.uuid4()}.db"))
        return
    server = make_url(server_url(kind))
    server = server.set(drivername=DRIVERS[kind])
    name = f"t_{uuid.uuid4().hex}"
    admin = create_engine(server, isolation_level="AUTOCOMMIT")
    with admin.connect() as connection:
        connection.execute(text(f"CREATE DATABASE {name}"))
        try:
            yield server.set(database=name)
        finally:
            # A failed test may have left a transaction open.
            if server.get_backend_name() == "postgresql":
                connection.execute(text(f"DROP DATABASE {name} WITH (FORCE)"))
            else:
                connection.execute(text("SET lock_wait_timeout = 5"))
                connection.execute(text(f"DROP DATABASE {name}"))
    admin.dispose()
