"""A wait for an enclosing block raises instead of hanging, and correct waits still work."""

import asyncio
import contextvars
import sqlite3
import threading
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, AsyncExitStack, asynccontextmanager, closing
from typing import Annotated, Any
from unittest.mock import MagicMock

import pytest

import fencelock
from fencelock import Client, InvalidArgument, Lease, LockTimeout, _native
from support import HANG_TIMEOUT, wait_until

BLOCKS: dict[str, Callable[[Client], AbstractContextManager[Any]]] = {
    "lock": lambda client: client.lock("b"),
    "lease": lambda client: client.lock("b").acquire(),
    "resumed": lambda client: client.resume(client.lock("b").acquire().detach()),
    "lock_all": lambda client: client.lock_all(["a", "b"]),
    "transaction": lambda client: client.lock("b").transaction(MagicMock()),
    "rlock": lambda client: client.rlock("b"),
    "reader": lambda client: client.lock("b", shared=True),
    "permit": lambda client: client.lock("b", limit=2),
}


@pytest.fixture
def url() -> str:
    return "memory:"


@pytest.mark.parametrize("kind", BLOCKS)
def test_g10_a_wait_for_an_enclosing_block_raises_at_once(client: Client, kind: str) -> None:
    for outer, inner in (BLOCKS[kind], BLOCKS["lock"]), (BLOCKS["lock"], BLOCKS[kind]):
        with outer(client):
            with pytest.raises(InvalidArgument, match=r'"b".*for itself.*rlock'), inner(client):
                raise AssertionError("the body must not run")
            assert client.lock("b").try_acquire() is None


@pytest.mark.parametrize("kind", ["lock", "lock_all", "rlock", "reader", "permit"])
def test_g10_a_nested_async_with_raises_at_once(client: Client, kind: str) -> None:
    async def main(outer: Any, inner: Any) -> None:
        async with outer, asyncio.timeout(HANG_TIMEOUT):
            with pytest.raises(InvalidArgument, match=r'"b".*for itself.*rlock'):
                async with inner:
                    raise AssertionError("the body must not run")
            assert await client.lock("b").try_acquire_async() is None

    asyncio.run(main(BLOCKS[kind](client), client.lock("b")))
    asyncio.run(main(client.lock("b"), BLOCKS[kind](client)))


def test_g10_an_async_decorator_or_transaction_never_waits_for_itself(client: Client) -> None:
    lock = client.lock("a")

    @lock
    async def helper() -> None: ...

    async def main() -> None:
        async with lock, asyncio.timeout(HANG_TIMEOUT):
            for call in helper, lock.transaction(MagicMock())(helper):
                with pytest.raises(InvalidArgument, match="for itself"):
                    await call()

    asyncio.run(main())


@pytest.mark.parametrize("how", ["acquire", "lock_all", "stack"])
def test_a_task_that_may_have_passed_its_lease_on_waits_and_warns_once(
    client: Client, name: str, how: str, caplog: pytest.LogCaptureFixture
) -> None:
    async def hold() -> Any:
        if how == "stack":
            await (stack := AsyncExitStack()).enter_async_context(client.lock(name))
            return stack.aclose
        lock = client.lock(name) if how == "acquire" else client.lock_all(["0", name])
        return (await lock.acquire_async()).release_async

    async def finish(release: Any) -> None:
        await asyncio.to_thread(wait_until, lambda: client.inspect(name).queue)
        await release()

    async def main() -> None:
        for _ in range(2):
            worker = asyncio.create_task(finish(await hold()))
            async with client.lock(name):
                await worker

    asyncio.run(asyncio.wait_for(main(), HANG_TIMEOUT))
    assert caplog.text.count("this task waits for a lock that it holds") == 1


def test_a_task_waits_for_the_generator_that_it_has_left(client: Client, name: str) -> None:
    async def rows() -> AsyncIterator[int]:
        async with client.lock(name):
            yield 1
            yield 2

    async def main() -> bool:
        async for _ in rows():
            break
        # asyncio closes the generator in a task of its own.
        async with client.lock(name) as lease:
            return lease.held

    assert asyncio.run(asyncio.wait_for(main(), HANG_TIMEOUT))


