"""The targets of ``test_scenarios.py`` that need no framework: drivers, pools and an adapter."""

import sqlite3
import uuid
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from typing import Any

import aiomysql
import aiosqlite
import asyncmy
import asyncpg
import mysql.connector
import mysql.connector.pooling
import peewee
import pg8000.dbapi
import psycopg
import psycopg2
import psycopg2.pool
import psycopg_pool
import pymongo
import pymysql

import fencelock
from fencelock.fence.coroutines import maybe_await
from scenario_targets import Shop, mongodb_url


class DriverShop(Shop):
    @property
    def address(self) -> dict[str, Any]:
        url = self.url
        return {"host": url.host, "port": url.port, "user": url.username, "database": url.database}

    @property
    def dsn(self) -> str:
        return self.url.set(drivername="postgresql").render_as_string()

    @property
    def psycopg_options(self) -> dict[str, Any]:
        return {"prepare_threshold": None} if self.kind == "pgbouncer" else {}

    async def close(self) -> None:
        with suppress(Exception):  # some drivers can't close an evicted connection
            await super().close()


class Psycopg(DriverShop):
    async def connect(self) -> Any:
        return psycopg.connect(self.dsn, **self.psycopg_options)


class PsycopgAsync(DriverShop):
    is_async = True

    async def connect(self) -> Any:
        return await psycopg.AsyncConnection.connect(self.dsn, **self.psycopg_options)


class PsycopgPool(DriverShop):
    async def connect(self) -> Any:
        return psycopg_pool.ConnectionPool(self.dsn, min_size=1, open=True)


class PsycopgPoolAsync(DriverShop):
    is_async = True

    async def connect(self) -> Any:
        pool = psycopg_pool.AsyncConnectionPool(self.dsn, min_size=1, open=False)
        await pool.open()
        return pool


class Psycopg2(DriverShop):
    async def connect(self) -> Any:
        return psycopg2.connect(self.dsn)


class Psycopg2Pool(DriverShop):
    async def connect(self) -> Any:
        return psycopg2.pool.ThreadedConnectionPool(1, 1, self.dsn)

    async def close(self) -> None:
        self.target.closeall()


class Pg8000(DriverShop):
    async def connect(self) -> Any:
        connection = pg8000.dbapi.connect(**self.address)
        self.file = connection._sock
        return connection

    async def close(self) -> None:
        await super().close()
        # pg8000 leaves this file open after an eviction, so a later test would get its warning.
        with suppress(OSError):
            self.file.close()


class Asyncpg(DriverShop):
    is_async = True
    writes_after_commit = True

    async def connect(self) -> Any:
        return await asyncpg.connect(self.dsn)

    async def execute(self, handle: Any, sql: str) -> Any:
        return await handle.fetchval(sql)

    async def commit(self, handle: Any) -> None:
        await handle.execute("COMMIT")

    @asynccontextmanager
    async def open_transaction(self) -> AsyncIterator[None]:
        async with self.target.transaction():
            await self.read(self.target)
            yield


class AsyncpgPool(Asyncpg):
    async def connect(self) -> Any:
        return await asyncpg.create_pool(self.dsn, min_size=1)


class Pymysql(DriverShop):
    async def connect(self) -> Any:
        return pymysql.connect(**self.address)


class Mysqlclient(DriverShop):
    async def connect(self) -> Any:
        import MySQLdb  # only the slow tier has it

        return MySQLdb.connect(**self.address)


class MysqlConnector(DriverShop):
    async def connect(self) -> Any:
        return mysql.connector.connect(**self.address)


class MysqlConnectorPool(DriverShop):
    async def connect(self) -> Any:
        return mysql.connector.pooling.MySQLConnectionPool(pool_size=1, **self.address)

    async def close(self) -> None:
        self.target._remove_connections()


class Aiomysql(DriverShop):
    is_async = True

    async def connect(self) -> Any:
        address = self.address
        return await aiomysql.connect(db=address.pop("database"), **address)


class AsyncmyPool(DriverShop):
    is_async = True

    async def connect(self) -> Any:
        return await asyncmy.create_pool(**self.address)

    async def close(self) -> None:
        self.target.close()
        await self.target.wait_closed()


class Sqlite(DriverShop):
    async def connect(self) -> Any:
        return sqlite3.connect(str(self.url.database))


class Aiosqlite(DriverShop):
    is_async = True

    async def connect(self) -> Any:
        return await aiosqlite.connect(str(self.url.database))


@dataclass
class PeeweeAdapter:
    database: Any
    dialect: str

    def transaction(self) -> Any:
        if self.database.in_transaction():
            raise fencelock.InvalidArgument("take the lock outside of atomic()")
        return self.database.atomic()

    def execute(self, transaction: Any, sql: str, values: Sequence[str]) -> Any:
        cursor = self.database.execute_sql(sql.replace("?", self.database.param), values)
        return cursor.fetchone() if cursor.description else None


class Peewee(DriverShop):
    async def connect(self) -> Any:
        address = self.address
        database = address.pop("database")
        if self.kind == "sqlite":
            return PeeweeAdapter(peewee.SqliteDatabase(database), "sqlite")
        if self.kind == "postgresql":
            return PeeweeAdapter(peewee.PostgresqlDatabase(database, **address), "postgresql")
        return PeeweeAdapter(peewee.MySQLDatabase(database, **address), "mysql")

    async def close(self) -> None:
        self.target.database.close()

    async def execute(self, handle: Any, sql: str) -> Any:
        row = self.target.execute(handle, sql, ())
        return row and row[0]

    @asynccontextmanager
    async def open_transaction(self) -> AsyncIterator[None]:
        with self.target.database.atomic() as transaction:
            await self.read(transaction)
            yield


class Pymongo(Shop):
    """Its operations have no ``session=``, unless pymongo is too old to bind a session."""

    writes_after_commit = True

    async def connect(self) -> Any:
        client: Any = pymongo.AsyncMongoClient if self.is_async else pymongo.MongoClient
        return client(mongodb_url())[self.url.database]

    async def close(self) -> None:
        await maybe_await(self.target.client.close())

    async def call(self, handle: Any, operation: Any, *args: Any) -> Any:
        options = {} if pymongo.version_tuple >= (4, 17) else {"session": handle}
        return await maybe_await(operation(*args, **options))

    async def read(self, handle: Any) -> int:
        return int((await self.call(handle, self.target.product.find_one))["stock"])

    async def sell(self, handle: Any, stock: int) -> None:
        await self.call(handle, self.target.product.update_many, {}, {"$set": {"stock": stock - 1}})
        await self.call(handle, self.target.sale.insert_one, {"_id": uuid.uuid4().hex})

    async def fail(self, handle: Any) -> None:
        await self.call(handle, self.target.product.insert_one, {"_id": 1})

    async def commit(self, handle: Any) -> None:
        await maybe_await(handle.commit_transaction())


class PymongoAsync(Pymongo):
    is_async = True
