"""Measures the fence next to the database's own locks, and rewrites the published table.

usage: testkit run redis,postgresql python tests/e2e/transactions/cost.py

Several instances of a service sell one product. In each instance, the buyers share a connection
pool with a bystander that needs no lock. The ways take turns, and each figure is a median of turns.
"""

import itertools
import multiprocessing
import os
import random
import threading
import time
import uuid
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from enum import StrEnum
from multiprocessing.synchronize import Barrier
from statistics import mean, median
from typing import NamedTuple

import fencelock
from psycopg import Connection
from psycopg_pool import ConnectionPool
from shop import new_shop, offer, orders_and_stock, publish, table, version
from sqlalchemy import Engine

INSTANCES = 4
BUYERS = 12  # in each instance
POOL = 4  # connections of each instance
WORK = 0.005  # seconds between the read and the write of a slow sale
TURNS = 5
SECONDS = 1.2
UNITS = 10_000_000
HANG = 60


class Way(StrEnum):
    FOR_UPDATE = "`SELECT … FOR UPDATE`"
    MUTEX = "the same, behind a mutex in each process"
    ADVISORY = "`pg_advisory_xact_lock`"
    PLAIN = "a plain fencelock lock, without the fence"
    FENCE = "`lock.transaction`"


class Turn(NamedTuple):
    sales: int
    seconds: float
    connections: float
    bystander: float

    @property
    def rate(self) -> float:
        return self.sales / self.seconds


class Instance:
    """One process of the service."""

    def __init__(self, database: str, start: Barrier) -> None:
        self.pool = ConnectionPool(database, min_size=POOL, open=True)
        self.pool.wait()
        self.client = fencelock.connect(os.environ["FENCELOCK_TEST_REDIS_URL"])
        self.mutex = threading.Lock()
        self.start = start

    @contextmanager
    def begin(self, way: Way, product: str) -> Iterator[Connection]:
        with ExitStack() as stack:
            if way is Way.FENCE:
                lock = self.client.lock(product, timeout=HANG)
                yield stack.enter_context(lock.transaction(self.pool))
                return
            if way is Way.PLAIN:
                stack.enter_context(self.client.lock(product, timeout=HANG))
            if way is Way.MUTEX:
                stack.enter_context(self.mutex)
            db = stack.enter_context(self.pool.connection())
            if way is Way.ADVISORY:
                db.execute("SELECT pg_advisory_xact_lock(hashtext(%s))", [product])
            yield db

    def buy(self, way: Way, product: str, work: float, end: float) -> int:
        clause = "FOR UPDATE" if way in (Way.FOR_UPDATE, Way.MUTEX) else ""
        select = f"SELECT stock FROM product WHERE name = %s {clause}"
        sales = 0
        while time.monotonic() < end:
            with self.begin(way, product) as db:
                [(stock,)] = db.execute(select, [product]).fetchall()
                if work:
                    time.sleep(work)
                db.execute("UPDATE product SET stock = %s WHERE name = %s", [stock - 1, product])
                db.execute("INSERT INTO orders (product) VALUES (%s)", [product])
            sales += 1
        return sales

    def stand_by(self, end: float) -> float:
        """Returns the median seconds of an unrelated query, with its wait for a connection."""
        waits = []
        for _ in ticks(end):
            began = time.monotonic()
            with self.pool.connection() as db:
                db.execute("SELECT 1")
            waits.append(time.monotonic() - began)
        return median(waits)

    def serve(self, way: Way, product: str, work: float) -> Turn:
        self.start.wait(HANG)
        began = time.monotonic()
        end = began + SECONDS
        with ThreadPoolExecutor(BUYERS + 1) as threads:
            buyers = [threads.submit(self.buy, way, product, work, end) for _ in range(BUYERS)]
            bystander = threads.submit(self.stand_by, end)
            busy = mean(POOL - self.pool.get_stats()["pool_available"] for _ in ticks(end))
            sales = sum(buyer.result() for buyer in buyers)
            return Turn(sales, time.monotonic() - began, busy, bystander.result())


def ticks(end: float) -> Iterator[None]:
    """Yields at random moments, so that two samplers don't fall into step."""
    while time.monotonic() < end:
        yield
        time.sleep(random.uniform(0.01, 0.04))


instance: Instance


def start_instance(database: str, start: Barrier) -> None:
    global instance
    instance = Instance(database, start)


def serve(way: Way, product: str, work: float) -> Turn:
    return instance.serve(way, product, work)


def measure(shop: Engine) -> dict[tuple[Way, float], list[Turn]]:
    database = shop.url.set(drivername="postgresql").render_as_string(hide_password=False)
    context = multiprocessing.get_context("spawn")
    turns = defaultdict(list)
    with context.Pool(INSTANCES, start_instance, (database, context.Barrier(INSTANCES))) as service:
        for _, work, way in itertools.product(range(TURNS), (0, WORK), Way):
            product = f"product/{uuid.uuid4()}"
            offer(shop, product, UNITS)
            parts = service.starmap_async(serve, [(way, product, work)] * INSTANCES, 1).get(HANG)
            sales, seconds, connections, bystander = zip(*parts, strict=True)
            turn = Turn(sum(sales), max(seconds), sum(connections), median(bystander))
            assert orders_and_stock(shop, product) == (turn.sales, UNITS - turn.sales), way
            turns[way, work].append(turn)
    return turns


def main() -> None:
    with new_shop("postgresql") as shop:
        turns, database = measure(shop), version(shop)

    def throughput(way: Way, work: float) -> str:
        own, base = turns[way, work], turns[Way.FOR_UPDATE, work]
        ratio = median(one.rate / other.rate for one, other in zip(own, base, strict=True))
        return f"{ratio:.2f} ({median(one.rate for one in own):,.0f}/s)"

    rows = [
        [
            way,
            throughput(way, 0),
            throughput(way, WORK),
            f"{median(one.connections for one in turns[way, WORK]):.1f} of {INSTANCES * POOL}",
            f"{median(one.bystander for one in turns[way, WORK]) * 1e3:.1f} ms",
        ]
        for way in Way
    ]
    work = f"{WORK * 1e3:.0f} ms of work"
    head = [
        "The buyers used",
        "Throughput",
        f"With {work}",
        "Busy connections",
        "An unrelated query",
    ]
    report = (
        f"{table(head, rows)}\n\n"
        f"{INSTANCES * BUYERS} buyers in {INSTANCES} Python processes want one product, on "
        f"{database}. Each ratio compares a turn with the\nfirst row's turn. "
        f"Ratios and rates are separate medians. The last three columns have {work} in each sale."
    )
    print(report)
    publish("cost", report)


if __name__ == "__main__":
    main()
