"""Tests of the differences between drivers: their modes, proxies, pools and open transactions."""

import asyncio
import inspect
import sqlite3
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, nullcontext, suppress
from pathlib import Path
from typing import Any

import asyncpg
import psycopg
import psycopg2
import psycopg2.extras
import psycopg_pool
import pymysql
import pytest
import wrapt

import fencelock
import scenario_drivers as drivers
from fencelock import Client, InvalidArgument, LockTimeout, Unfenced
from fencelock.fence.coroutines import run_blocking
from scenario_targets import MongoStore, Shop, Store
from support import HANG_TIMEOUT, wait_until

SELL = "UPDATE product SET stock = stock - 1"
STOCK = "SELECT stock FROM product"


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
def dsn(store: Store) -> str:
    return drivers.DriverShop(store).dsn


def run(connection: Any, sql: str) -> None:
    with closing(connection.cursor()) as cursor:
        cursor.execute(sql)
        if cursor.description:
            cursor.fetchall()


def connect(shop: type[Shop], store: Store) -> Any:
    return closing(run_blocking(shop(store).connect()))


BLOCKING = [
    *(("postgresql", shop) for shop in (drivers.Psycopg, drivers.Psycopg2, drivers.Pg8000)),
    *(("mariadb", shop) for shop in (drivers.Pymysql, drivers.Mysqlclient)),
    *(("mysql", shop) for shop in (drivers.Pymysql, drivers.MysqlConnector)),
]
each_driver = pytest.mark.parametrize(("kind", "shop"), [*BLOCKING, ("sqlite", drivers.Sqlite)])


@each_driver
def test_a_commit_at_the_end_succeeds_and_a_rollback_is_reported(
    client: Client, name: str, store: Store, shop: type[Shop]
) -> None:
    """The connection is behind a proxy, as under OpenTelemetry."""
    with connect(shop, store) as connection:
        block: Any = client.lock(name).transaction(wrapt.ObjectProxy(connection))
        with block:
            run(connection, SELL)
            connection.commit()
        with pytest.raises(Unfenced), block:
            run(connection, SELL)
            connection.rollback()
    assert store.run(STOCK) == 0


@pytest.mark.parametrize(("kind", "shop"), BLOCKING)
def test_autocommit_is_off_in_the_block_and_restored_afterwards(
    client: Client, name: str, store: Store, shop: type[Shop]
) -> None:
    with connect(shop, store) as connection:
        if callable(connection.autocommit):
            connection.autocommit(True)
        else:
            connection.autocommit = True
        with pytest.raises(Unfenced), client.lock(name).transaction(connection):
            connection.rollback()  # MySQL does the same after a deadlock
            run(connection, SELL)
        assert store.run(STOCK) == 1
        run(connection, SELL)
        assert store.run(STOCK) == 0


@each_driver
def test_the_error_of_the_body_wins_over_that_of_the_rollback(
    client: Client, name: str, store: Store, shop: type[Shop]
) -> None:
    connection = run_blocking(shop(store).connect())
    with pytest.raises(KeyError), client.lock(name).transaction(connection):
        connection.close()
        raise KeyError(name)
    assert not client.lock(name).locked()


@pytest.mark.parametrize("shop", [shop for kind, shop in BLOCKING if kind == "postgresql"])
def test_an_implicit_transaction_that_has_only_read_is_committed_by_the_block(
    client: Client, name: str, store: Store, shop: type[Shop]
) -> None:
    with connect(shop, store) as connection:
        run(connection, STOCK)
        with client.lock(name).transaction(connection):
            run(connection, SELL)
        assert store.run(STOCK) == 0


@each_driver
@pytest.mark.parametrize("commit", [True, False])
def test_only_the_option_decides_if_an_open_transaction_is_committed(
    client: Client, name: str, kind: str, store: Store, shop: type[Shop], commit: bool
) -> None:
    with connect(shop, store) as connection:
        if kind in ("mysql", "mariadb"):
            run(connection, "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED")
        run(connection, "INSERT INTO sale VALUES ('before')")
        with suppress(KeyError), client.lock(name).transaction(connection, commit=False):
            raise KeyError
        with client.lock(name).transaction(connection, commit=commit):
            run(connection, SELL)
        assert store.sales() == int(commit)
        connection.commit()
        assert (store.sales(), store.run(STOCK)) == (1, 0)


