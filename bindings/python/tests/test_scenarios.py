"""Runs seven scenarios on each Python target. ``expected`` gives the outcomes.

One unit is in stock. Buyer A follows the scenario, and buyer B runs in another thread.
"""

import asyncio
import time
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any

import pytest
from sqlalchemy import NullPool, create_engine, text

import fencelock
import scenario_drivers as drivers
import scenario_sqlalchemy as orm
from fencelock import Client, FencelockError, LockLost, LockTimeout
from fencelock.fence.coroutines import run_blocking
from scenario_django import DjangoShop
from scenario_targets import Shop, Store
from support import HANG_TIMEOUT, MAX_LATENESS

SCENARIOS = [
    "overtaken_before_the_fence",
    "paused_after_the_read",
    "commit_inside",
    "caught_failure_inside",
    "open_transaction",
    "two_names",
    "frozen_holder",
]
POSTGRESQL, MYSQL = ["postgresql", "pgbouncer"], ["mariadb", "mysql"]
POOLS: dict[type[Shop], list[str]] = {
    drivers.PsycopgPool: ["postgresql"],
    drivers.PsycopgPoolAsync: ["postgresql"],
    drivers.Psycopg2Pool: ["postgresql"],
    drivers.AsyncpgPool: ["postgresql"],
    drivers.MysqlConnectorPool: ["mysql"],
    drivers.AsyncmyPool: ["mariadb"],
    drivers.Pymongo: ["mongodb"],
    drivers.PymongoAsync: ["mongodb"],
    orm.EngineShop: [*POSTGRESQL, *MYSQL, "sqlite"],
    orm.AsyncEngineShop: ["postgresql"],
    orm.SessionmakerShop: ["postgresql"],
    orm.AsyncSessionmakerShop: ["postgresql"],
}
"""The targets that can't have an open transaction, with their databases."""
SHOPS: dict[type[Shop], list[str]] = {
    **POOLS,
    drivers.Psycopg: POSTGRESQL,
    drivers.PsycopgAsync: ["postgresql"],
    drivers.Psycopg2: POSTGRESQL,
    drivers.Pg8000: ["postgresql"],
    drivers.Asyncpg: ["postgresql"],
    drivers.Pymysql: MYSQL,
    drivers.Mysqlclient: MYSQL,
    drivers.MysqlConnector: ["mysql"],
    drivers.Aiomysql: ["mysql"],
    drivers.Sqlite: ["sqlite"],
    drivers.Aiosqlite: ["sqlite"],
    drivers.Peewee: ["postgresql", "mysql", "sqlite"],
    DjangoShop: [*POSTGRESQL, *MYSQL, "sqlite"],
    orm.ConnectionShop: ["postgresql", "mysql"],
    orm.SessionShop: [*POSTGRESQL, *MYSQL, "sqlite"],
    orm.AsyncSessionShop: ["postgresql", "mysql", "sqlite"],
    orm.ScopedSessionShop: ["postgresql"],
    orm.FlaskShop: ["postgresql"],
}
TARGETS = [(shop, kind) for shop, kinds in SHOPS.items() for kind in kinds]


def expected(shop: type[Shop], kind: str, scenario: str) -> str:
    """Returns "sold once", or the error that A gets. With a frozen holder, B gets the error."""
    match scenario:
        case "commit_inside" if (shop, kind) == (drivers.Peewee, "sqlite"):
            return "driver's error"
        case "commit_inside" if not issubclass(shop, orm.SessionShop):
            return "UNFENCED"
        case "caught_failure_inside" if shop is DjangoShop or kind in (*POSTGRESQL, "mongodb"):
            return "UNFENCED"
        case "open_transaction" if shop in (drivers.Asyncpg, drivers.Peewee):
            return "INVALID_ARGUMENT"  # only the caller can commit
        case "open_transaction" if kind in MYSQL and shop is not DjangoShop:
            return "INVALID_ARGUMENT"  # Django's default is READ COMMITTED
        case "open_transaction" if kind == "sqlite" and not issubclass(shop, orm.EngineShop):
            return "TIMEOUT"  # under SQLAlchemy, a read begins no transaction
        case "frozen_holder":
            return "TIMEOUT"
    return "sold once"


