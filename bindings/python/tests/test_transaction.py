"""Tests of the transaction block itself: its forms, its lease, nesting, retries and failures."""

import asyncio
import contextvars
import gc
import os
import pickle
import signal
import sqlite3
from collections.abc import AsyncGenerator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path
from typing import Any
from unittest import mock

import anyio
import asyncpg
import psycopg
import psycopg_pool
import pytest
import redis
import trio

import fencelock
from conftest import backend_url
from fencelock import Client, InvalidArgument, LockLost, LockTimeout, Unfenced
from scenario_targets import Store
from support import HANG_TIMEOUT, wait_until

SELL = "UPDATE product SET stock = stock - 1"
STOCK = "SELECT stock FROM product"


@pytest.fixture(scope="module")
def client() -> Iterator[Client]:
    with fencelock.connect("memory:") as client:
        yield client


@pytest.fixture
def store(stores: Callable[[str], Store]) -> Store:
    store = stores("postgresql")
    store.run("UPDATE product SET stock = 100")
    return store


@pytest.fixture
def dsn(store: Store) -> str:
    return store.url.set(drivername="postgresql").render_as_string()


@pytest.fixture
def db(dsn: str) -> Iterator[psycopg.Connection[Any]]:
    with closing(psycopg.connect(dsn)) as connection:
        yield connection


@pytest.fixture
def pool(dsn: str) -> Iterator[psycopg_pool.ConnectionPool[Any]]:
    with psycopg_pool.ConnectionPool(dsn, min_size=2) as pool:
        yield pool


def sqlite(path: object = ":memory:") -> closing[sqlite3.Connection]:
    connection = sqlite3.connect(str(path))
    table = fencelock._native.fence_table("sqlite")
    connection.execute(table.replace("TABLE", "TABLE IF NOT EXISTS"))
    return closing(connection)


# The block.


def test_the_release_starts_before_the_connection_goes_back(
    client: Client, name: str, pool: Any
) -> None:
    was_held = []

    def give_back(connection: Any, put: Any = pool.putconn) -> None:
        was_held.append(lease.held)
        put(connection)

    with mock.patch.object(pool, "putconn", give_back), client.lock(name).transaction(pool):
        lease = fencelock.current_lease()
    assert was_held == [False]


def test_the_lock_is_held_until_the_commit(
    client: Client, name: str, store: Store, db: Any
) -> None:
    lock = client.lock(name)
    with lock.transaction(db) as connection:
        connection.execute(SELL)
        assert lock.try_acquire() is None
    assert (store.run(STOCK), lock.locked()) == (99, False)


@pytest.mark.parametrize("error", [KeyError, KeyboardInterrupt, StopIteration])
def test_a_body_that_raises_writes_nothing(
    client: Client, name: str, store: Store, db: Any, error: type[BaseException]
) -> None:
    with pytest.raises(error), client.lock(name).transaction(db):
        db.execute(SELL)
        raise error
    db.commit()
    assert (store.run(STOCK), client.lock(name).locked()) == (100, False)


@pytest.mark.parametrize("backend", ["redis", "mongodb"])
def test_the_lock_is_free_when_the_block_returns(backend: str, name: str, tmp_path: Path) -> None:
    with fencelock.connect(backend_url(backend, tmp_path)) as client, sqlite() as db:
        lock = client.lock(name)
        for _ in range(50):
            with lock.transaction(db):
                pass
            assert not lock.locked()


def test_nothing_is_raised_after_the_commit(name: str, store: Store, db: Any) -> None:
    client = fencelock.connect("memory:")
    with client.lock(name).transaction(db):
        db.execute(SELL)
        client.force_release(name)
        client.close()
    assert store.run(STOCK) == 99


def test_g13_the_fence_works_after_a_close(name: str, store: Store, db: Any) -> None:
    client = fencelock.connect("memory:")
    lock = client.lock(name)
    with lock as lease:
        with lease.transaction(db):
            client.close()
            db.execute(SELL)
        with lease.transaction(db):
            db.execute(SELL)
    assert store.run(STOCK) == 98


