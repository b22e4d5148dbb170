"""One instance of a service that sells a product. `src/sections/sale.rs` sends the commands.

usage: sale.py REDIS_URL POSTGRESQL_URL

The buyers share a connection pool with a bystander that needs no lock.
"""

import json
import random
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from statistics import mean, median

import fencelock
import redis
from fencelock import _native
from psycopg import Connection
from psycopg_pool import ConnectionPool

BUYERS = 12
POOL = 4
SECONDS = 1.2
UNITS = 10_000_000
HANG = 60

client, redis_py = fencelock.connect(sys.argv[1]), redis.Redis.from_url(sys.argv[1])
pool = ConnectionPool(sys.argv[2], min_size=POOL, open=True)
mutex = threading.Lock()


def create() -> str:
    """Creates the tables, and returns the server's version."""
    with pool.connection() as db:
        db.execute(_native.fence_table("postgresql"))
        db.execute("CREATE TABLE product (name text PRIMARY KEY, stock int)")
        db.execute("CREATE TABLE orders (product text)")
        return "{}.{}".format(*divmod(db.info.server_version, 10_000))


def offer(product: str) -> None:
    with pool.connection() as db:
        db.execute("INSERT INTO product VALUES (%s, %s)", [product, UNITS])


def audit(product: str) -> tuple[int, int]:
    """Returns the orders, and the units that have left the stock."""
    select = "SELECT (SELECT count(*) FROM orders WHERE product = name), stock FROM product"
    with pool.connection() as db:
        [(orders, stock)] = db.execute(f"{select} WHERE name = %s", [product]).fetchall()
    return orders, UNITS - stock


@contextmanager
def begin(way: str, product: str) -> Iterator[Connection]:
    with ExitStack() as stack:
        if way == "fence":
            yield stack.enter_context(client.lock(product, timeout=HANG).transaction(pool))
            return
        if way == "plain":
            stack.enter_context(client.lock(product, timeout=HANG))
        if way == "redis-py":
            stack.enter_context(redis_py.lock(product, timeout=HANG))
        if way == "mutex":
            stack.enter_context(mutex)
        db = stack.enter_context(pool.connection())
        if way == "advisory":
            db.execute("SELECT pg_advisory_xact_lock(hashtext(%s))", [product])
        yield db


def buy(way: str, product: str, work: float, end: float) -> list[tuple[float, float]]:
    """Returns the start and the end of each sale."""
    clause = "FOR UPDATE" if way in ("for update", "mutex") else ""
    select = f"SELECT stock FROM product WHERE name = %s {clause}"
    sales = []
    while (began := time.monotonic()) < end:
        with begin(way, product) as db:
            [(stock,)] = db.execute(select, [product]).fetchall()
            if work:
                time.sleep(work)
            db.execute("UPDATE product SET stock = %s WHERE name = %s", [stock - 1, product])
            db.execute("INSERT INTO orders (product) VALUES (%s)", [product])
        sales.append((began, time.monotonic()))
    return sales


def stand_by(end: float) -> float:
    """Returns the median seconds of an unrelated query, with its wait for a connection."""
    waits = []
    for _ in ticks(end):
        began = time.monotonic()
        with pool.connection() as db:
            db.execute("SELECT 1")
        waits.append(time.monotonic() - began)
    return median(waits)


def ticks(end: float) -> Iterator[None]:
    """Yields at random moments, so that two samplers don't fall into step."""
    while time.monotonic() < end:
        yield
        time.sleep(random.uniform(0.01, 0.04))


def sell(way: str, product: str, work_ms: int) -> list[float]:
    """Returns all sales, the rate, the longest sale, the busy connections and ``stand_by``.

    The rate ignores sales after the end of the turn, when a lock that polls often stays free.
    """
    end = time.monotonic() + SECONDS
    with ThreadPoolExecutor(BUYERS + 1) as threads:
        buyers = [threads.submit(buy, way, product, work_ms / 1e3, end) for _ in range(BUYERS)]
        bystander = threads.submit(stand_by, end)
        busy = mean(POOL - pool.get_stats()["pool_available"] for _ in ticks(end))
        sales = [sale for buyer in buyers for sale in buyer.result()]
    rate = sum(ended < end for _, ended in sales) / SECONDS
    longest = max(ended - began for began, ended in sales)
    return [len(sales), rate, longest, busy, bystander.result()]


with pool:
    pool.wait()
    print("null", flush=True)
    commands: dict[str, Callable[..., object]]
    commands = {"create": create, "offer": offer, "sell": sell, "audit": audit}
    for line in sys.stdin:
        name, *arguments = json.loads(line)
        print(json.dumps(commands[name](*arguments)), flush=True)
