"""Tests of what fencelock costs a service: nothing without a fence, and few round trips with it."""

import json
import select
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

import psycopg
import pymysql
import pytest
from sqlalchemy import URL, create_engine, text
from sqlalchemy.orm import sessionmaker

import fencelock
from django_shop import settings_of
from scenario_targets import Store
from support import HANG_TIMEOUT, Program

SERVICE = """
import gc, sys, django, sqlalchemy
from django.conf import settings
from sqlalchemy.orm import Session

has_lock = sys.argv[1] == "lock"
settings.configure(
    INSTALLED_APPS=["django.contrib.contenttypes", *["fencelock.django"] * has_lock],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
)
django.setup()
from django.contrib.contenttypes.models import ContentType
from django.db import connection

with connection.schema_editor() as editor:
    editor.create_model(ContentType)
ContentType.objects.create()
engine = sqlalchemy.create_engine("sqlite://")
session = Session(engine)

def request():
    # Each listener, wrapper and statement adds calls.
    calls = []
    sys.setprofile(lambda frame, *_: calls.append(frame.f_globals.get("__name__", "")))
    ContentType.objects.get().save()
    session.scalar(sqlalchemy.text("SELECT 1"))
    session.commit()
    sys.setprofile(None)
    assert not any(name.startswith("fencelock") for name in calls)
    return sum(name.startswith(("django.", "sqlalchemy.")) for name in calls)

gc.disable()
request()
if has_lock:
    import fencelock
    lock = fencelock.connect("memory:").lock("a")
    with lock:
        print(request())
    assert "fencelock.fence" not in sys.modules
    table = fencelock._native.fence_table("sqlite")
    session.execute(sqlalchemy.text(table))
    connection.cursor().execute(table)
    with lock.transaction(session), fencelock.django.atomic(lock):
        pass
    request()
else:
    print(request())
engine.dispose()
connection.connection.close()
"""


def test_a_service_runs_the_same_code_under_a_plain_lock() -> None:
    with Program(SERVICE, "none") as before, Program(SERVICE, "lock") as after:
        assert int(before.end()) == int(after.end())


class Tap:
    """A proxy for one connection, which counts its round trips."""

    def __init__(self, url: URL) -> None:
        self.round_trips = 0
        self._is_waiting = False
        self._server = (url.host, url.port or 0)
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.url = url.set(port=self._listener.getsockname()[1])
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self) -> None:
        with (
            self._listener,
            self._listener.accept()[0] as client,
            socket.create_connection(self._server) as server,
            suppress(OSError),
        ):
            while True:
                source = select.select([client, server], [], [])[0][0]
                if not (data := source.recv(65536)):
                    return
                self.round_trips += source is client and not self._is_waiting
                self._is_waiting = source is client
                (server if source is client else client).sendall(data)

    def count(self, block: Callable[[], Any], body: Callable[[Any], object]) -> int:
        """Returns the round trips of a transaction on a connection that is already open."""
        for _ in range(2):
            self.round_trips = 0
            with block() as handle:
                body(handle)
        return self.round_trips


@pytest.fixture
def tap(stores: Callable[[str], Store], kind: str) -> Tap:
    return Tap(stores(kind).url)


@pytest.fixture
def lock(name: str) -> Iterator[fencelock.Lock]:
    with fencelock.connect("memory:") as client:
        yield client.lock(name, ttl=600, timeout=HANG_TIMEOUT)


@pytest.mark.parametrize(
    ("kind", "timeout", "added"),
    [("postgresql", None, 1), ("postgresql", 60, 2), ("mariadb", 60, 1), ("mysql", 60, 3)],
)
@pytest.mark.parametrize("make", [lambda engine: engine, sessionmaker])
def test_round_trips_of_sqlalchemy(
    lock: fencelock.Lock, tap: Tap, make: Any, timeout: float | None, added: int
) -> None:
    engine = create_engine(tap.url)
    target = make(engine)
    blocks = target.begin, lambda: lock.transaction(target, timeout=timeout)
    bare, fenced = (tap.count(each, lambda db: db.scalar(text("SELECT 1"))) for each in blocks)
    engine.dispose()
    assert fenced - bare == added


DJANGO = """
import json, sys, django, pymysql, fencelock.django
from django.conf import settings
from django.db import connection, transaction

if sys.argv[2] == "pymysql":
    pymysql.install_as_MySQLdb()
settings.configure(DATABASES={"default": json.loads(sys.argv[1])})
django.setup()
lock = fencelock.connect("memory:").lock(sys.argv[3], ttl=600, timeout=60)
for line in sys.stdin:
    with fencelock.django.atomic(lock) if "fenced" in line else transaction.atomic():
        connection.cursor().execute("SELECT 1")
    print("done", flush=True)
"""


@pytest.mark.parametrize(
    ("kind", "driver", "added"),
    [("postgresql", "psycopg", 2), ("mariadb", "pymysql", 1), ("mariadb", "mysqlclient", 2)],
)
def test_round_trips_of_django(name: str, tap: Tap, driver: str, added: int) -> None:
    counts = {}
    with Program(DJANGO, json.dumps(settings_of(tap.url)), driver, name) as program:
        for way in ("connect", "bare", "fenced"):
            tap.round_trips = 0
            program.say(way)
            assert program.line() == "done"
            counts[way] = tap.round_trips
    assert counts["fenced"] - counts["bare"] == added


@pytest.mark.parametrize(("kind", "added"), [("postgresql", 2), ("mariadb", 3)])
def test_round_trips_of_a_driver(lock: fencelock.Lock, tap: Tap, kind: str, added: int) -> None:
    url = tap.url
    address: Any = {"host": url.host, "port": url.port, "user": url.username}
    if kind == "postgresql":
        connection: Any = psycopg.connect(dbname=url.database, **address)
    else:
        connection = pymysql.connect(database=url.database, **address)

    @contextmanager
    def transaction() -> Iterator[Any]:
        yield connection
        connection.commit()

    blocks = transaction, lambda: lock.transaction(connection)
    with connection:
        bare, fenced = (
            tap.count(each, lambda db: db.cursor().execute("SELECT 1")) for each in blocks
        )
    assert fenced - bare == added
