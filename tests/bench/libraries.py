"""The libraries of `driver.py`, each used as its manual shows, with the same ttl.

Each library imports its packages itself. Otherwise the first lock would include all imports, and
fencelock would use the OpenTelemetry that its peers load.
"""

import itertools
import os
import subprocess
from collections.abc import Callable
from functools import cached_property, partial
from typing import Any
from urllib.parse import urlsplit

TTL = 30
PERMITS = 5
FOR_UPDATE = "SELECT name FROM stock WHERE name = ANY(%s) ORDER BY name FOR UPDATE"
Operation = Callable[[], Any]


def block(lock: Any) -> None:
    with lock:
        pass


async def block_async(lock: Any) -> None:
    async with lock:
        pass


def fails(is_acquired: object) -> None:
    assert not is_acquired, "the lock was free"


class Library:
    """Has the features of a peer with a plain lock. Subclasses add the other features."""

    client: Any

    def __init__(self, url: str, database: str) -> None:
        self.url, self.database = url, database

    def lock(self, name: str) -> Any:
        raise NotImplementedError

    def lock_async(self, name: str) -> Any:
        raise NotImplementedError

    def try_async(self, lock: Any) -> Any:
        return lock.acquire(blocking=False)

    def prepare(self, feature: str, names: list[str]) -> Operation:
        lock = self.lock(names[0])
        if feature == "lock":
            return partial(block, lock)
        self.lock(names[0]).acquire()
        if feature == "inspect":
            return partial(lock.locked)
        return lambda: fails(lock.acquire(blocking=False))

    async def prepare_async(self, feature: str, names: list[str]) -> Operation:
        lock = self.lock_async(names[0])
        if feature == "lock":
            return partial(block_async, lock)
        await self.try_async(self.lock_async(names[0]))

        async def fail() -> None:
            fails(await self.try_async(lock))

        return partial(lock.locked) if feature == "inspect" else fail


class Fencelock(Library):
    def __init__(self, url: str, database: str) -> None:
        import fencelock

        super().__init__(url, database)
        self.client = fencelock.connect(url)

    def lock(self, name: str) -> Any:
        return self.client.lock(name)

    def prepare(self, feature: str, names: list[str]) -> Operation:
        client, name, ticks = self.client, names[0], itertools.count()
        lock, rlock = client.lock(name), client.rlock(name)
        if feature == "fence":
            import psycopg

            db = psycopg.connect(self.database, autocommit=True)

        def reenter() -> None:
            with rlock:
                block(rlock)

        def tick() -> None:
            client.lock(f"{name}-{next(ticks)}", min_hold=TTL).try_acquire().release()

        def list_all() -> None:
            assert len(client.list()) >= len(names), "names are missing"

        operations: dict[str, Operation] = {
            "lock": partial(block, lock),
            "try": lambda: fails(lock.try_acquire()),
            "reentrant": reenter,
            "reader": partial(block, client.lock(name, shared=True)),
            "permit": partial(block, client.lock(name, limit=PERMITS)),
            "all": lambda: block(client.lock_all(names)),
            "tick": tick,
            "fence": lambda: block(client.lock_all(names).transaction(db)),
            "detach": lambda: client.resume(lock.acquire().detach()).release(),
            "inspect": partial(client.inspect, name),
            "list": list_all,
        }
        return operations[feature]

    async def prepare_async(self, feature: str, names: list[str]) -> Operation:
        client, name, ticks = self.client, names[0], itertools.count()
        lock, rlock = client.lock(name), client.rlock(name)
        if feature == "fence":
            import psycopg

            db = await psycopg.AsyncConnection.connect(self.database, autocommit=True)

        async def fail() -> None:
            fails(await lock.try_acquire_async())

        async def reenter() -> None:
            async with rlock:
                await block_async(rlock)

        async def tick() -> None:
            lease = await client.lock(f"{name}-{next(ticks)}", min_hold=TTL).try_acquire_async()
            await lease.release_async()

        async def travel() -> None:
            detached = await (await lock.acquire_async()).detach_async()
            await (await client.resume_async(detached)).release_async()

        async def list_all() -> None:
            assert len(await client.list_async()) >= len(names), "names are missing"

        operations: dict[str, Operation] = {
            "lock": partial(block_async, lock),
            "try": fail,
            "reentrant": reenter,
            "reader": partial(block_async, client.lock(name, shared=True)),
            "permit": partial(block_async, client.lock(name, limit=PERMITS)),
            "all": lambda: block_async(client.lock_all(names)),
            "tick": tick,
            "fence": lambda: block_async(client.lock_all(names).transaction(db)),
            "detach": travel,
            "inspect": partial(client.inspect_async, name),
            "list": list_all,
        }
        return operations[feature]


