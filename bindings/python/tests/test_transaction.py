"""Tests of transactions that begin by writing the fence of their lock, and exclude others until the
commit."""

import asyncio
import sqlite3
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, closing
from pathlib import Path
from threading import Timer
from typing import Any

import asyncpg
import mysql.connector
import psycopg
import psycopg_pool
import pymysql
import pytest
import sqlalchemy
from sqlalchemy import URL, Engine, create_engine, text
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine
from sqlalchemy.orm import (
    DeclarativeBase,
    Mapped,
    Session,
    mapped_column,
    scoped_session,
    sessionmaker,
)

import fencelock
from databases import database
from fencelock import Client, InvalidArgument, LockLost, LockTimeout, _native
from support import HANG_TIMEOUT


class Base(DeclarativeBase):
    pass


class Product(Base):
    __tablename__ = "product"
    id: Mapped[int] = mapped_column(primary_key=True)
    stock: Mapped[int]


@pytest.fixture(scope="module")
def client() -> Iterator[Client]:
    with fencelock.connect("memory:") as client:
        yield client


def filled(url: URL) -> Engine:
    """Creates a shop with one product, and the table of the fences."""
    engine = create_engine(url)
    Base.metadata.create_all(engine)
    with engine.begin() as connection:
        connection.execute(text(_native.fence_table(engine.dialect.name)))
        connection.execute(text("INSERT INTO product (id, stock) VALUES (1, 100)"))
    return engine


@pytest.fixture(params=["sqlite", "postgresql", "mariadb"])
def engine(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Engine]:
    with database(request.param, tmp_path) as url:
        engine = filled(url)
        yield engine
        assert engine.pool.checkedout() == 0  # type: ignore[attr-defined]
        engine.dispose()


@pytest.fixture
def postgresql(tmp_path: Path) -> Iterator[URL]:
    with database("postgresql", tmp_path) as url:
        filled(url).dispose()
        yield url


def stock(engine: Engine) -> int:
    with engine.connect() as connection:
        return int(connection.execute(text("SELECT stock FROM product")).scalar_one())


SELECT = "SELECT stock FROM product"
SELL = "UPDATE product SET stock = stock - 1"


def assert_released(client: Client, name: str) -> None:
    """Waits for the release, which runs in the background. The limit is shorter than the ttl."""
    client.lock(name).acquire(timeout=20).release()


def test_the_lock_is_held_until_after_the_commit(client: Client, name: str, engine: Engine) -> None:
    with client.lock(name).transaction(engine) as connection:
        connection.execute(text(SELL))
        assert client.lock(name).try_acquire() is None
    assert stock(engine) == 99
    assert_released(client, name)


def test_a_body_that_raises_writes_nothing(client: Client, name: str, engine: Engine) -> None:
    def body() -> None:
        with client.lock(name).transaction(engine) as connection:
            connection.execute(text(SELL))
            raise KeyError(name)

    with pytest.raises(KeyError):
        body()
    assert stock(engine) == 100
    assert_released(client, name)


# The libraries.


def blocking_targets(url: URL) -> Iterator[Any]:
    engine = create_engine(url)
    yield engine
    yield sessionmaker(engine)
    with Session(engine) as session, engine.connect() as connection:
        yield session
        yield connection
    host = {"host": url.host, "port": url.port, "user": url.username, "database": url.database}
    plain = url.set(drivername="postgresql").render_as_string()
    if url.drivername == "sqlite":
        yield sqlite3.connect(str(url.database))
    elif url.drivername == "mysql+pymysql":
        yield pymysql.connect(**host)
        yield mysql.connector.connect(**host)
    else:
        yield psycopg.connect(plain)
        yield psycopg_pool.ConnectionPool(plain, min_size=1, open=True)
    engine.dispose()


def run(connection: Any, sql: str) -> Any:
    if type(connection).__module__.startswith("sqlalchemy"):
        return connection.execute(text(sql))
    cursor = connection.cursor()
    cursor.execute(sql)
    return cursor


def test_each_blocking_library(client: Client, name: str, engine: Engine) -> None:
    lock = client.lock(name)
    sold = 0
    for target in blocking_targets(engine.url):
        with lock.transaction(target) as connection:
            run(connection, SELL)
        with lock.acquire() as lease:
            for _ in range(2):
                with lease.transaction(target) as connection:
                    run(connection, SELL)
        sold += 3
        assert 100 - stock(engine) == sold, target
        if not isinstance(target, (Engine, sessionmaker, psycopg_pool.ConnectionPool)):
            # sqlite3 begins with the first write, all others with the first read.
            run(target, SELL if isinstance(target, sqlite3.Connection) else SELECT).fetchall()
            with pytest.raises(InvalidArgument, match="a transaction is open"):
                lock.transaction(target).__enter__()
            target.rollback()
        if not isinstance(target, (Engine, sessionmaker)):
            target.close()


