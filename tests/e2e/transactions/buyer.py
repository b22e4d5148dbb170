"""A buyer in Python. shop.py describes its input and output."""

import os
import random
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial

import fencelock
import redis
import sqlalchemy
from shop import ROOT, read, sell
from sqlalchemy import Connection, Engine, event, text
from sqlalchemy.exc import OperationalError

sys.path.append(str(ROOT / "examples/python"))
from group_commit import GroupCommit

THREADS = 3
WORK = 0.01
LEVELS = ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"]
locks, database = sys.argv[1:3]
attempts = int(sys.argv[3])


def wait_at(point: str) -> None:
    print(point, flush=True)
    sys.stdin.readline()


def at(point: str) -> None:
    """Waits at a point of the purchase, unless the buyer is in a crowd."""
    if not attempts:
        wait_at(point)


def in_one(connection: Connection, product: str, clause: str = "") -> int:
    stock = read(connection, product, clause)
    at("read")
    sell(connection, product, stock)
    return stock


@contextmanager
def advisory_lock(engine: Engine, product: str) -> Iterator[Connection]:
    """Begins a transaction under the database's own named lock."""
    name = {"name": product}
    if engine.dialect.name == "postgresql":
        with engine.begin() as connection:
            connection.execute(text("SELECT pg_advisory_xact_lock(hashtext(:name))"), name)
            yield connection
        return
    with engine.connect() as connection:
        try:
            with connection.begin():
                assert connection.scalar(text("SELECT GET_LOCK(:name, 60)"), name) == 1
                yield connection
        finally:
            connection.execute(text("SELECT RELEASE_LOCK(:name)"), name)


def buy(engine: Engine, product: str, way: str, ttl: float) -> int:
    """Buys a unit if there is one. Returns the stock that the buyer has read."""
    way, any_level, _ = way.partition(" at any level")
    if any_level:
        engine = engine.execution_options(isolation_level=random.choice(LEVELS))
    lock = client.lock(product, ttl=ttl, timeout=60)
    match way:
        case "transaction":
            with lock.transaction(engine) as connection:
                stock = in_one(connection, product)
        case "two transactions":
            with lock as lease:
                with lease.transaction(engine) as connection:
                    stock = read(connection, product)
                at("read")
                with lease.transaction(engine) as connection:
                    sell(connection, product, stock)
        case "evicting":
            with lock.transaction(engine, evict_stale=True) as connection:
                stock = in_one(connection, product)
        case "evicting in a second transaction":
            with lock as lease:
                with lease.transaction(engine, evict_stale=True):
                    pass
                with lease.transaction(engine, evict_stale=True) as connection:
                    stock = in_one(connection, product)
        case "for update":
            with engine.begin() as connection:
                stock = in_one(connection, product, "FOR UPDATE")
        case "advisory lock":
            with advisory_lock(engine, product) as connection:
                stock = in_one(connection, product)
        case "fence apart":
            with lock as lease:
                with lease.transaction(engine):
                    pass
                with engine.begin() as connection:
                    stock = in_one(connection, product)
        case "plain lock":
            with lock, engine.begin() as connection:
                stock = in_one(connection, product)
        case "plain lock inside":
            with engine.begin() as connection, lock:
                stock = in_one(connection, product)
        case "redis-py":
            with server.lock(product, timeout=ttl, sleep=0.002), engine.begin() as connection:
                stock = in_one(connection, product)
        case "redis-py inside":
            with engine.begin() as connection, server.lock(product, timeout=ttl, sleep=0.002):
                stock = in_one(connection, product)
        case _:
            raise SystemExit(f"no such way: {way}")
    return stock


def shared_purchase(product: str, way: str, ttl: float) -> Callable[[], int]:
    """Returns a function like ``buy`` for all threads of this process."""
    lock = client.lock(product, ttl=ttl, timeout=60, fair="fair" in way)

    @contextmanager
    def unfenced() -> Iterator[Connection]:
        with lock, engine.begin() as connection:
            yield connection

    def sell_many(connection: Connection, orders: list[None]) -> list[int]:
        first = read(connection, product)
        stocks = [max(0, first - sold) for sold in range(len(orders))]
        for stock in filter(None, stocks):
            time.sleep(WORK)
            sell(connection, product, stock)
        return stocks

    def sell_one() -> int:
        with transaction() as connection:
            return sell_many(connection, [None])[0]

    transaction = unfenced if "plain" in way else lambda: lock.transaction(engine)
    group = GroupCommit(transaction, sell_many)
    return (lambda: group.submit(None).result()) if "group commit" in way else sell_one


def keep_buying(way: str, purchase: Callable[[], int]) -> None:
    for _ in range(attempts or 1):
        try:
            if purchase() == 0:
                break
        except Exception as error:
            if attempts:
                print(f"{way}: {error!r}", file=sys.stderr)
                # A single write keeps the lines of threads apart.
                os.write(sys.stdout.fileno(), f"error {type(error).__name__}\n".encode())
            elif isinstance(error, fencelock.LockLost):
                at("lost")
            elif way.startswith("evicting") and isinstance(error, OperationalError):
                at("disconnected")
            else:
                raise


server = redis.Redis.from_url(locks.partition("?")[0])
# PgBouncer can't keep prepared statements before its version 1.21.
settings = {"prepare_threshold": None} if database.startswith("postgresql") else {}
engine = sqlalchemy.create_engine(database, connect_args=settings)
with engine.connect():
    pass  # the first connection also asks for the version
event.listen(engine, "checkout", lambda *_: at("locked"))
with fencelock.connect(locks) as client:
    while line := sys.stdin.readline():
        product, way, ttl = line.split(",")
        wait_at("ready")
        if way.endswith(" in threads"):
            purchases = [shared_purchase(product, way, float(ttl))] * THREADS
            with ThreadPoolExecutor(THREADS) as threads:
                list(threads.map(partial(keep_buying, way), purchases))
        else:
            keep_buying(way, partial(buy, engine, product, way, float(ttl)))
        print("done", flush=True)
