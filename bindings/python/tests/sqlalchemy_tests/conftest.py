"""Fixtures: a lock in memory, and databases that the tests of one worker share."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack

import pytest
from sqlalchemy import Engine

import fencelock
from databases import database
from fencelock import Client, Lock
from support import HANG_TIMEOUT

from .shop import Database


@pytest.fixture(scope="package")
def client() -> Iterator[Client]:
    with fencelock.connect("memory:") as client:
        yield client


@pytest.fixture
def lock(client: Client, name: str) -> Iterator[Lock]:
    """A lock that must be free when the test ends."""
    lock = client.lock(name, timeout=HANG_TIMEOUT)
    yield lock
    assert not lock.locked()


@pytest.fixture(scope="package")
def databases(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[..., Database]]:
    made: dict[tuple[str, int], Database] = {}

    def find(kind: str, number: int) -> Database:
        if (kind, number) not in made:
            url = stack.enter_context(database(kind, tmp_path_factory.mktemp("shop")))
            made[kind, number] = Database(url)
        return made[kind, number]

    with ExitStack() as stack:
        yield find


def _use(found: Database) -> Iterator[Database]:
    found.reset()
    yield found
    engines, found.engines = found.engines, []
    in_use = [getattr(engine.pool, "checkedout", lambda: 0)() for engine in engines]
    for engine in engines:
        engine.dispose()
    assert not any(in_use)


@pytest.fixture(
    params=[pytest.param("sqlite", marks=pytest.mark.slow), "postgresql", "mariadb", "mysql"]
)
def kind(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def db(databases: Callable[..., Database], kind: str) -> Iterator[Database]:
    yield from _use(databases(kind, 1))


@pytest.fixture
def second_db(databases: Callable[..., Database], kind: str) -> Iterator[Database]:
    yield from _use(databases(kind, 2))


@pytest.fixture
def engine(db: Database) -> Engine:
    return db.engine()


@pytest.fixture
def joinable(db: Database, kind: str) -> Engine:
    """An engine whose open transactions a block can join."""
    return db.engine() if kind == "sqlite" else db.engine(isolation_level="READ COMMITTED")