class Sale:
    """The two buyers of one test."""

    def __init__(self, shop: type[Shop], store: Store, client: Client, name: str) -> None:
        self.shop, self.store, self.client, self.name = shop, store, client, name
        self.lock = client.lock(name, timeout=HANG_TIMEOUT)

    def run(self, steps: Callable[[Shop], Coroutine[Any, Any, None]]) -> None:
        """Runs a buyer with its own target."""

        async def main() -> None:
            async with self.shop(self.store).opened() as shop:
                await steps(shop)

        asyncio.run(main()) if self.shop.is_async else run_blocking(main())

    def b_buys(self, **options: Any) -> None:
        lock = self.client.lock(self.name, timeout=HANG_TIMEOUT)
        with ThreadPoolExecutor(1) as thread:
            thread.submit(self.run, lambda b: b.buy(lock, **options)).result()

    def end_the_lock(self) -> None:
        assert self.client.force_release(self.name)

    def b_tries(self) -> None:
        self.end_the_lock()
        with suppress(LockTimeout):
            self.b_buys(timeout=0)

    async def overtaken_before_the_fence(self, a: Shop) -> None:
        acquire = self.lock.acquire

        def overtaken(**options: Any) -> fencelock.Lease:
            del vars(self.lock)["acquire"], vars(self.lock)["acquire_async"]
            lease: fencelock.Lease = acquire(**options)
            self.end_the_lock()
            self.b_buys()
            return lease

        async def overtaken_async(**options: Any) -> fencelock.Lease:
            return overtaken(**options)

        vars(self.lock).update(acquire=overtaken, acquire_async=overtaken_async)
        await a.buy(self.lock)
        assert "acquire" not in vars(self.lock), "A was not overtaken"

    async def paused_after_the_read(self, a: Shop) -> None:
        async with a.transaction(self.lock) as handle:
            stock = await a.read(handle)
            self.b_tries()
            await a.sell(handle, stock)

    async def commit_inside(self, a: Shop) -> None:
        async with a.transaction(self.lock) as handle:
            await a.commit(handle)
            stock = await a.read(handle)
            self.b_tries()
            await a.sell(handle, stock)

    async def caught_failure_inside(self, a: Shop) -> None:
        async with a.transaction(self.lock) as handle:
            await a.sell(handle, await a.read(handle))
            with pytest.raises(Exception, match=r"(?i)duplicate|unique"):
                await a.fail(handle)

    async def open_transaction(self, a: Shop) -> None:
        async with a.open_transaction():
            self.b_buys()
            await a.buy(self.lock)

    async def two_names(self, a: Shop) -> None:
        self.lock = self.client.lock_all([f"a/{self.name}", self.name], timeout=HANG_TIMEOUT)
        await self.paused_after_the_read(a)

    async def frozen_holder(self, a: Shop) -> None:
        async with a.transaction(self.lock) as handle:
            await a.read(handle)
            self.end_the_lock()
            started = time.monotonic()
            try:
                self.b_buys(timeout=1)
            finally:
                # MySQL waits at a row in whole seconds.
                assert 1 <= time.monotonic() - started < 2 + MAX_LATENESS

    async def evicted_holder(self, a: Shop) -> None:
        async with a.transaction(self.lock) as handle:
            stock = await a.read(handle)
            self.end_the_lock()
            self.b_buys(evict_stale=True)
            await a.sell(handle, stock)


@pytest.fixture(scope="module")
def client() -> Iterator[Client]:
    with fencelock.connect("memory:") as client:
        yield client


def cells() -> Iterator[Any]:
    for scenario in SCENARIOS:
        marks = [pytest.mark.slow] if scenario == "frozen_holder" else []
        for shop, kind in TARGETS:
            if scenario != "open_transaction" or shop not in POOLS:
                yield pytest.param(shop, kind, scenario, marks=marks)


