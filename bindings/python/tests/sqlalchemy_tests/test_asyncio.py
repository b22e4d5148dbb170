"""Tests of the asynchronous targets, and of FastAPI."""

import asyncio
import collections
import time
from collections.abc import AsyncIterator, Iterator
from typing import Annotated, Any

import anyio
import httpx
import pytest
from fastapi import Depends, FastAPI, HTTPException, Response
from sqlalchemy import AsyncAdaptedQueuePool, event, select, text
from sqlalchemy.ext.asyncio import AsyncSession, async_scoped_session, async_sessionmaker
from sqlalchemy.orm import Session, selectinload, sessionmaker

from fencelock import Client, InvalidArgument, Lock, LockTimeout, Unfenced
from support import HANG_TIMEOUT

from .shop import READ, SELL, Buyer, Database, Product, Sale, on_postgresql, record_statements

pytestmark = pytest.mark.slow

DRIVERS = [
    *(("postgresql", "asyncpg"), ("postgresql", "psycopg"), ("sqlite", "aiosqlite")),
    *(("mysql", "asyncmy"), ("mariadb", "aiomysql")),
]


@pytest.mark.parametrize(("kind", "driver"), DRIVERS)
def test_each_target_commits_under_the_lock(lock: Lock, db: Database, driver: str) -> None:
    async def main() -> None:
        engine: Any = db.async_engine(driver)
        sessions = async_sessionmaker(engine)
        scoped = async_scoped_session(sessions, asyncio.current_task)
        old_style = sessionmaker(engine, class_=AsyncSession)
        async with sessions() as session, engine.connect() as connection:
            targets: list[Any] = [engine, connection, session, sessions, scoped, old_style]
            for sold, target in enumerate(targets, 1):
                async with lock.transaction(target) as handle:
                    if isinstance(handle, AsyncSession):
                        await handle.commit()
                    await handle.execute(SELL)
                assert (db.stock(), lock.locked()) == (100 - sold, False), target

    asyncio.run(main())


@pytest.mark.parametrize(("kind", "driver"), DRIVERS)
def test_g11_autocommit_and_a_commit_in_sql_are_rejected(
    client: Client, lock: Lock, db: Database, driver: str
) -> None:
    async def main() -> None:
        with pytest.raises(InvalidArgument, match="Turn autocommit off"):
            async with lock.transaction(db.async_engine(driver, isolation_level="AUTOCOMMIT")):
                pytest.fail("the body ran")
        with pytest.raises(Unfenced, match="may have been committed"):
            async with lock.transaction(db.async_engine(driver)) as connection:
                await connection.execute(text("COMMIT"))
                if driver == "asyncmy":  # its status is unreliable, so only a rival shows the end
                    db.overtake(client, lock.name)
                    db.ask("UPDATE product SET stock = stock + 1")
                await connection.execute(SELL)

    asyncio.run(main())
    assert db.stock() == 100


@pytest.mark.parametrize("commits_first", [True, False])
def test_g11_objects_are_loaded_again_before_the_body(
    lock: Lock, db: Database, kind: str, commits_first: bool
) -> None:
    level = "SERIALIZABLE" if kind == "sqlite" else "READ COMMITTED"

    async def main() -> None:
        async with AsyncSession(db.async_engine(isolation_level=level)) as session:
            buyer = await session.get_one(Buyer, 1, options=[selectinload(Buyer.sales)])
            product = await session.get_one(Product, 1)
            if commits_first:
                await session.commit()
            db.ask(SELL)
            db.ask("INSERT INTO sale (buyer_id) VALUES (1)")
            async with lock.transaction(session):
                assert (buyer.id, product.stock) == (1, 99)
                assert commits_first or len(buyer.sales) == 1

    asyncio.run(main())


@on_postgresql
def test_objects_are_loaded_in_batches_and_may_be_gone(lock: Lock, db: Database) -> None:
    db.ask("INSERT INTO sale (id) SELECT generate_series(-100, -1)")

    async def main() -> None:
        engine = db.async_engine()
        async with AsyncSession(engine) as session:
            gone, *sales = await session.scalars(select(Sale))
            db.ask(f"DELETE FROM sale WHERE id = {gone.id}")
            statements = record_statements(engine.sync_engine)
            async with lock.transaction(session):
                assert [sale.buyer_id for sale in sales] == [None] * 99
                assert "buyer_id" not in vars(gone)
            assert sum("FROM sale" in statement for statement in statements) == 2

    asyncio.run(main())


@on_postgresql
def test_nested_blocks_keep_their_leases_through_the_callbacks(
    client: Client, lock: Lock, db: Database
) -> None:
    other = client.lock(f"{lock.name}/other")

    async def main() -> None:
        async with AsyncSession(db.async_engine()) as session:
            locked: list[bool] = []
            event.listen(
                session.sync_session,
                "after_commit",
                lambda _: locked.append(lock.locked() and other.locked()),
            )
            session.add(Sale())
            async with lock.transaction(session), other.transaction(session):
                await session.execute(SELL)
            assert (locked, other.locked()) == ([True], False)

    asyncio.run(main())
    assert (db.stock(), db.sales()) == (99, 1)


@on_postgresql
def test_without_refresh_loaded_objects_cost_no_statement(lock: Lock, db: Database) -> None:
    async def main() -> None:
        engine = db.async_engine()
        statements = record_statements(engine.sync_engine)
        async with AsyncSession(engine, expire_on_commit=False) as session:
            buyer = await session.get_one(Buyer, 1, options=[selectinload(Buyer.sales)])
            await session.commit()
            statements.clear()
            async with lock.transaction(session, refresh=False, timeout=None):
                assert buyer.sales == []
        assert len(statements) == 1

    asyncio.run(main())


