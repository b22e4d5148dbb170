"""Tests in the API of SQLAlchemy 1.4, which ``make test-versions`` runs on each series."""

import asyncio
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import Column, Integer, MetaData, create_engine, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session, declarative_base, scoped_session, sessionmaker
from sqlalchemy.pool import NullPool

import fencelock
from databases import database
from fencelock import Client, InvalidArgument, LockTimeout, Unfenced
from fencelock.sqlalchemy import fence_table

pytestmark = pytest.mark.slow

SELL = text("UPDATE product SET stock = stock - 1")
ASYNC_DRIVERS = {"postgresql": "asyncpg", "mysql": "aiomysql", "sqlite": "aiosqlite"}
Base: Any = declarative_base()


class Product(Base):  # type: ignore[misc]
    __tablename__ = "product"
    id: Any = Column(Integer, primary_key=True)
    stock: Any = Column(Integer)


@pytest.fixture
def client() -> Iterator[Client]:
    with fencelock.connect("memory:") as client:
        yield client


@pytest.fixture(params=["sqlite", "postgresql", "mariadb"])
def engine(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Any]:
    with database(request.param, tmp_path) as url:
        engine = create_engine(url, poolclass=NullPool)
        with engine.begin() as connection:
            fence_table(MetaData(), request.param).create(connection)
            Base.metadata.create_all(connection)
            connection.execute(text("INSERT INTO product VALUES (1, 100)"))
        yield engine


def stock(engine: Any) -> int:
    with engine.connect() as connection:
        return int(connection.scalar(text("SELECT stock FROM product")))


def assert_fenced(client: Client, engine: Any) -> None:
    client.force_release("a")
    rival = client.lock("a", timeout=0).transaction(engine)
    with ThreadPoolExecutor(1) as thread, pytest.raises(LockTimeout, match="still open"):
        thread.submit(rival.__enter__).result()


def test_each_target_commits_rolls_back_and_nests(client: Client, engine: Any) -> None:
    sessions = sessionmaker(engine)
    with engine.connect() as connection:
        targets: list[Any] = [engine, connection, sessions, sessions(), scoped_session(sessions)]
        for sold, target in enumerate([*targets, Session(connection)], 1):
            block = client.lock("a").transaction(target)
            with pytest.raises(KeyError), block as handle:
                handle.execute(SELL)
                raise KeyError
            with block as handle, block:
                handle.execute(SELL)
            assert stock(engine) == 100 - sold, target


def test_g11_a_session_stays_fenced_until_its_last_commit(client: Client, engine: Any) -> None:
    with Session(engine) as session:
        with client.lock("a").transaction(session, commit=False):
            session.execute(SELL)
            session.commit()
            session.execute(SELL)
        assert_fenced(client, engine)
        assert stock(engine) == 99
        with client.lock("a").transaction(session):
            session.query(Product).one().stock -= 1
            session.begin_nested()
    assert stock(engine) == 97


def test_g11_autocommit_and_an_ended_transaction_are_refused(client: Client, engine: Any) -> None:
    lock = client.lock("a")
    with pytest.raises(InvalidArgument, match="autocommit"):
        lock.transaction(engine.execution_options(isolation_level="AUTOCOMMIT")).__enter__()
    with pytest.raises(Unfenced), lock.transaction(engine) as connection:
        connection.get_transaction().commit()
        connection.execute(SELL)
    assert stock(engine) == 100


def test_g11_a_close_that_drops_a_later_delete_is_no_success(client: Client, engine: Any) -> None:
    async def main() -> None:
        url = engine.url.set(drivername=f"{engine.name}+{ASYNC_DRIVERS[engine.name]}")
        session = AsyncSession(create_async_engine(url, poolclass=NullPool))
        async with client.lock("a").transaction(session), session:
            await session.commit()
            await session.delete(await session.get(Product, 1))

    with pytest.raises(Unfenced):
        asyncio.run(main())


def test_g11_asynchronous_targets_are_fenced_and_refreshed(client: Client, engine: Any) -> None:
    async def main() -> None:
        url = engine.url.set(drivername=f"{engine.name}+{ASYNC_DRIVERS[engine.name]}")
        async_engine = create_async_engine(url, poolclass=NullPool)
        async with AsyncSession(async_engine, expire_on_commit=False) as session:
            product: Any = await session.get(Product, 1)
            await session.commit()
            async with client.lock("a").transaction(async_engine) as connection:
                await connection.execute(SELL)
            async with client.lock("a").transaction(session):
                product.stock -= 1
                await session.commit()
                await session.execute(SELL)
                assert_fenced(client, engine)

    asyncio.run(main())
    assert stock(engine) == 97


def test_g11_an_engine_with_options_is_fenced_and_verified(client: Client, engine: Any) -> None:
    block = client.lock("a").transaction(engine.execution_options(isolation_level="SERIALIZABLE"))
    with block as connection:
        connection.execute(SELL)
        assert_fenced(client, engine)
    with pytest.raises(Unfenced), block as connection:
        connection.connection.rollback()
        connection.execute(SELL)
    assert stock(engine) == 99