def test_a_task_waits_for_another_task_without_a_warning(
    client: Client, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    lock, reader = client.lock(name), client.lock(name, shared=True)

    async def child() -> None:
        async with lock:
            pass

    async def main() -> None:
        async with lock:
            task = asyncio.create_task(child())
            await asyncio.to_thread(wait_until, lambda: client.inspect(name).queue)
        await task
        async with reader, reader:
            pass

    asyncio.run(asyncio.wait_for(main(), HANG_TIMEOUT))
    assert not caplog.text


def test_readers_and_permits_nest_until_no_room_is_left(client: Client) -> None:
    reader, permit = client.lock("a", shared=True), client.lock("b", limit=2)
    reentrant = client.rlock("b", limit=2)
    with reader, reader, reentrant, reentrant, permit:
        assert len(client.inspect("b").holders) == 2
        with pytest.raises(InvalidArgument, match="for itself"):
            permit.acquire()


def test_a_limited_wait_times_out(client: Client) -> None:
    async def main() -> None:
        async with client.lock("a"):
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(client.lock("a").acquire_async(), 0.01)

    asyncio.run(main())
    with client.lock("a"), pytest.raises(LockTimeout):
        client.lock("a").acquire(timeout=0.01)


def test_g10_an_async_callback_of_the_commit_never_waits_for_itself(client: Client) -> None:
    lock, jobs = client.lock("a"), []

    class Adapter:
        dialect = "sqlite"

        @asynccontextmanager
        async def transaction(self) -> AsyncIterator[sqlite3.Connection]:
            with closing(sqlite3.connect(":memory:")) as connection, connection:
                connection.execute(_native.fence_table("sqlite"))
                yield connection
            with pytest.raises(InvalidArgument, match="for itself"):
                await lock.acquire_async()
            jobs.append(asyncio.create_task(lock.acquire_async()))  # another task may wait
            await asyncio.sleep(0)

        async def execute(self, transaction: Any, sql: str, values: Sequence[str]) -> Any:
            return transaction.execute(sql, values).fetchone()

    async def main() -> None:
        async with lock.transaction(Adapter()):
            pass
        await (await jobs[0]).release_async()

    asyncio.run(asyncio.wait_for(main(), HANG_TIMEOUT))


def test_the_same_name_on_another_backend_is_another_lock(client: Client) -> None:
    with fencelock.connect("memory:second") as second, client.lock("a"), second.lock("a") as lease:
        assert lease.held


def test_a_thread_with_a_copy_of_the_context_waits(client: Client) -> None:
    with ThreadPoolExecutor(1) as pool:
        with client.lock("a"):
            job = pool.submit(contextvars.copy_context().run, client.lock("a")(lambda: 7))
            wait_until(lambda: job.done() or client.inspect("a").queue)
        assert job.result(HANG_TIMEOUT) == 7


def test_a_thread_waits_for_a_lease_that_it_has_passed_on(client: Client) -> None:
    def finish() -> None:
        wait_until(lambda: client.inspect("a").queue)
        first.release()

    first = client.lock("a").acquire()
    with first.transaction(MagicMock()):
        pass
    threading.Thread(target=finish).start()
    with client.lock("a") as second:
        assert second.token > first.token


@pytest.mark.slow
def test_a_pools_thread_waits_for_the_fastapi_dependency_of_another_request(client: Client) -> None:
    import fastapi
    import httpx

    app, threads, entered = fastapi.FastAPI(), set(), asyncio.Event()

    def locked() -> Iterator[Lease]:
        threads.add(threading.get_ident())
        with client.lock("a").acquire() as lease:
            yield lease

    @app.get("/")
    async def view(lease: Annotated[Any, fastapi.Depends(locked)]) -> bool:
        if not entered.is_set():
            entered.set()
            await asyncio.to_thread(wait_until, lambda: client.inspect("a").queue)
        return bool(lease.held)

    async def main() -> None:
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app)) as http:
            first = asyncio.create_task(http.get("http://shop/"))
            await entered.wait()
            assert (await http.get("http://shop/")).json() is (await first).json() is True

    asyncio.run(main())
    assert len(threads) == 1