@pytest.mark.parametrize(("shop", "kind", "scenario"), list(cells()))
def test_g11_scenario(
    stores: Any, client: Client, name: str, shop: type[Shop], kind: str, scenario: str
) -> None:
    sale = Sale(shop, stores(kind), client, name)
    outcome = expected(shop, kind, scenario)
    error = None
    try:
        sale.run(getattr(sale, scenario))
    except AssertionError, AttributeError, TypeError:
        raise
    except Exception as raised:
        error = raised
    code = error.code if isinstance(error, FencelockError) else "driver's error"
    if ("sold once" if error is None else code) != outcome:
        raise AssertionError(f"expected {outcome}, but got {error!r}") from error
    if error is None:
        assert sale.store.sales() == 1
    elif not (scenario == "commit_inside" and sale.shop.writes_after_commit):
        assert sale.store.sales() <= 1
    assert not sale.lock.locked()


@pytest.mark.parametrize(("shop", "kind"), [pair for pair in TARGETS if pair[1] != "mongodb"])
def test_g11_a_table_without_its_check_rejects_an_overtaken_holder(
    stores: Any, client: Client, name: str, shop: type[Shop], kind: str
) -> None:
    sale = Sale(shop, stores(kind), client, name)
    with sale.store.without_check(), sale.lock.acquire() as lease:
        newer = lease.token + 1
        sale.store.run(f"INSERT INTO fencelock_fence (name, token) VALUES ('{name}', {newer})")
        with pytest.raises(LockLost, match="another holder has written the fence"):
            sale.run(lambda a: a.buy(lease))
        assert sale.store.run("SELECT token FROM fencelock_fence") == newer
        assert sale.store.sales() == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    ("shop", "kind"), [pair for pair in TARGETS if pair[1] not in ("sqlite", "mongodb")]
)
def test_evict_stale_lets_the_next_buyer_pass_a_frozen_holder(
    stores: Any, client: Client, name: str, shop: type[Shop], kind: str
) -> None:
    sale = Sale(shop, stores(kind), client, name)
    with pytest.raises(Exception) as raised:  # each driver has its own error
        sale.run(sale.evicted_holder)
    assert not isinstance(raised.value, AssertionError | LockTimeout)
    assert sale.store.sales() == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("shop", "kind"), [pair for pair in TARGETS if pair[1] not in ("sqlite", "mongodb")]
)
def test_the_timeout_covers_a_lock_on_the_table(
    stores: Any, client: Client, name: str, shop: type[Shop], kind: str
) -> None:
    sale = Sale(shop, stores(kind), client, name)
    lock_table = f"LOCK TABLE fencelock_fence {'WRITE' if kind in MYSQL else ''}"
    with (
        ThreadPoolExecutor(1) as thread,
        create_engine(sale.store.url, poolclass=NullPool).connect() as admin,
    ):
        admin.execute(text(lock_table))
        error = thread.submit(sale.b_buys, timeout=0.2).exception(2 + MAX_LATENESS)
    assert isinstance(error, LockTimeout)
    assert "locked the table" in str(error)
    sale.b_buys()
    assert sale.store.sales() == 1


@pytest.mark.parametrize(
    ("kind", "change", "read"),
    [
        ("postgresql", "SET lock_timeout = '77s'", "SHOW lock_timeout"),
        ("mariadb", "SET lock_wait_timeout = 77", "SELECT @@lock_wait_timeout"),
        ("mysql", "SET lock_wait_timeout = 77", "SELECT @@lock_wait_timeout"),
    ],
)
def test_your_work_keeps_the_sessions_limit_for_table_locks(
    stores: Any, client: Client, name: str, kind: str, change: str, read: str
) -> None:
    lock = client.lock_all([name, f"a/{name}"], timeout=HANG_TIMEOUT)
    with create_engine(stores(kind).url, poolclass=NullPool).connect() as db:
        db.execute(text(change))
        db.commit()
        with lock.transaction(db):
            assert db.scalar(text(read)) in ("77s", 77)
        assert db.scalar(text(read)) in ("77s", 77)
