"""The parts that the targets of ``test_scenarios.py`` share: a shop and its database."""

import re
import uuid
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from typing import Any, ClassVar

import pymongo
from sqlalchemy import URL, create_engine, text

from conftest import server_url
from databases import database
from fencelock import _native
from fencelock.fence.connection import Statement, run_on_cursor
from fencelock.fence.coroutines import maybe_await


class Store:
    """A SQL database with ``product (id, stock)``, ``sale (id)`` and the table of the fence."""

    def __init__(self, kind: str, url: URL) -> None:
        self.kind = kind
        self.url = url
        options = {"prepare_threshold": None} if kind == "pgbouncer" else {}
        self._engine = create_engine(url, isolation_level="AUTOCOMMIT", connect_args=options)
        if kind == "sqlite":
            self.run("PRAGMA journal_mode = WAL")  # an open read must not block other buyers
        self.run(_native.fence_table(self._engine.dialect.name))
        self.run("CREATE TABLE product (id integer PRIMARY KEY, stock integer NOT NULL)")
        self.run("CREATE TABLE sale (id varchar(32) PRIMARY KEY)")
        self.run("INSERT INTO product (id, stock) VALUES (1, 1)")

    def run(self, sql: str) -> Any:
        """Runs a statement outside the test's transactions, and returns its first value."""
        with self._engine.connect() as connection:
            result = connection.execute(text(sql))
            return result.scalar() if result.returns_rows else None

    def reset(self) -> None:
        """Puts one unit in stock, and deletes all sales."""
        self.run("UPDATE product SET stock = 1")
        self.run("DELETE FROM sale")

    @contextmanager
    def without_check(self) -> Iterator[None]:
        """Replaces the fence's table with one that lacks the CHECK, as Prisma creates it."""
        complete = _native.fence_table(self._engine.dialect.name)
        generated = re.sub(r",\s+CONSTRAINT .*", "", complete)
        assert "CHECK" not in generated
        self.run("DROP TABLE fencelock_fence")
        self.run(generated)
        try:
            yield
        finally:
            self.run("DROP TABLE fencelock_fence")
            self.run(complete)

    def sales(self) -> int:
        return int(self.run("SELECT count(*) FROM sale"))


class MongoStore(Store):
    """The same in MongoDB. ``url.database`` is the name of the database."""

    def __init__(self) -> None:
        self.kind = "mongodb"
        self.url = URL.create("mongodb", database=f"t_{uuid.uuid4().hex}")
        self.client: pymongo.MongoClient[Any] = pymongo.MongoClient(mongodb_url())
        self.database = self.client[str(self.url.database)]
        self.database.create_collection("sale")
        self.database.create_collection("fencelock_fence")

    def reset(self) -> None:
        self.database.product.replace_one({"_id": 1}, {"stock": 1}, upsert=True)
        self.database.sale.delete_many({})

    def sales(self) -> int:
        return self.database.sale.count_documents({})


def mongodb_url() -> str:
    """Returns the URL of the replica set without fencelock's own options."""
    parts = server_url("mongodb").split("&")
    return "&".join(part for part in parts if not part.startswith("fl."))


@contextmanager
def open_store(kind: str, folder: Path) -> Iterator[Store]:
    """Creates a store, and drops it afterwards."""
    if kind == "mongodb":
        mongo = MongoStore()
        with mongo.client:
            yield mongo
            mongo.client.drop_database(mongo.database)
        return
    with database(kind, folder) as url:
        store = Store(kind, url)
        yield store
        store._engine.dispose()


class Shop:
    """One buyer's use of a target. Each buyer has its own instance, in its own thread.

    A subclass implements ``connect``. The other methods fit DB-API. They are all
    coroutines, but only run in an event loop if ``is_async`` is set. ``handle`` is the value of the
    block.
    """

    is_async: ClassVar[bool] = False
    writes_after_commit: ClassVar[bool] = False
    """True if the driver is in autocommit after a commit, so that the block can't undo a write."""
    target: Any

    def __init__(self, store: Store) -> None:
        self.kind = store.kind
        self.url = store.url

    async def connect(self) -> Any:
        """Returns the target."""
        raise NotImplementedError

    async def close(self) -> None:
        await maybe_await(self.target.close())

    def block(self, lock: Any, **options: Any) -> Any:
        """Returns the block, for ``with`` or ``async with``."""
        return lock.transaction(self.target, **options)

    async def execute(self, handle: Any, sql: str) -> Any:
        """Runs a statement, and returns its first value."""
        row = await run_on_cursor(await maybe_await(handle.cursor()), Statement(sql), "")
        return row and row[0]

    async def read(self, handle: Any) -> int:
        return int(await self.execute(handle, "SELECT stock FROM product"))

    async def sell(self, handle: Any, stock: int) -> None:
        """Records a sale, and writes the stock that remains of ``stock``."""
        await self.execute(handle, f"UPDATE product SET stock = {stock - 1}")
        await self.execute(handle, f"INSERT INTO sale (id) VALUES ('{uuid.uuid4().hex}')")

    async def fail(self, handle: Any) -> None:
        """Runs a statement that the database rejects."""
        await self.execute(handle, "INSERT INTO product (id, stock) VALUES (1, 1)")

    async def commit(self, handle: Any) -> None:
        await maybe_await(handle.commit())

    @asynccontextmanager
    async def open_transaction(self) -> AsyncIterator[None]:
        """Opens a transaction on the target that has read the stock, and commits it at the end."""
        if self.kind == "sqlite" and not self.target.in_transaction:
            await self.execute(self.target, "BEGIN")
        await self.read(self.target)
        yield
        await self.commit(self.target)

    @asynccontextmanager
    async def opened(self) -> AsyncIterator[Shop]:
        self.target = await self.connect()
        try:
            yield self
        finally:
            await self.close()

    @asynccontextmanager
    async def transaction(self, lock: Any, **options: Any) -> AsyncIterator[Any]:
        """Enters ``block`` in the form that the target needs."""
        block = self.block(lock, **options)
        if self.is_async:
            async with block as handle:
                yield handle
        else:
            with block as handle:
                yield handle

    async def buy(self, lock: Any, **options: Any) -> None:
        """Buys the unit if it is still in stock."""
        async with self.transaction(lock, **options) as handle:
            if (stock := await self.read(handle)) > 0:
                await self.sell(handle, stock)