def test_one_decorator_serves_many_threads(
    client: Client, name: str, store: Store, pool: Any
) -> None:
    block = client.lock(name).transaction(pool)

    @block
    def token(_: int) -> int:
        assert block.lease is fencelock.current_lease()
        return block.lease.token

    with ThreadPoolExecutor(4) as threads:
        assert len(set(threads.map(token, range(20)))) == 20
    for outside in (fencelock.current_lease, lambda: block.lease):
        with pytest.raises(InvalidArgument):
            outside()


def test_an_async_function_can_be_decorated(
    client: Client, name: str, store: Store, dsn: str
) -> None:
    async def main() -> None:
        async with await psycopg.AsyncConnection.connect(dsn) as db:
            block = client.lock(name).transaction(db)

            @block
            async def sell() -> str:
                await db.execute(SELL)
                return fencelock.current_lease().name

            assert await sell() == name
            assert store.run(STOCK) == 99
            with pytest.raises(TypeError, match="use `async with`"), block:
                pass

    asyncio.run(main())


def test_code_that_would_run_after_the_commit_is_rejected(client: Client, name: str) -> None:
    async def coroutine() -> None: ...

    def generator() -> Iterator[int]:
        yield 1

    with sqlite() as db:
        block = client.lock(name).transaction(db)
        with pytest.raises(TypeError, match="put `with` around the consumer's loop"):
            block(generator)
        with pytest.raises(TypeError, match="is blocking"):
            asyncio.run(block(coroutine)())
        for function in (coroutine, generator):
            with pytest.raises(TypeError, match=r"in a coroutine, .* around the consumer's loop"):
                block(mock.Mock(side_effect=function))()


def test_a_block_may_end_in_another_thread(
    client: Client, name: str, store: Store, db: Any
) -> None:
    """FastAPI does that with a ``def`` dependency."""
    block = client.lock(name).transaction(db)
    with ThreadPoolExecutor(1) as thread:
        thread.submit(block.__enter__).result().execute(SELL)
    block.__exit__(None, None, None)
    assert (store.run(STOCK), client.lock(name).locked()) == (99, False)


def test_wrong_arguments_are_rejected(client: Client, name: str, db: Any) -> None:
    lock = client.lock(name)
    with pytest.raises(InvalidArgument, match="exclusive"):
        client.lock(name, shared=True).transaction(db)
    with pytest.raises(InvalidArgument, match="timeout"):
        lock.transaction(db, timeout=-1)
    with pytest.raises(TypeError, match="additional binds"):
        lock.transaction(db, unfenced=["replica"]).__enter__()
    with pytest.raises(TypeError, match=r"write a `fencelock\.Adapter`"):
        lock.transaction("postgresql://localhost/shop").__enter__()
    with pytest.raises(TypeError, match="in a Lua script"):
        lock.transaction(redis.Redis()).__enter__()


def test_trio_is_refused(client: Client, name: str) -> None:
    async def enter(block: Any) -> None:
        with pytest.raises(fencelock.Unsupported, match=r"trio\.to_thread"):
            await block.__aenter__()

    trio.run(enter, client.lock(name))
    trio.run(enter, client.lock(name).transaction(mock.Mock()))


def test_unit_tests_can_use_mocks(client: Client, name: str) -> None:
    lock = client.lock(name)
    with mock.patch.object(client, "lock") as patched:
        assert client.lock(name) is patched.return_value
    session = mock.MagicMock(spec=sqlite3.Connection)
    with lock.transaction(session) as given:
        assert given is session and lock.locked()
    with sqlite() as db, pytest.raises(TypeError, match="wraps a real object"):
        lock.transaction(mock.Mock(wraps=db)).__enter__()
    with pytest.raises(TypeError, match="Pass its name"):
        pickle.dumps(lock)


# Leases and reentrant locks.


