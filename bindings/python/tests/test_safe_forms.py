"""The forms that the pages advise for wrappers, generators and carts."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import psycopg
import pytest

from fencelock import Client, Lease, LockLost, current_lease
from scenario_drivers import DriverShop
from scenario_targets import Store

pytestmark = pytest.mark.parametrize("url", ["memory"], indirect=True)

SELL = "UPDATE product SET stock = stock - 1"
STOCK = "SELECT stock FROM product"


@pytest.fixture
def store(stores: Callable[[str], Store]) -> Store:
    return stores("postgresql")


def test_g6_a_wrapper_that_keeps_its_lease_can_end_on_another_holders_thread(
    client: Client,
) -> None:
    lock = client.lock("a", limit=2)

    class Wrapper:
        def __enter__(self) -> None:
            self.lease = lock.acquire()

        def __exit__(self, *_: object) -> None:
            self.lease.release()

    moved, local = Wrapper(), Wrapper()
    with ThreadPoolExecutor(1) as pool, local:
        with ExitStack() as stack:
            pool.submit(stack.enter_context, moved).result()
        assert (moved.lease.held, local.lease.held) == (False, True)


def test_g6_threads_can_share_a_contextmanager_around_a_block(client: Client) -> None:
    lock = client.lock("a", limit=2)

    @contextmanager
    def wrapper() -> Iterator[Lease]:
        with lock as lease:
            yield lease

    with ThreadPoolExecutor(1) as pool, ExitStack() as stack:
        moved = pool.submit(stack.enter_context, wrapper()).result()
        with wrapper() as local:
            stack.close()
            assert (moved.held, local.held) == (False, True)
    assert not lock.locked()


def test_g3_a_nested_block_finds_the_token_of_its_name(
    client: Client, name: str, store: Store
) -> None:
    first, second = f"{name}/1", f"{name}/2"
    with (
        psycopg.connect(DriverShop(store).dsn) as db,
        client.lock_all([first, second]).transaction(db),
        client.lock(second).transaction(db),
    ):
        assert current_lease().tokens[second] == client.inspect(second).holders[0].token


def test_g2_a_block_around_a_generators_loop_reports_a_loss(client: Client) -> None:
    async def orders() -> AsyncIterator[int]:
        yield 1

    async def consume() -> None:
        async with client.lock("a"):
            async for _ in orders():
                await client.force_release_async("a")
                await asyncio.Event().wait()

    with pytest.raises(LockLost):
        asyncio.run(consume())


def test_only_a_transaction_around_a_generators_loop_commits_after_a_break(
    client: Client, name: str, store: Store
) -> None:
    def orders() -> Iterator[int]:
        yield from (1, 2)

    def locked_orders() -> Iterator[int]:
        with client.lock(name).transaction(db):
            yield from orders()

    def sell_first(source: Callable[[], Iterator[int]]) -> None:
        for order in source():
            with client.lock(f"{name}/{order}").transaction(db):
                db.execute(SELL)
            break

    with psycopg.connect(DriverShop(store).dsn) as db:
        sell_first(locked_orders)
        assert store.run(STOCK) == 1
        with client.lock(name).transaction(db):
            sell_first(orders)
        assert store.run(STOCK) == 0


def test_a_cart_that_sells_in_a_loop_stores_nothing_if_an_item_is_sold_out(
    client: Client, name: str, store: Store
) -> None:
    async def buy() -> None:
        dsn = DriverShop(store).dsn
        async with (
            await psycopg.AsyncConnection.connect(dsn, autocommit=True) as db,
            client.lock(name).transaction(db),
        ):
            for _ in range(2):
                if not (await db.execute(f"{SELL} WHERE stock > 0")).rowcount:
                    raise LookupError("sold out")

    with pytest.raises(LookupError, match="sold out"):
        asyncio.run(buy())
    assert store.run(STOCK) == 1
