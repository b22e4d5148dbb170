"""Tests of the statements that psycopg sends together: their round trips, limits and errors."""

import asyncio
import select
import signal
import socket
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from typing import Any

import psycopg
import psycopg_pool
import pytest

import fencelock
from fencelock import Client, LockTimeout
from scenario_drivers import DriverShop
from scenario_targets import Store
from support import HANG_TIMEOUT, wait_until

SELL = "UPDATE product SET stock = stock - 1"
STOCK = "SELECT stock FROM product"
WAITING = "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND pid = {}"
FENCE_TRIPS = 4
"""psycopg's own BEGIN, the fence with its limit, the check, and the COMMIT."""

each_server = pytest.mark.parametrize("kind", ["postgresql", "pgbouncer"])


class Link:
    """A proxy for one connection, which counts how often the server begins to reply."""

    trips = 0

    def __init__(self, listener: socket.socket, store: Store) -> None:
        self._listener, self._store = listener, store
        url = store.url.set(drivername="postgresql", port=listener.getsockname()[1])
        self.dsn = url.render_as_string()

    def serve(self) -> None:
        url = self._store.url
        with (
            self._listener.accept()[0] as client,
            socket.create_connection((url.host, url.port or 0)) as server,
            suppress(ConnectionError),
        ):
            last = server
            while data := (source := select.select([client, server], [], [])[0][0]).recv(1 << 16):
                self.trips += source is server and last is client
                last = source
                (client if source is server else server).sendall(data)


@pytest.fixture(scope="module")
def client() -> Iterator[Client]:
    with fencelock.connect("memory:") as client:
        yield client


@pytest.fixture
def kind() -> str:
    return "postgresql"


@pytest.fixture
def store(kind: str, stores: Callable[[str], Store]) -> Store:
    return stores(kind)


@pytest.fixture
def link(store: Store) -> Iterator[Link]:
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as thread:
        listener.settimeout(HANG_TIMEOUT)
        link = Link(listener, store)
        thread.submit(link.serve)
        yield link


@pytest.fixture
def db(store: Store) -> Iterator[psycopg.Connection[Any]]:
    shop = DriverShop(store)
    with closing(psycopg.connect(shop.dsn, **shop.psycopg_options)) as db:
        yield db


@each_server
@pytest.mark.parametrize("timeout", [None, HANG_TIMEOUT])
def test_a_pool_needs_four_round_trips(
    client: Client, name: str, store: Store, link: Link, timeout: float | None
) -> None:
    options = {"prepare_threshold": None}
    with psycopg_pool.ConnectionPool(link.dsn, min_size=1, kwargs=options) as pool:
        pool.wait(HANG_TIMEOUT)
        link.trips = 0
        with client.lock(name, timeout=timeout).transaction(pool) as db:
            db.execute(SELL)
        assert (link.trips, store.run(STOCK)) == (FENCE_TRIPS + 1, 0)


@pytest.mark.parametrize(
    "options",
    [
        {"autocommit": True},
        {"prepare_threshold": 0},
        {"cursor_factory": psycopg.AsyncClientCursor, "row_factory": psycopg.rows.dict_row},
        {"cursor_factory": psycopg.AsyncRawCursor, "row_factory": psycopg.rows.scalar_row},
    ],
    ids=lambda options: str(list(options)),
)
def test_an_asynchronous_connection_needs_four_round_trips(
    client: Client, name: str, link: Link, options: dict[str, Any]
) -> None:
    lock = client.lock_all([name, f"{name}'; COMMIT; -- %s"], timeout=HANG_TIMEOUT)

    async def main() -> None:
        async with await psycopg.AsyncConnection.connect(link.dsn, **options) as db:
            extra_trips = []
            for _ in range(8):
                link.trips = 0
                async with lock.transaction(db):
                    pass
                extra_trips.append(link.trips - FENCE_TRIPS)
            # psycopg prepares the check once, by default at its sixth use.
            assert sorted(extra_trips) in ([0] * 8, [0] * 7 + [1])

    asyncio.run(main())


@each_server
def test_the_joined_limit_ends_the_wait_for_the_table_and_spares_the_body(
    client: Client, name: str, store: Store, db: psycopg.Connection[Any]
) -> None:
    with psycopg.connect(DriverShop(store).dsn) as backup:
        backup.execute("LOCK TABLE fencelock_fence")
        with pytest.raises(LockTimeout, match="locked the table"):
            client.lock(name, timeout=0.05).transaction(db).__enter__()
    db.execute("SET LOCAL lock_timeout = '77s'")
    with client.lock(name, timeout=HANG_TIMEOUT).transaction(db):
        assert db.execute("SHOW lock_timeout").fetchone() == ("77s",)


def test_the_isolation_level_of_the_connection_applies(
    client: Client, name: str, db: psycopg.Connection[Any]
) -> None:
    db.isolation_level = psycopg.IsolationLevel.SERIALIZABLE
    with client.lock(name, timeout=HANG_TIMEOUT).transaction(db):
        assert db.execute("SHOW transaction_isolation").fetchone() == ("serializable",)


def test_a_savepoint_block_that_the_body_leaves_open_prevents_the_commit(
    client: Client, name: str, store: Store, db: psycopg.Connection[Any]
) -> None:
    with (
        ExitStack() as stack,
        pytest.raises(psycopg.ProgrammingError, match="commit=False"),
        client.lock(name).transaction(db),
    ):
        stack.enter_context(db.transaction())
        db.execute(SELL)
    assert store.run(STOCK) == 1


def test_a_nested_block_works_in_a_pipeline_of_the_body(
    client: Client, name: str, store: Store, db: psycopg.Connection[Any]
) -> None:
    with (
        client.lock(name).transaction(db),
        db.pipeline(),
        client.lock(f"{name}/inner").transaction(db),
    ):
        db.execute(SELL)
    assert store.run(STOCK) == 0


def test_g7_the_exception_of_a_signal_handler_ends_the_wait_at_the_fence(
    client: Client, name: str, store: Store, db: psycopg.Connection[Any]
) -> None:
    """Celery's soft time limit works this way."""
    query = WAITING.format(db.info.backend_pid)

    def interrupt(*_: object) -> None:
        raise KeyError

    def send_signal() -> None:
        wait_until(lambda: store.run(query))
        signal.raise_signal(signal.SIGUSR1)

    with ExitStack() as stack, psycopg.connect(DriverShop(store).dsn) as backup:
        stack.callback(signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, interrupt))
        backup.execute("LOCK TABLE fencelock_fence")
        stack.enter_context(ThreadPoolExecutor(1)).submit(send_signal)
        with pytest.raises(KeyError):
            client.lock(name, timeout=HANG_TIMEOUT).transaction(db).__enter__()
    assert db.closed or not db.info.pipeline_status
    assert not client.lock(name).locked()


def test_g7_a_cancelled_wait_at_the_fence_leaves_the_connection_usable(
    client: Client, name: str, store: Store, db: psycopg.Connection[Any]
) -> None:
    lock = client.lock(name, timeout=HANG_TIMEOUT)

    async def sell(other: psycopg.AsyncConnection[Any]) -> None:
        async with lock.transaction(other):
            await other.execute(SELL)

    async def main() -> None:
        async with await psycopg.AsyncConnection.connect(DriverShop(store).dsn) as other:
            db.execute("LOCK TABLE fencelock_fence")
            query = WAITING.format(other.info.backend_pid)
            task = asyncio.create_task(sell(other))
            await asyncio.to_thread(wait_until, lambda: store.run(query))
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
            db.rollback()
            await sell(other)

    asyncio.run(main())
    assert store.run(STOCK) == 0