@pytest.mark.parametrize(("kind", "shop"), [pair for pair in BLOCKING if pair[0] != "postgresql"])
def test_the_snapshot_of_a_failed_statement_is_refused(
    client: Client, name: str, store: Store, shop: type[Shop]
) -> None:
    with connect(shop, store) as connection:
        with pytest.raises(Exception, match="Duplicate"):
            run(connection, "INSERT INTO product SELECT * FROM product")
        with pytest.raises(InvalidArgument, match="a transaction is open"):
            client.lock(name).transaction(connection).__enter__()


def test_a_read_only_connection_is_unfenced(client: Client, name: str, dsn: str) -> None:
    with psycopg.connect(dsn) as connection, pytest.raises(Unfenced, match="read-only"):
        connection.read_only = True
        client.lock(name).transaction(connection).__enter__()


def test_a_snapshot_is_refused_and_stays_open(
    client: Client, name: str, store: Store, dsn: str
) -> None:
    with psycopg.connect(dsn) as connection:
        connection.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
        connection.execute(SELL)
        with pytest.raises(InvalidArgument, match="snapshot"):
            client.lock(name).transaction(connection).__enter__()
    assert store.run(STOCK) == 0


def test_an_explicit_transaction_keeps_the_fence_until_its_own_end(
    client: Client, name: str, store: Store, dsn: str
) -> None:
    lock = client.lock(name, timeout=HANG_TIMEOUT)

    def read() -> Any:
        with psycopg.connect(dsn) as other, lock.transaction(other):
            return other.execute(STOCK).fetchone()

    with psycopg.connect(dsn) as connection, ThreadPoolExecutor(1) as thread:
        with connection.transaction():
            with lock.transaction(connection, commit=False):
                connection.execute(SELL)
            next_holder = thread.submit(read)
            wait_until(lock.locked)
            assert store.run(STOCK) == 1
        assert next_holder.result() == (0,)
        with lock, connection.transaction(), pytest.raises(LockTimeout):
            lock.transaction(connection, timeout=0, commit=False).__enter__()


def test_a_block_cannot_commit_inside_psycopgs_transaction(
    client: Client, name: str, store: Store, dsn: str
) -> None:
    with (
        pytest.raises(psycopg.ProgrammingError, match="commit=False"),
        psycopg.connect(dsn) as connection,
        connection.transaction(),
        client.lock(name).transaction(connection),
    ):
        connection.execute(SELL)
    assert store.run(STOCK) == 1


def test_a_connection_of_asyncpgs_pool_can_be_in_a_transaction(
    client: Client, name: str, store: Store, dsn: str
) -> None:
    async def main() -> None:
        async with asyncpg.create_pool(dsn, min_size=1) as pool, pool.acquire() as connection:
            async with connection.transaction():
                for _ in range(2):
                    async with client.lock(name).transaction(connection, commit=False):
                        await connection.execute(SELL)
                assert store.run(STOCK) == 1
            assert store.run(STOCK) == -1

    asyncio.run(main())


@pytest.mark.parametrize("kind", ["mariadb"])
def test_an_explicit_transaction_is_refused_on_mysql(
    client: Client, name: str, store: Store
) -> None:
    with pymysql.connect(**drivers.DriverShop(store).address, autocommit=True) as connection:
        run(connection, "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED")
        connection.begin()
        with pytest.raises(InvalidArgument, match="commit=False"):
            client.lock(name).transaction(connection).__enter__()


def test_factories_for_rows_and_cursors_do_no_harm(client: Client, name: str, dsn: str) -> None:
    for connection in (
        psycopg.connect(dsn, row_factory=psycopg.rows.scalar_row, cursor_factory=psycopg.RawCursor),
        psycopg.connect(dsn, cursor_factory=psycopg.ClientCursor),
        psycopg2.connect(dsn, cursor_factory=psycopg2.extras.RealDictCursor),
    ):
        with closing(connection), client.lock(name).transaction(connection):
            pass