def test_g4_a_lease_that_was_overtaken_writes_nothing(
    client: Client, name: str, store: Store, db: Any
) -> None:
    with client.lock(name) as lease:
        for _ in range(2):
            with lease.transaction(db):
                db.execute(SELL)
        # A newer holder has been there, and the lease hasn't noticed.
        store.run(f"UPDATE fencelock_fence SET token = token + 1 WHERE name = '{name}'")
        with pytest.raises(LockLost, match="another holder has written the fence"):
            lease.transaction(db).__enter__()
        assert lease.held
    assert store.run(STOCK) == 98


def test_a_reentrant_lock_keeps_its_outer_hold(client: Client, name: str, db: Any) -> None:
    lock = client.rlock(name)
    with lock as lease:
        with lock.transaction(db):
            assert fencelock.current_lease().token == lease.token
        assert lock.held
    with lock.transaction(db), lock:
        pass
    assert not lock.locked()


# Nesting.


def test_a_nested_block_joins_and_keeps_its_lock_until_the_commit(
    client: Client, name: str, store: Store, pool: Any
) -> None:
    inner = client.lock(f"{name}/inner")
    with client.lock(name).transaction(pool) as connection:
        for target in (pool, connection):
            with inner.transaction(target) as joined:
                assert joined is connection
                joined.execute(SELL)
            assert inner.locked() and store.run(STOCK) == 100
        client.force_release(inner.name)
        with ThreadPoolExecutor(1) as thread, pytest.raises(LockTimeout, match="still open"):
            thread.submit(inner.transaction(pool, timeout=0).__enter__).result()
    assert (store.run(STOCK), inner.locked()) == (98, False)


def test_a_nested_block_that_raises_prevents_the_commit(
    client: Client, name: str, store: Store, db: Any
) -> None:
    for inner in (name, f"{name}/inner"):
        with pytest.raises(Unfenced, match="nested block"), client.lock(name).transaction(db):
            db.execute(SELL)
            with pytest.raises(KeyError), client.lock(inner).transaction(db):
                db.execute(SELL)
                raise KeyError
        db.commit()
        assert (store.run(STOCK), client.lock(inner).locked()) == (100, False)


def test_the_same_name_is_a_reentry(client: Client, name: str) -> None:
    both = client.lock_all([name, f"{name}/2"])
    with sqlite() as db, both.transaction(db):
        lease = fencelock.current_lease()
        with client.lock(name).transaction(db), both.transaction(db):
            assert fencelock.current_lease() is lease
        assert lease.held
        with pytest.raises(InvalidArgument, match="lock_all"):
            client.lock_all([name, f"{name}/3"]).transaction(db).__enter__()
        with client.lock(f"{name}/3").transaction(db):
            assert fencelock.current_lease() is not lease
    assert not both.locked()


def test_a_caught_failure_of_a_nested_fence_prevents_the_commit(
    client: Client, name: str, store: Store, db: Any
) -> None:
    store.run(f"INSERT INTO fencelock_fence VALUES ('{name}/inner', {1 << 62})")
    with pytest.raises(LockLost), client.lock(name).transaction(db):
        with suppress(LockLost), client.lock(f"{name}/inner").transaction(db):
            pass
        db.execute(SELL)
    assert store.run(STOCK) == 100


