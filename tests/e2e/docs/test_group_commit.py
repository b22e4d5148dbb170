"""The recipe for group commit in Python. An order is a letter, and its result is the capital."""

import asyncio
import sqlite3
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from threading import Event

import fencelock
import pages
import pytest
from fencelock import _native

sys.path.append(str(pages.ROOT / "examples/python"))
from group_commit import GroupCommit

HANG = 60
# The order "bad commit" breaks a deferred constraint.
ORDERS = """
CREATE TABLE orders (id text PRIMARY KEY, parent REFERENCES orders DEFERRABLE INITIALLY DEFERRED)
"""


class Shop:
    def __init__(self, folder: Path) -> None:
        self.file = folder / "shop.db"
        self.client = fencelock.connect("memory:")
        self.lock = self.client.lock(folder.name, timeout=HANG)
        self.sales = GroupCommit(self.transaction, self.sell)
        self.batches: list[list[str]] = []
        self.before_commit: Callable[[], object] = lambda: None

    def connect(self) -> closing[sqlite3.Connection]:
        return closing(sqlite3.connect(self.file, timeout=HANG))

    @contextmanager
    def transaction(self) -> Iterator[sqlite3.Connection]:
        with self.connect() as database:
            database.execute("PRAGMA foreign_keys = ON")
            with self.lock.transaction(database):
                yield database
                self.before_commit()

    def sell(self, database: sqlite3.Connection, orders: list[str]) -> Iterator[str]:
        self.batches.append(orders)
        for order in orders:
            parent = "missing" if order == "bad commit" else None
            database.execute("INSERT INTO orders VALUES (?, ?)", [order, parent])
            if order == "exit":
                raise SystemExit
            if order != "no result":
                yield order.upper()

    def submit_together(self, *orders: str) -> list[Future[str]]:
        with self.lock:
            return [self.sales.submit(order) for order in orders]

    def stored(self) -> list[str]:
        with self.connect() as database:
            return sorted(order for (order,) in database.execute("SELECT id FROM orders"))


@pytest.fixture
def shop(tmp_path: Path) -> Iterator[Shop]:
    shop = Shop(tmp_path)
    with shop.connect() as database:
        database.executescript(f"{_native.fence_table('sqlite')}; {ORDERS}")
    with shop.client:
        yield shop


def test_waiting_buyers_share_a_transaction_and_only_hear_after_its_commit(shop: Shop) -> None:
    reached, proceed = Event(), Event()

    def pause() -> None:
        reached.set()
        proceed.wait(HANG)

    shop.before_commit = pause
    futures = shop.submit_together("a", "b")
    assert reached.wait(HANG)
    assert not any(future.done() or future.cancel() for future in futures)
    assert shop.stored() == []
    futures.append(shop.sales.submit("c"))
    proceed.set()
    assert [future.result(HANG) for future in futures] == ["A", "B", "C"]
    assert shop.batches == [["a", "b"], ["c"]]
    assert shop.stored() == ["a", "b", "c"]


@pytest.mark.parametrize(
    ("order", "error"),
    [
        ("a", sqlite3.IntegrityError),
        ("bad commit", sqlite3.IntegrityError),
        ("no result", ValueError),
        ("exit", SystemExit),
    ],
)
def test_a_failed_batch_fails_each_buyer_and_the_next_batch_works(
    shop: Shop, order: str, error: type[BaseException]
) -> None:
    for future in shop.submit_together("a", order, "b"):
        assert isinstance(future.exception(HANG), error)
    assert shop.sales.submit("c").result(HANG) == "C"
    assert shop.stored() == ["c"]


def test_a_busy_lock_fails_each_buyer(shop: Shop) -> None:
    with shop.lock as lease:
        shop.lock = shop.client.lock(lease.name, timeout=0.05)
        for future in [shop.sales.submit(order) for order in "abc"]:
            assert isinstance(future.exception(HANG), fencelock.LockTimeout)
    assert shop.batches == []


def test_a_cancelled_task_withdraws_only_its_own_order(shop: Shop) -> None:
    async def buy() -> str:
        async with shop.lock:
            first, second = (asyncio.wrap_future(shop.sales.submit(order)) for order in "ab")
            first.cancel()
            await asyncio.sleep(0)
        return await asyncio.wait_for(second, HANG)

    assert asyncio.run(buy()) == "B"
    assert shop.stored() == ["b"]


def test_ctrl_c_loses_no_waiting_order(shop: Shop) -> None:
    program = """
import sys, threading
from test_group_commit import Path, Shop

shop = Shop(Path(sys.argv[1]))
shop.before_commit = threading.main_thread().join
shop.submit_together("a", "b")
raise KeyboardInterrupt
"""
    command = [sys.executable, "-c", program, str(shop.file.parent)]
    ended = subprocess.run(command, cwd=Path(__file__).parent, capture_output=True, timeout=HANG)
    assert ended.stderr.endswith(b"KeyboardInterrupt\n")
    assert shop.stored() == ["a", "b"]


def test_each_of_many_buyers_gets_its_own_result(shop: Shop) -> None:
    orders = [f"order {number:03}" for number in range(300)]
    with ThreadPoolExecutor(16) as buyers:
        results = buyers.map(lambda order: shop.sales.submit(order).result(HANG), orders)
    assert list(results) == [order.upper() for order in orders]
    assert shop.stored() == orders