def test_a_pipeline_is_refused(client: Client, name: str, dsn: str) -> None:
    with (
        psycopg.connect(dsn) as connection,
        connection.pipeline(),
        pytest.raises(InvalidArgument, match="Open it inside the block"),
    ):
        client.lock(name).transaction(connection).__enter__()


def test_a_proxy_that_keeps_autocommit_on_is_refused(client: Client, name: str, dsn: str) -> None:
    class Proxy:
        def __getattr__(self, name: str) -> Any:
            return getattr(connection, name)

    with closing(psycopg2.connect(dsn)) as connection:
        connection.autocommit = True
        with pytest.raises(InvalidArgument, match="Turn autocommit off"):
            client.lock(name).transaction(Proxy()).__enter__()


def test_a_connection_that_cannot_roll_back_is_closed(client: Client, name: str, dsn: str) -> None:
    class Connection(psycopg.Connection[Any]):
        def rollback(self) -> None:
            raise OSError

    connection = Connection.connect(dsn)
    with pytest.raises(KeyError), client.lock(name).transaction(connection):
        raise KeyError
    assert connection.closed


def test_an_unknown_driver_is_refused(client: Client, name: str) -> None:
    class Connection:
        cursor = commit = rollback = print

    with pytest.raises(TypeError, match="Adapter"):
        client.lock(name).transaction(Connection()).__enter__()


def test_statements_are_prepared_once(client: Client, name: str, dsn: str) -> None:
    with psycopg.connect(dsn, prepare_threshold=0) as connection:
        counts: list[object] = []
        for number in range(10):
            with client.lock(f"{name}/{number}", timeout=60 + number).transaction(connection):
                counts += connection.execute("SELECT count(*) FROM pg_prepared_statements")
        assert counts[1] == counts[-1]


@pytest.mark.slow
def test_the_timeout_covers_the_wait_for_the_pool(client: Client, name: str, dsn: str) -> None:
    lock = client.lock(name, timeout=0)

    async def main() -> None:
        async with asyncpg.create_pool(dsn, min_size=1, max_size=1) as pool, pool.acquire():
            await lock.transaction(pool).__aenter__()

    with pytest.raises(LockTimeout, match="no connection was available"):
        asyncio.run(main())
    with (
        psycopg_pool.ConnectionPool(dsn, min_size=1, timeout=1000) as pool,
        pool.connection(),
        pytest.raises(LockTimeout, match="no connection was available"),
    ):
        lock.transaction(pool).__enter__()
    assert not lock.locked()


SQLITE_MODES: list[dict[str, Any]] = [
    *({"isolation_level": None}, {"isolation_level": "IMMEDIATE"}),
    *({"autocommit": True}, {"autocommit": False}),
]


@pytest.mark.parametrize("kind", ["sqlite"])
@pytest.mark.parametrize("mode", SQLITE_MODES, ids=str)
def test_each_mode_of_sqlite(client: Client, name: str, store: Store, mode: Any) -> None:
    with closing(sqlite3.connect(str(store.url.database), **mode)) as connection:
        connection.row_factory = lambda *_: None
        block = client.lock(name).transaction(connection)
        was_open = connection.in_transaction
        with suppress(KeyError), block:
            connection.execute(SELL)
            raise KeyError
        store.run("UPDATE product SET stock = 5")  # the write lock is free
        with block:
            connection.execute(SELL)
        assert (store.run(STOCK), connection.in_transaction) == (4, was_open)
        if not was_open:
            connection.execute("BEGIN")
        connection.execute(SELL)
        with client.lock(name).transaction(connection, commit=False):
            pass
        assert store.run(STOCK) == 4
        connection.execute("COMMIT")
        assert store.run(STOCK) == 3