@asynccontextmanager
async def async_targets(url: URL) -> AsyncIterator[list[Any]]:
    drivers = {
        "sqlite": [],
        "postgresql+psycopg": ["postgresql+asyncpg", "postgresql+psycopg"],
        "mysql+pymysql": ["mysql+asyncmy"],
    }[url.drivername]
    engines = [create_async_engine(url.set(drivername=driver)) for driver in drivers]
    made: list[Any] = [*engines, *map(async_sessionmaker, engines), *map(AsyncSession, engines)]
    made += [await engine.connect() for engine in engines]
    if "postgresql" in url.drivername:
        plain = url.set(drivername="postgresql").render_as_string()
        made.append(await asyncpg.connect(plain))
        made.append(await asyncpg.create_pool(plain, min_size=1))
        made.append(await psycopg.AsyncConnection.connect(plain))
        made.append(psycopg_pool.AsyncConnectionPool(plain, open=False))
        await made[-1].open()
    yield made
    for target in made[len(engines) :]:
        if not isinstance(target, async_sessionmaker):
            await target.close()
    for engine in engines:
        await engine.dispose()


def test_each_library_of_asyncio(client: Client, name: str, engine: Engine) -> None:
    async def main() -> int:
        lock = client.lock(name)
        async with async_targets(engine.url) as targets:
            for target in targets:
                async with lock.transaction(target) as connection:
                    is_ours = type(connection).__module__.startswith("sqlalchemy")
                    await connection.execute(text(SELL) if is_ours else SELL)
                async with lock as lease, lease.transaction(target):
                    pass
            return len(targets)

    sold = asyncio.run(main())
    assert stock(engine) == 100 - sold


def test_an_unknown_target_is_rejected(client: Client, name: str) -> None:
    with pytest.raises(TypeError, match="SQLAlchemy, or a connection of psycopg"):
        client.lock(name).transaction("postgresql://localhost/shop")


# Failures.


def test_an_open_transaction_is_rejected(client: Client, name: str, engine: Engine) -> None:
    with Session(engine) as session:
        product = session.get_one(Product, 1)
        product.stock = 5
        with pytest.raises(InvalidArgument, match="Take the lock where the transaction begins"):
            client.lock(name).transaction(session).__enter__()
        session.commit()
    assert stock(engine) == 5
    client.lock(name).acquire(timeout=0).release()


def test_g4_a_holder_that_was_overtaken_writes_nothing(
    client: Client, name: str, engine: Engine
) -> None:
    late = client.lock(name, renew=False).acquire()
    with late.transaction(engine) as connection:
        connection.execute(text("SELECT stock FROM product"))
    client.force_release(name)
    with pytest.raises(LockLost):
        late.renew()
    with client.lock(name, timeout=HANG_TIMEOUT).transaction(engine) as connection:
        connection.execute(text(SELL))

    # The lease would fail its own check. This simulates a holder that was overtaken right after
    # that check.
    overtaken = Overtaken(late)
    with pytest.raises(LockLost, match="another holder has been in the database"):
        overtaken.transaction(engine).__enter__()
    assert stock(engine) == 99


class Overtaken:
    """A lease that has not noticed its loss."""

    def __init__(self, lease: fencelock.Lease) -> None:
        self.name, self.token, self.held = lease.name, lease.token, False
        self._native = lease._native

    def check(self) -> None:
        pass

    transaction: Any = fencelock.Lease.transaction


def test_a_lock_that_was_overtaken_begins_again(client: Client, name: str, engine: Engine) -> None:
    passed: list[bool] = []

    def overtake(_: object) -> None:
        """Lets a newer holder finish before the first statement."""
        if not passed:
            passed.append(client.force_release(name))
            with client.lock(name).transaction(engine) as connection:
                connection.execute(text(SELL))

    late = create_engine(engine.url)
    sqlalchemy.event.listen(late, "engine_connect", overtake)
    with client.lock(name).transaction(late) as connection:
        assert connection.execute(text("SELECT stock FROM product")).scalar_one() == 99
        connection.execute(text(SELL))
    late.dispose()
    assert passed == [True]
    assert stock(engine) == 98


@pytest.mark.parametrize("kind", ["postgresql", "mariadb"])
def test_an_earlier_transaction_that_is_open_is_a_timeout(
    client: Client, name: str, kind: str, tmp_path: Path
) -> None:
    with database(kind, tmp_path) as url:
        engine = filled(url)
        with client.lock(name).transaction(engine):
            client.force_release(name)
            with pytest.raises(LockTimeout, match="still open in the database") as raised:
                client.lock(name, timeout=0.5).transaction(engine).__enter__()
            assert raised.value.__cause__ is not None
        engine.dispose()


