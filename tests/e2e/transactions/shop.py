"""A shop on a real database, and the programs that buy there.

A buyer is called with LOCKS DATABASE ATTEMPTS. For each input line PRODUCT,WAY,TTL it prints
"ready", waits for a line, buys, and prints "done".

- With 0 attempts it buys once, step by step. It also waits after "locked", "read" and "lost".
  A buyer that evicts also waits after "disconnected".
- Otherwise it's in a crowd, and buys until the stock is empty. It prints "error KIND" for each
  attempt that raises.
- If the way ends with "in threads", three threads buy, and each sale takes 10 ms longer.
"""

import functools
import os
import subprocess
import sys
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from fencelock import _native
from sqlalchemy import URL, Connection, Engine, create_engine, make_url, text

HERE = Path(__file__).parent
ROOT = HERE.parents[2]
LANGUAGES = ("python", "node", "java")
# The default timeouts are too short while many buyers start on a busy machine.
LONG_TIMEOUTS = "?fl.connect_timeout_ms=60000&fl.request_timeout_ms=60000"
DRIVERS = {"postgresql": "postgresql+psycopg", "mysql": "mysql+pymysql"}


def program(language: str, database: URL, locks: str, attempts: int = 0) -> list[str]:
    """Returns the command of a buyer."""
    locks += LONG_TIMEOUTS
    if language == "python":
        return [sys.executable, str(HERE / "buyer.py"), locks, str(database), str(attempts)]
    command = ["node", str(HERE / "buyer.mjs")]
    if language == "java":
        command = ["java", "-XX:TieredStopAtLevel=1", "-cp", java_buyer(), "Buyer"]
    plain = database.set(drivername=database.drivername.partition("+")[0])
    return [*command, locks, str(plain), str(attempts)]


@functools.cache
def java_buyer() -> str:
    """Compiles the buyer, and returns the class path to run it with."""
    folder = ROOT / "target" / "buyer"
    libraries = (ROOT / "target" / "interop" / "classpath").read_text()
    modules = ROOT / "bindings" / "java"
    jar = modules / "fencelock/target/fencelock-0.1.0.jar"
    starter = modules / "spring-boot-starter/target/fencelock-spring-boot-starter-0.1.0.jar"
    path = f"{jar}:{starter}:{libraries}"
    sources = [*HERE.glob("*.java"), ROOT / "examples/spring/src/main/java/shop/GroupCommit.java"]
    subprocess.run(["javac", "-parameters", "-cp", path, "-d", folder, *sources], check=True)
    return f"{folder}:{path}"


def server_url(kind: str) -> URL:
    url = make_url(os.environ[f"FENCELOCK_TEST_{kind.upper()}_URL"])
    return url.set(drivername=DRIVERS[url.drivername])


@contextmanager
def new_shop(kind: str) -> Iterator[Engine]:
    """Creates a database on the shared server, with the table of the fences."""
    server = server_url(kind)
    name = f"t_{uuid.uuid4().hex}"
    admin = create_engine(server, isolation_level="AUTOCOMMIT")
    with admin.connect() as connection:
        connection.execute(text(f"CREATE DATABASE {name}"))
        engine = create_engine(server.set(database=name))
        with engine.begin() as tables:
            tables.execute(text(_native.fence_table(engine.dialect.name)))
            tables.execute(text("CREATE TABLE product (name varchar(99) PRIMARY KEY, stock int)"))
            tables.execute(text("CREATE TABLE orders (product varchar(99))"))
        yield engine
        engine.dispose()
        # PgBouncer keeps its connections.
        force = "WITH (FORCE)" if kind == "postgresql" else ""
        connection.execute(text(f"DROP DATABASE {name} {force}"))
    admin.dispose()


def offer(shop: Engine, product: str, units: int) -> None:
    with shop.begin() as connection:
        insert = text("INSERT INTO product (name, stock) VALUES (:name, :units)")
        connection.execute(insert, {"name": product, "units": units})


def read(connection: Connection, product: str, clause: str = "") -> int:
    select = text(f"SELECT stock FROM product WHERE name = :name {clause}")
    return int(connection.execute(select, {"name": product}).scalar_one())


def sell(connection: Connection, product: str, stock: int) -> None:
    if stock > 0:
        values = {"name": product, "stock": stock - 1}
        connection.execute(text("UPDATE product SET stock = :stock WHERE name = :name"), values)
        connection.execute(text("INSERT INTO orders (product) VALUES (:name)"), {"name": product})


def orders_and_stock(shop: Engine, product: str) -> tuple[int, int]:
    count = "SELECT count(*) FROM orders WHERE product = :name"
    select = text(f"SELECT ({count}), stock FROM product WHERE name = :name")
    with shop.connect() as connection:
        row = connection.execute(select, {"name": product}).one()
    return int(row[0]), int(row[1])


def version(shop: Engine) -> str:
    name = "PostgreSQL" if shop.dialect.name == "postgresql" else "MariaDB"
    numbers = shop.dialect.server_version_info or ()
    return f"{name} {'.'.join(map(str, numbers[:2]))}"


def table(head: list[str], rows: list[list[str]]) -> str:
    lines = [f"| {' | '.join(cells)} |" for cells in (head, *rows)]
    lines.insert(1, "|---|" + "--:|" * (len(head) - 1))
    return "\n".join(lines)


def publish(section: str, report: str) -> None:
    subprocess.run(
        [ROOT / "tests/scripts/publish.py", section], input=report, text=True, check=True
    )