@pytest.mark.parametrize("kind", ["postgresql", "mariadb"])
@pytest.mark.slow
def test_many_names_are_used_for_the_first_time_at_once(
    client: Client, name: str, kind: str, store: Store
) -> None:
    """This causes no deadlock, even if old rows are deleted and a holder keeps its row."""
    shop = drivers.Psycopg if kind == "postgresql" else drivers.Pymysql

    def use(numbers: range) -> None:
        with connect(shop, store) as connection:
            for number in numbers:
                with client.lock(f"{name}/{number}").transaction(connection):
                    pass

    def forget(numbers: range) -> None:
        for number in numbers:
            row = f"name = '{name}/{number}' AND token < {1 << 62}"
            store.run(f"DELETE FROM fencelock_fence WHERE {row}")

    with (
        connect(shop, store) as connection,
        client.lock(name).transaction(connection),
        ThreadPoolExecutor(5) as threads,
    ):
        list(threads.map(use, (range(start, 500, 4) for start in range(4))))
        forgotten = threads.submit(forget, range(500))
        list(threads.map(use, (range(start, 1000, 4) for start in range(500, 504))))
        forgotten.result()


def test_the_example_has_the_adapter_that_is_tested() -> None:
    example = Path(__file__).parents[3] / "examples/python/frameworks/peewee_adapter.py"
    assert inspect.getsource(drivers.PeeweeAdapter) in example.read_text("utf-8")


@pytest.mark.parametrize("kind", ["sqlite"])
def test_equal_adapters_share_a_transaction(client: Client, name: str, store: Store) -> None:
    lock = client.lock(name)
    outer = run_blocking(drivers.Peewee(store).connect())
    inner = drivers.PeeweeAdapter(outer.database, "sqlite")
    with closing(outer.database), lock.transaction(outer):
        outer.database.execute_sql(SELL)
        with lock.transaction(inner):
            outer.database.execute_sql(SELL)
        assert store.run(STOCK) == 1
    assert store.run(STOCK) == -1


def test_an_async_adapter_must_begin_a_transaction(
    client: Client, name: str, store: Store, dsn: str
) -> None:
    connection: Any = None

    class Adapter:
        dialect = "postgresql"

        def __init__(self, transaction: Any) -> None:
            self.transaction = transaction

        async def execute(self, _: object, sql: str, values: Any) -> Any:
            return await (await connection.execute(sql.replace("?", "%s"), values)).fetchone()

    async def main() -> None:
        nonlocal connection
        async with await psycopg.AsyncConnection.connect(dsn, autocommit=True) as connection:
            async with client.lock(name).transaction(Adapter(connection.transaction)):
                await connection.execute(SELL)
                assert store.run(STOCK) == 1
            with pytest.raises(InvalidArgument, match="Turn autocommit off"):
                await client.lock(name).transaction(Adapter(nullcontext)).__aenter__()

    asyncio.run(main())
    assert store.run(STOCK) == 0


@pytest.mark.parametrize("kind", ["mongodb"])
def test_pymongo(client: Client, name: str, store: MongoStore) -> None:
    lock, shop = client.lock(name), store.database
    block = lock.transaction(shop)
    with suppress(KeyError), block:
        shop.sale.insert_one({})  # without `session=`
        raise KeyError
    with pytest.raises(Unfenced), block as session:
        shop.sale.insert_one({})
        session.abort_transaction()
    with pytest.raises(Unfenced, match="nested block failed"), block, suppress(KeyError), block:
        shop.sale.insert_one({})
        raise KeyError
    assert store.sales() == 0
    with block as session:
        shop.sale.insert_one({})
        session.commit_transaction()
    assert store.sales() == 1
    with pytest.raises(TypeError, match="pass the database"):
        lock.transaction(store.client).__enter__()


@each_driver
def test_a_second_block_does_not_wait_forever(
    client: Client, name: str, store: Store, shop: type[Shop], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("fencelock.fence.block.OPEN_TRANSACTION_TIMEOUT", 0.05)
    with connect(shop, store) as connection:
        block = client.lock(name).transaction(connection, commit=False)
        with block:
            run(connection, SELL)
        with client.lock(name), pytest.raises(LockTimeout):
            block.__enter__()