@pytest.mark.parametrize("timeout", [0, 0.2])
def test_a_database_that_knows_higher_tokens_is_a_conflict(
    client: Client, name: str, engine: Engine, timeout: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    # A late release in the background must not turn the next attempt into a timeout.
    abandon = fencelock.Lease._abandon
    monkeypatch.setattr(
        fencelock.Lease, "_abandon", lambda lease: Timer(0.1, abandon, [lease]).start()
    )
    key = "CAST(:name AS binary)" if engine.dialect.name == "mysql" else ":name"
    with engine.begin() as connection:
        insert = f"INSERT INTO fencelock_fence (name, token) VALUES ({key}, 9000000000000000000)"
        connection.execute(text(insert), {"name": name})
    with pytest.raises(fencelock.Conflict, match="seen the token 9000000000000000000"):
        client.lock(name, timeout=timeout).transaction(engine).__enter__()
    assert_released(client, name)


@pytest.mark.parametrize("kind", ["sqlite", "postgresql", "mariadb"])
def test_a_missing_table_is_named_with_its_statement(
    client: Client, name: str, kind: str, tmp_path: Path
) -> None:
    with database(kind, tmp_path) as url:
        engine = create_engine(url)
        with pytest.raises(fencelock.Unsupported, match="CREATE TABLE fencelock_fence"):
            client.lock(name).transaction(engine).__enter__()
        engine.dispose()


@pytest.mark.parametrize("target", ["engine", "session", "psycopg", "asyncpg"])
def test_a_commit_that_would_roll_back_quietly_raises(
    client: Client, name: str, postgresql: URL, target: str
) -> None:
    """PostgreSQL does so if a statement has failed and the block continued."""
    lock = client.lock(name)
    plain = postgresql.set(drivername="postgresql").render_as_string()

    def blocking(target: Any, failed: type[Exception]) -> None:
        with lock.transaction(target) as connection, pytest.raises(failed):
            run(connection, "INSERT INTO product (id, stock) VALUES (1, 1)")

    async def main() -> None:
        connection = await asyncpg.connect(plain)
        try:
            async with lock.transaction(connection):
                with pytest.raises(asyncpg.UniqueViolationError):
                    await connection.execute("INSERT INTO product (id, stock) VALUES (1, 1)")
        finally:
            await connection.close()

    engine = create_engine(postgresql)
    connection = psycopg.connect(plain)
    cases: dict[str, Callable[[], None]] = {
        "engine": lambda: blocking(engine, sqlalchemy.exc.IntegrityError),
        "session": lambda: blocking(sessionmaker(engine), sqlalchemy.exc.IntegrityError),
        "psycopg": lambda: blocking(connection, psycopg.errors.UniqueViolation),
        "asyncpg": lambda: asyncio.run(main()),
    }
    with closing(connection), pytest.raises(Exception, match="current transaction is aborted"):
        cases[target]()
    engine.dispose()


def test_an_autocommit_connection_is_rejected(client: Client, name: str, postgresql: URL) -> None:
    engine = create_engine(postgresql, isolation_level="AUTOCOMMIT")
    with pytest.raises(InvalidArgument, match="Turn AUTOCOMMIT off"):
        client.lock(name).transaction(engine).__enter__()
    engine.dispose()


def test_a_session_on_a_connection_in_a_transaction_is_rejected(
    client: Client, name: str, engine: Engine
) -> None:
    lock = client.lock(name)
    with engine.connect() as connection, connection.begin():
        with Session(connection) as session, pytest.raises(InvalidArgument, match="is open"):
            lock.transaction(session).__enter__()
        # Tests often wrap their cases like this.
        session = Session(connection, join_transaction_mode="create_savepoint")
        with session, lock.transaction(session):
            session.execute(text(SELL))


def test_scoped_sessions_and_classes_of_your_own(client: Client, name: str, engine: Engine) -> None:
    class Shop(Session):
        pass

    scoped = scoped_session(sessionmaker(engine))
    with Shop(engine) as shop:
        for target in (scoped, shop):
            with client.lock(name).transaction(target) as session:
                session.execute(text(SELL))
    scoped.remove()
    assert stock(engine) == 98


def test_a_body_may_commit_by_itself(client: Client, name: str, engine: Engine) -> None:
    with client.lock(name).transaction(sessionmaker(engine)) as session:
        session.execute(text(SELL))
        session.commit()
    assert stock(engine) == 99


def test_the_error_of_the_body_wins_over_that_of_the_rollback(
    client: Client, name: str, engine: Engine
) -> None:
    """This also holds if the connection is broken, so that the rollback fails."""

    def body(target: Any) -> None:
        with client.lock(name).transaction(target) as connection:
            connection.close()
            raise KeyError(name)

    for target in blocking_targets(engine.url):
        if type(target).__module__.partition(".")[0] in ("pymysql", "mysql", "sqlite3"):
            with pytest.raises(KeyError):
                body(target)
        elif hasattr(target, "close"):
            target.close()
    assert_released(client, name)


def test_functions_that_run_later_are_not_decorated(client: Client, name: str) -> None:
    block = client.lock(name).transaction(sqlite3.connect(":memory:"))

    async def coroutine() -> None: ...

    def generator() -> Iterator[int]:
        yield 1

    for function in (coroutine, generator):
        with pytest.raises(TypeError, match="write a block in it"):
            block(function)


def test_objects_that_were_read_before_the_lock_are_read_again(
    client: Client, name: str, engine: Engine
) -> None:
    with Session(engine, expire_on_commit=False) as session:
        product = session.get_one(Product, 1)
        session.commit()
        with engine.begin() as connection:
            connection.execute(text(SELL))
        assert product.stock == 100
        with client.lock(name).transaction(session):
            assert product.stock == 99


def test_nothing_is_raised_after_the_commit(name: str, engine: Engine) -> None:
    client = fencelock.connect("memory:")
    with client.lock(name).transaction(engine) as connection:
        connection.execute(text(SELL))
        client.force_release(name)
        client.close()
    assert stock(engine) == 99


def test_g7_a_cancelled_task_rolls_back_and_releases(
    client: Client, name: str, postgresql: URL
) -> None:
    async def main() -> None:
        engine = create_async_engine(postgresql.set(drivername="postgresql+asyncpg"))
        inside = asyncio.Event()

        async def body() -> None:
            async with client.lock(name).transaction(engine) as connection:
                await connection.execute(text(SELL))
                inside.set()
                await asyncio.sleep(HANG_TIMEOUT)

        task = asyncio.create_task(body())
        await inside.wait()
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        (await client.lock(name).acquire_async(timeout=HANG_TIMEOUT)).release()
        await engine.dispose()

    asyncio.run(main())
    engine = create_engine(postgresql)
    assert stock(engine) == 100
    engine.dispose()


@pytest.mark.slow
def test_statements_after_a_deadlock_are_not_committed(
    client: Client, name: str, tmp_path: Path
) -> None:
    """MariaDB rolls back everything, including the fence. The next statement begins a new
    transaction."""

    def sell_after(rolled_back: str, target: Any) -> None:
        with client.lock(name).transaction(target) as connection:
            connection.execute(text(SELL))
            connection.execute(text(rolled_back))
            connection.execute(text(SELL))

    with database("mariadb", tmp_path) as url:
        shop = filled(url)
        with pytest.raises(LockLost, match="has ended before its commit"):
            sell_after("ROLLBACK", shop)
        assert stock(shop) == 100
        sell_after("SAVEPOINT of_the_shop", shop)
        assert stock(shop) == 98
        shop.dispose()


@pytest.mark.slow
def test_autocommit_is_restored_afterwards(client: Client, name: str, tmp_path: Path) -> None:
    with database("mariadb", tmp_path) as url:
        shop = filled(url)
        options = {"host": url.host, "port": url.port, "user": url.username}
        for library in (pymysql, mysql.connector):
            connection = library.connect(**options, database=url.database, autocommit=True)
            with closing(connection), connection.cursor() as cursor:
                with pytest.raises(LockLost), client.lock(name).transaction(connection):
                    cursor.execute("ROLLBACK")  # MariaDB does the same after a deadlock
                    cursor.execute(SELL)
                assert stock(shop) == 100
                cursor.execute(SELL)
                assert stock(shop) == 99
                cursor.execute("UPDATE product SET stock = 100")
        shop.dispose()


@pytest.mark.parametrize("kind", ["postgresql", "mariadb"])
@pytest.mark.slow
def test_many_names_are_used_for_the_first_time_at_once(
    client: Client, name: str, kind: str, tmp_path: Path
) -> None:
    """This causes no deadlock, even if old rows are deleted and a holder keeps its row."""

    with database(kind, tmp_path) as url:
        shop = filled(url)

        def use(number: int) -> None:
            with client.lock(f"{name}/{number}").transaction(shop):
                pass

        def forget(number: int) -> None:
            key = f"{name}/{number}"
            with shop.begin() as connection:
                values = {"name": key if kind == "postgresql" else key.encode(), "token": 1 << 62}
                delete = "DELETE FROM fencelock_fence WHERE name = :name AND token < :token"
                connection.execute(text(delete), values)

        with client.lock(name).transaction(shop), ThreadPoolExecutor(4) as threads:
            list(threads.map(use, range(500)))
            done = [threads.submit(forget, number) for number in range(500)]
            list(threads.map(use, range(500, 1000)))
            for future in done:
                future.result()
        shop.dispose()