def test_one_name_can_fence_two_databases_but_not_one_twice(
    client: Client, name: str, tmp_path: Path, db: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    lock = client.lock(name)
    with sqlite(tmp_path / "a") as first, sqlite(tmp_path / "a") as second:
        with lock.transaction(first):
            lease = fencelock.current_lease()
            with lock.transaction(db):
                assert fencelock.current_lease() is lease
            monkeypatch.setattr("fencelock.fence.block.DEADLOCK_TIMEOUT", 0.1)
            with pytest.raises(LockTimeout):
                lock.transaction(second).__enter__()
            assert lease.held
        assert not lock.locked()


def test_a_thread_that_inherits_the_context_is_no_reentry(
    client: Client, name: str, pool: Any, db: Any
) -> None:
    lock = client.lock(name, timeout=0)
    for target, error in ((pool, LockTimeout), (db, InvalidArgument)):
        with lock.transaction(target), ThreadPoolExecutor(1) as thread, pytest.raises(error):
            enter = lock.transaction(target).__enter__
            thread.submit(contextvars.copy_context().run, enter).result()


def test_a_child_task_is_no_reentry(client: Client, name: str, dsn: str) -> None:
    async def main() -> None:
        async with asyncpg.create_pool(dsn, min_size=1) as pool:
            block = client.lock(name, timeout=0).transaction(pool)
            async with block, block:
                with pytest.raises(LockTimeout):
                    await asyncio.create_task(block.__aenter__())

    asyncio.run(main())


def test_g11_a_queues_task_never_joins_the_request_that_started_it(
    client: Client, name: str, dsn: str
) -> None:
    async def main() -> None:
        async with asyncpg.create_pool(dsn, min_size=1) as pool:

            async def queued() -> None:
                async with client.lock(name + "/other").transaction(pool) as connection:
                    await connection.execute(SELL)

            with pytest.raises(KeyError):
                async with client.lock(name).transaction(pool):
                    await asyncio.create_task(queued())
                    raise KeyError
            assert await pool.fetchval(STOCK) == 99

    asyncio.run(main())


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_child_is_no_reentry(client: Client, name: str) -> None:
    with sqlite() as db, client.lock(name).transaction(db):
        if (child := os.fork()) == 0:
            try:
                client.lock(name).transaction(db).__enter__()
            except InvalidArgument:
                os._exit(0)
            finally:
                os._exit(1)
        assert os.waitpid(child, 0)[1] == 0


# Failures.


@pytest.mark.parametrize("kind", ["sqlite", "postgresql"])
def test_a_database_that_knows_higher_tokens_is_a_conflict(
    client: Client, name: str, db: Any, kind: str
) -> None:
    with sqlite() as small:
        target = small if kind == "sqlite" else db
        target.execute(f"INSERT INTO fencelock_fence VALUES ('{name}', 9000000000000000000)")
        target.commit()
        with pytest.raises(fencelock.Conflict, match="seen the token 9000000000000000000"):
            client.lock(name, timeout=0).transaction(target).__enter__()
    assert not client.lock(name).locked()


def test_a_missing_table_is_named_with_its_statement(client: Client, name: str) -> None:
    with (
        closing(sqlite3.connect(":memory:")) as db,
        pytest.raises(fencelock.Unsupported, match="CREATE TABLE fencelock_fence") as raised,
    ):
        client.lock(name).transaction(db).__enter__()
    assert isinstance(raised.value.__cause__, sqlite3.OperationalError)


def test_a_second_commit_after_another_holder_is_unfenced(
    client: Client, name: str, db: Any, pool: Any
) -> None:
    def other_buys() -> None:
        with client.lock(name).transaction(pool) as other:
            other.execute(SELL)

    with (
        pytest.raises(Unfenced, match="may have been committed"),
        client.lock(name).transaction(db),
    ):
        db.commit()
        client.force_release(name)
        with ThreadPoolExecutor(1) as thread:
            thread.submit(other_buys).result()
        db.execute(SELL)
        db.commit()


@pytest.mark.parametrize("driver", ["asyncpg", "psycopg"])
def test_g7_a_cancelled_block_rolls_back_and_releases(
    client: Client, name: str, store: Store, dsn: str, driver: str
) -> None:
    """anyio cancels again at each ``await``, also during the rollback."""

    async def main() -> None:
        connect: Any = asyncpg.connect if driver == "asyncpg" else psycopg.AsyncConnection.connect
        db = await connect(dsn)
        block = client.lock(name, timeout=HANG_TIMEOUT).transaction(db)
        with anyio.CancelScope() as scope:
            async with block:
                await db.execute(SELL)
                scope.cancel()
                await asyncio.sleep(HANG_TIMEOUT)
        assert scope.cancelled_caught
        async with block:
            await db.execute(SELL)
        await db.close()

    asyncio.run(main())
    assert store.run(STOCK) == 99


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_g7_a_signal_handler_may_raise_at_any_moment(
    client: Client, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Ignores exceptions from finalizers. The signal could interrupt a hook written in Python.
    monkeypatch.setattr("sys.unraisablehook", id)

    class Limit(BaseException):
        pass

    def interrupt(*_: object) -> None:
        is_armed.clear()
        raise Limit

    def work(seconds: float) -> None:
        is_armed.append(True)
        signal.setitimer(signal.ITIMER_REAL, seconds)
        # Python only prints an exception from a finalizer, so the loop needs its own end.
        while is_armed:
            with lock.transaction(db):
                db.execute("UPDATE pair SET a = a + 1")
                db.execute("UPDATE pair SET b = b + 1")

    lock = client.lock(name, timeout=HANG_TIMEOUT)
    is_armed: list[bool] = []
    previous = signal.signal(signal.SIGALRM, interrupt)
    try:
        with sqlite() as db:
            db.executescript("CREATE TABLE pair (a, b); INSERT INTO pair VALUES (0, 0)")
            for number in range(1500):
                with suppress(Limit):
                    work(0.0001 + number / 1e6)
                assert not db.in_transaction
                assert db.execute("SELECT a = b FROM pair").fetchone() == (1,)
                wait_until(lambda: not lock.locked(), 5)
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, previous)
        gc.collect()  # while the warnings about interrupted coroutines are ignored


@pytest.mark.parametrize("has_helper", [False, True])
def test_g11_a_break_out_of_an_asynchronous_generator_rolls_back_before_the_release(
    client: Client, name: str, store: Store, dsn: str, has_helper: bool
) -> None:
    lock, ended, was_locked = client.lock(name), asyncio.Event(), list[bool]()

    class Watched(psycopg.AsyncConnection[Any]):
        async def rollback(self) -> None:
            await super().rollback()
            was_locked.append(await lock.locked_async())

    @asynccontextmanager
    async def helper(db: Watched) -> AsyncGenerator[None]:
        async with lock.transaction(db):
            yield

    async def sales(db: Watched) -> AsyncGenerator[object]:
        try:
            async with helper(db) if has_helper else lock.transaction(db):
                yield await db.execute(SELL)
        finally:
            ended.set()

    async def main() -> None:
        async with await Watched.connect(dsn) as db:  # commits at its end
            async for _ in sales(db):
                break
            await ended.wait()

    asyncio.run(main())
    assert (store.run(STOCK), was_locked, lock.locked()) == (100, [True], False)


def test_a_collected_task_releases_without_waiting(client: Client, name: str) -> None:
    async def work(entered: asyncio.Future[fencelock.Lease]) -> None:
        async with client.lock(name).transaction(mock.MagicMock()):
            entered.set_result(fencelock.current_lease())
            await asyncio.Future()

    async def main() -> None:
        entered: asyncio.Future[fencelock.Lease] = asyncio.Future()
        task = asyncio.create_task(coroutine := work(entered))
        lease = await entered
        coroutine.close()  # as the collector does; it raises if the block awaits
        assert not lease.held
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)

    asyncio.run(main())


def test_g11_a_stale_lease_never_passes_for_its_successor_in_a_nested_block(
    name: str, tmp_path: Path, db: Any
) -> None:
    url = backend_url("redis", tmp_path)
    with fencelock.connect(url) as client, fencelock.connect(url) as other:
        stale = client.lock(name, ttl=600).acquire()
        other.force_release(name)
        with pytest.raises(LockLost), other.lock(name).transaction(db), stale.transaction(db):
            pytest.fail("the body ran")
        with suppress(LockLost):
            stale.release()


def test_g11_a_block_that_outlasts_the_transaction_that_it_joined_fails(
    client: Client, name: str, db: Any
) -> None:
    def rows() -> Iterator[object]:
        with client.lock(name).transaction(db):
            yield db

    next(generator := rows())
    with pytest.raises(Unfenced), client.lock(name).transaction(db):
        del generator  # after a `break`, asyncio closes a generator this late
    assert not client.lock(name).locked()
