"""A worker of `tables.py`, whose callers buy one product. `callers.py` describes the requests.

usage: sale.py REDIS_URL POSTGRESQL_URL

The buyers share a connection pool with a bystander that needs no lock.
"""

import random
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from pathlib import Path
from statistics import mean, median
from time import monotonic as now
from typing import Any

from callers import ARRIVAL, any_lock, client, in_threads, serve
from psycopg_pool import ConnectionPool
from sqlalchemy import create_engine

sys.path.append(str(Path(__file__).resolve().parents[2] / "examples/python"))
from group_commit import GroupCommit

POOL = 4
HANG = 60
# A function that runs a statement in a transaction, and the stock that the transaction has read.
Shelf = tuple[Callable[..., Any], int]

pool = ConnectionPool(sys.argv[2], min_size=POOL, open=True)
engine = create_engine(sys.argv[2].replace(":", "+psycopg:", 1), pool_size=POOL, max_overflow=0)
mutex = threading.Lock()


@contextmanager
def begin(way: str, product: str) -> Iterator[Shelf]:
    """Locks the product, begins a transaction, and reads the stock."""
    with ExitStack() as stack:
        if "mutex" in way:
            stack.enter_context(mutex)
        if "redis-py" in way:
            stack.enter_context(any_lock(way, product))
        transaction: AbstractContextManager[Any]
        if "fence" in way:
            lock = client.lock(product, timeout=HANG, fair="fair" in way)
            transaction = lock.transaction(engine) if "alchemy" in way else lock.transaction(pool)
        else:
            transaction = engine.begin() if "alchemy" in way else pool.connection()
        db: Any = stack.enter_context(transaction)
        execute = db.exec_driver_sql if "alchemy" in way else db.execute
        if "advisory" in way:
            execute("SELECT pg_advisory_xact_lock(hashtext(%s))", (product,))
        clause = "FOR UPDATE" if "row" in way else ""
        [(stock,)] = execute(f"SELECT stock FROM product WHERE name = %s {clause}", (product,))
        yield execute, stock


def sell(product: str, work: float, shelf: Shelf, orders: list[None]) -> list[tuple[float, float]]:
    """Returns the start and the end of the work on each order."""
    execute, stock = shelf
    spans = []
    for _ in orders:
        entered = now()
        if work:
            time.sleep(work)
        spans.append((entered, now()))
    execute("UPDATE product SET stock = %s WHERE name = %s", (stock - len(orders), product))
    execute("INSERT INTO orders SELECT %s FROM generate_series(1, %s::int)", (product, len(orders)))
    return spans


def sample(end: float, measure: Callable[[], float]) -> list[float]:
    """Measures at random moments, so that two samplers don't fall into step."""
    time.sleep(ARRIVAL)
    values = [measure()]
    while now() < end:
        values.append(measure())
        time.sleep(random.uniform(0.02, 0.08))
    return values


def stand_by() -> float:
    """Returns the seconds that a bystander waits for a connection."""
    began = now()
    with pool.connection():
        return now() - began


def run(way: str, product: str, buyers: int, work: float, end: float) -> object:
    group = GroupCommit(partial(begin, way, product), partial(sell, product, work))

    def buy() -> tuple[float, float]:
        if "group" in way:
            return group.submit(None).result()
        with begin(way, product) as shelf:
            return sell(product, work, shelf, [None])[0]

    with ThreadPoolExecutor() as threads:
        waits = threads.submit(sample, end, stand_by)
        busy = threads.submit(sample, end, lambda: POOL - pool.get_stats()["pool_available"])
        calls = in_threads(buyers, end, buy)
    return {"calls": calls, "busy": mean(busy.result()), "bystander": median(waits.result())}


with pool:
    pool.wait()
    serve(run)