class Cli(Library):
    """Starts the command once for each operation."""

    def run(self, *words: str, code: int = 0) -> None:
        command = [os.environ["FENCELOCK_BENCH_CLI"], "--url", self.url, *words]
        result = subprocess.run(command, capture_output=True)
        assert result.returncode == code, result

    def prepare(self, feature: str, names: list[str]) -> Operation:
        name, ticks, run = names[0], itertools.count(), partial(self.run, "run")
        operations: dict[str, Operation] = {
            "lock": partial(run, name, "true"),
            "try": partial(run, "-n", name, "true", code=1),
            "reader": partial(run, "-s", name, "true"),
            "permit": partial(run, f"--limit={PERMITS}", name, "true"),
            "tick": lambda: run("-n", f"--min-hold={TTL}", f"{name}-{next(ticks)}", "true"),
            "inspect": partial(self.run, "inspect", name),
            "list": partial(self.run, "ls"),
        }
        return operations[feature]


class RedisPy(Library):
    @cached_property
    def redis(self) -> Any:
        import redis

        return redis.Redis.from_url(self.url)

    @cached_property
    def redis_async(self) -> Any:
        import redis.asyncio

        return redis.asyncio.Redis.from_url(self.url)

    def lock(self, name: str) -> Any:
        return self.redis.lock(name, timeout=TTL)

    def lock_async(self, name: str) -> Any:
        return self.redis_async.lock(name, timeout=TTL)


class Pottery(RedisPy):
    def lock(self, name: str) -> Any:
        from pottery import Redlock

        return Redlock(key=name, masters={self.redis}, auto_release_time=TTL)

    def lock_async(self, name: str) -> Any:
        from pottery import AIORedlock

        return AIORedlock(key=name, masters={self.redis_async}, auto_release_time=TTL)


class PyMongo(Library):
    @cached_property
    def locks(self) -> Any:
        import pymongo

        return pymongo.MongoClient(self.url, w="majority").bench.locks

    @cached_property
    def locks_async(self) -> Any:
        import pymongo

        return pymongo.AsyncMongoClient(self.url, w="majority").bench.locks

    def lock(self, name: str) -> Any:
        from find_and_modify import FindAndModify

        return FindAndModify(self.locks, name, TTL)

    def lock_async(self, name: str) -> Any:
        from find_and_modify import FindAndModify

        return FindAndModify(self.locks_async, name, TTL)

    def try_async(self, lock: Any) -> Any:
        return lock.acquire_async(blocking=False)


class Kazoo(Library):
    def __init__(self, url: str, database: str) -> None:
        from kazoo.client import KazooClient

        self.client = KazooClient(urlsplit(url).netloc, timeout=TTL)
        self.client.start()

    def lock(self, name: str) -> Any:
        lock = self.client.Lock(f"/{name}")
        lock.locked = lock.contenders
        return lock

    def prepare(self, feature: str, names: list[str]) -> Operation:
        if feature == "reader":
            return partial(block, self.client.ReadLock(f"/{names[0]}"))
        if feature == "permit":
            return partial(block, self.client.Semaphore(f"/{names[0]}", max_leases=PERMITS))
        return super().prepare(feature, names)


class ForUpdate(Library):
    def prepare(self, feature: str, names: list[str]) -> Operation:
        import psycopg

        db = psycopg.connect(self.database, autocommit=True)

        def lock_rows() -> None:
            with db.transaction():
                assert len(db.execute(FOR_UPDATE, [names]).fetchall()) == len(names)

        return lock_rows

    async def prepare_async(self, feature: str, names: list[str]) -> Operation:
        import psycopg

        db = await psycopg.AsyncConnection.connect(self.database, autocommit=True)

        async def lock_rows() -> None:
            async with db.transaction():
                rows = await db.execute(FOR_UPDATE, [names])
                assert len(await rows.fetchall()) == len(names)

        return lock_rows


BY_NAME: dict[str, type[Library]] = {
    "fencelock": Fencelock,
    "cli": Cli,
    "redis-py": RedisPy,
    "pottery": Pottery,
    "findAndModify": PyMongo,
    "kazoo": Kazoo,
    "for-update": ForUpdate,
}