@on_postgresql
@pytest.mark.parametrize("way", ["asyncio", "anyio"])
def test_g7_a_cancelled_block_rolls_back_and_releases(lock: Lock, db: Database, way: str) -> None:
    async def main() -> None:
        engine = db.async_engine(poolclass=AsyncAdaptedQueuePool, pool_size=1, max_overflow=0)

        async def body() -> None:
            with anyio.CancelScope() as scope:
                async with lock.transaction(async_sessionmaker(engine)) as session:
                    await session.execute(SELL)
                    scope.cancel() if way == "anyio" else task.cancel()
                    await asyncio.sleep(HANG_TIMEOUT)

        task = asyncio.create_task(body())
        await asyncio.wait([task])
        assert task.cancelled() or task.result() is None
        async with lock.transaction(engine) as connection:
            assert await connection.scalar(READ) == 100
        await engine.dispose()

    asyncio.run(main())


@on_postgresql
def test_the_timeout_covers_the_wait_for_the_pool(lock: Lock, db: Database) -> None:
    async def main() -> None:
        pool: Any = {"pool_size": 1, "max_overflow": 0, "pool_timeout": HANG_TIMEOUT}
        engine = db.async_engine(poolclass=AsyncAdaptedQueuePool, **pool)
        async with engine.connect():
            with pytest.raises(LockTimeout, match="no connection was available"):
                await lock.transaction(async_sessionmaker(engine), timeout=0.1).__aenter__()
        await engine.dispose()

    started = time.monotonic()
    asyncio.run(main())
    assert time.monotonic() - started < HANG_TIMEOUT / 2


async def serve_200_buyers(app: FastAPI) -> dict[int, int]:
    """Returns how often each status code came."""
    app.add_exception_handler(LockTimeout, lambda *_: Response(status_code=503))
    transport = httpx.ASGITransport(app)
    async with httpx.AsyncClient(transport=transport, base_url="http://shop") as web:
        replies = await asyncio.gather(*(web.post("/buy") for _ in range(200)))
    return collections.Counter(reply.status_code for reply in replies)


@pytest.mark.parametrize("kind", ["postgresql", "mysql"])
def test_a_fastapi_shop_serves_200_buyers_with_the_default_pool(lock: Lock, db: Database) -> None:
    engine = db.async_engine(poolclass=AsyncAdaptedQueuePool)
    app = FastAPI()

    async def open_session() -> AsyncIterator[AsyncSession]:
        async with AsyncSession(engine) as session:
            yield session

    async def log_in(session: Annotated[AsyncSession, Depends(open_session)]) -> Buyer:
        return await session.get_one(Buyer, 1)

    @app.post("/buy")
    async def buy(
        session: Annotated[AsyncSession, Depends(open_session)],
        buyer: Annotated[Buyer, Depends(log_in)],
    ) -> int:
        await session.commit()
        async with lock.transaction(session):
            product = await session.get_one(Product, 1)
            if product.stock == 0:
                raise HTTPException(409)
            product.stock -= 1
            session.add(sale := Sale(buyer_id=buyer.id))
            await session.commit()
            await session.refresh(sale)
            return sale.id

    async def main() -> None:
        assert await serve_200_buyers(app) == {200: 100, 409: 100}
        await engine.dispose()

    asyncio.run(main())
    assert (db.stock(), db.sales()) == (0, 100)


@on_postgresql
@pytest.mark.parametrize("place", ["endpoint", "dependency"])
def test_a_blocking_fastapi_shop_serves_200_buyers_with_the_default_pool(
    lock: Lock, db: Database, place: str
) -> None:
    """FastAPI has 40 threads, and a request needs one for each ``def`` in turn. If all threads wait
    for a connection or a lock, its holder can't continue. So the shop admits fewer requests."""
    engine = db.engine()
    admitted = asyncio.Semaphore(32)

    async def admit() -> AsyncIterator[None]:
        async with admitted:
            yield

    app = FastAPI(dependencies=[Depends(admit)])

    def open_session() -> Iterator[Session]:
        with Session(engine) as session:
            yield session

    def log_in(session: Annotated[Session, Depends(open_session)]) -> Buyer:
        buyer = session.get_one(Buyer, 1)
        session.commit()
        return buyer

    def locked(session: Annotated[Session, Depends(open_session)]) -> Iterator[None]:
        with lock.transaction(session):
            yield

    def sell(session: Session, buyer: Buyer) -> None:
        product = session.get_one(Product, 1)
        if product.stock == 0:
            raise HTTPException(409)
        product.stock -= 1
        session.add(Sale(buyer_id=buyer.id))

    # Without this scope, FastAPI sends the reply before the commit.
    around = [Depends(log_in), Depends(locked, scope="function")] if place == "dependency" else []

    @app.post("/buy", dependencies=around)
    def buy(
        session: Annotated[Session, Depends(open_session)], buyer: Annotated[Buyer, Depends(log_in)]
    ) -> None:
        if place == "dependency":
            return sell(session, buyer)
        with lock.transaction(session):
            sell(session, buyer)

    assert asyncio.run(serve_200_buyers(app)) == {200: 100, 409: 100}
    assert (db.stock(), db.sales()) == (0, 100)


@on_postgresql
def test_a_child_task_does_not_wait_forever_for_the_lock_of_its_parent(
    lock: Lock, db: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("fencelock.fence.block.DEADLOCK_TIMEOUT", 0.05)
    engine = db.async_engine()

    @lock.transaction(engine, timeout=None)
    async def child() -> None:
        pass

    async def main() -> None:
        async with lock.transaction(engine):
            with pytest.raises(LockTimeout):
                await asyncio.gather(child())

    asyncio.run(main())
