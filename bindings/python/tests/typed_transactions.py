"""The types that a transaction block gets. mypy checks this file, and nothing runs it."""

import sqlite3
from contextlib import AbstractContextManager
from typing import Any, assert_type

import aiosqlite
import psycopg
import psycopg2.extensions
from psycopg_pool import AsyncConnectionPool, ConnectionPool
from pymongo.asynchronous.client_session import AsyncClientSession
from pymongo.asynchronous.database import AsyncDatabase
from pymongo.client_session import ClientSession
from pymongo.database import Database
from sqlalchemy import Connection, Engine
from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine, AsyncSession, async_sessionmaker
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from fencelock import Lease, Lock, Transaction, current_lease

Row = tuple[Any, ...]


def given[Target](kind: type[Target]) -> Target:
    raise NotImplementedError


class OwnAdapter:
    dialect = "sqlite"

    def transaction(self) -> AbstractContextManager[bytes]:
        raise NotImplementedError

    def execute(self, handle: bytes, sql: str, values: object) -> None: ...


def targets(lock: Lock) -> None:
    block = lock.transaction
    assert_type(block(given(Engine)), Transaction[Connection])
    assert_type(block(given(Connection)), Transaction[Connection])
    assert_type(block(given(Session)), Transaction[Session])
    assert_type(block(given(sessionmaker[Session])), Transaction[Session])
    assert_type(block(given(scoped_session[Session])), Transaction[Session])
    assert_type(block(given(AsyncEngine)), Transaction[AsyncConnection])
    assert_type(block(given(AsyncConnection)), Transaction[AsyncConnection])
    assert_type(block(given(AsyncSession)), Transaction[AsyncSession])
    assert_type(block(given(async_sessionmaker[AsyncSession])), Transaction[AsyncSession])
    assert_type(block(given(sqlite3.Connection)), Transaction[sqlite3.Connection])
    assert_type(block(given(aiosqlite.Connection)), Transaction[aiosqlite.Connection])
    assert_type(block(psycopg2.connect()), Transaction[psycopg2.extensions.connection])
    assert_type(block(psycopg.connect()), Transaction[psycopg.Connection[Row]])
    assert_type(block(ConnectionPool()), Transaction[psycopg.Connection[Row]])
    assert_type(block(AsyncConnectionPool()), Transaction[psycopg.AsyncConnection[Row]])
    assert_type(block(given(Database[dict[str, int]])), Transaction[ClientSession])
    assert_type(block(given(AsyncDatabase[dict[str, int]])), Transaction[AsyncClientSession])
    assert_type(block(OwnAdapter()), Transaction[bytes])


async def forms(lease: Lease, lock: Lock, engine: Engine, pool: AsyncEngine) -> None:
    with lease.transaction(engine, timeout=1, evict_stale=True) as connection:
        assert_type(connection, Connection)
        assert_type(current_lease(), Lease)
    async with lock.transaction(pool) as borrowed:
        assert_type(borrowed, AsyncConnection)

    @lock.transaction(engine)
    def buy(number: int) -> str:
        return str(number)

    assert_type(buy(1), str)
