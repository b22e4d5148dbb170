"""With nest_asyncio, asyncio doesn't know which task is running.

fencelock must reject each call that depends on its task, and allow all others.
"""

import asyncio
from collections.abc import Callable, Coroutine, Generator
from contextvars import Context
from typing import Any
from unittest import mock

import pytest

from fencelock import Client, Unsupported, current_lease

pytestmark = pytest.mark.parametrize("url", ["memory"], indirect=True)

type Run = Callable[[Coroutine[Any, Any, None]], None]


@pytest.fixture(params=["no task", "the outer task"])
def run(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Run:
    """Runs a coroutine in nest_asyncio's kind of task, and hides it as asyncio does."""
    python_task = vars(asyncio.tasks)["_PyTask"]

    async def main(work: Coroutine[Any, Any, None]) -> None:
        reported = None if request.param == "no task" else asyncio.current_task()
        with monkeypatch.context() as patches:
            patches.setattr(asyncio, "Task", python_task)
            patches.setattr(asyncio, "current_task", lambda loop=None: reported)
            await python_task(work)

    return lambda work: asyncio.run(main(work))


def rejected() -> Any:
    return pytest.raises(Unsupported, match=r"^lock \"a\": .*which task.*nest_asyncio")


def test_g1_hidden_tasks_get_no_rlock(client: Client, run: Run) -> None:
    async def main() -> None:
        for call in rlock.acquire, rlock.try_acquire, rlock.__enter__:
            with rejected():
                call()
        for call_async in rlock.acquire_async, rlock.try_acquire_async:
            with rejected():
                await call_async()

    rlock = client.rlock("a")
    run(main())
    assert not rlock.locked()


def test_g6_a_hidden_task_releases_only_through_a_lease_or_block(client: Client, run: Run) -> None:
    async def main() -> None:
        lease = await lock.acquire_async()
        with lock, lock:
            for call in lock.release, lambda: lock.held, lambda: lock.__exit__(None, None, None):
                with rejected():
                    call()
        assert lease.held
        await lease.release_async()

    lock = client.lock("a", shared=True)
    run(main())
    assert not lock.locked()


def test_g2_a_body_that_no_loss_could_cancel_does_not_run(client: Client, run: Run) -> None:
    async def main() -> None:
        lease = await lock.acquire_async()
        for manager in lock, lease:  # the lock is taken, so it fails before its wait
            with rejected():
                async with manager:
                    pytest.fail("it ran")
        assert not lease.held

    lock = client.lock("a", timeout=0)
    run(main())


def test_g1_a_hidden_task_joins_no_transaction(client: Client, run: Run) -> None:
    async def main() -> None:
        with transaction, rejected(), transaction:
            pytest.fail("the outer block may be that of a parent task")

    transaction = client.lock("a").transaction(mock.MagicMock())
    run(main())


def test_g6_a_hidden_task_ends_no_other_transaction_by_hand(client: Client, run: Run) -> None:
    async def main() -> None:
        blocks = [rows(), rows()]
        for block in blocks:
            request = Context()
            request.run(next, block)
            request.run(current_lease).release()  # lets the next block in
        with rejected():
            transaction.__exit__(None, None, None)
        for block in blocks:
            block.close()

    def rows() -> Generator[None]:
        with transaction:
            yield

    transaction = client.lock("a").transaction(mock.MagicMock())
    run(main())


def test_a_callback_next_to_hidden_tasks_still_counts_as_its_thread(
    client: Client, run: Run
) -> None:
    async def main() -> None:
        asyncio.get_running_loop().call_soon(client.rlock("a")(lambda: ran.append(True)))
        await asyncio.sleep(0)

    ran: list[bool] = []
    run(main())
    assert ran


def test_a_task_of_another_class_is_an_owner_if_asyncio_knows_it(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(asyncio, "current_task", vars(asyncio.tasks)["_py_current_task"])

    async def work() -> None:
        async with rlock, rlock:
            assert rlock.held

    async def main() -> None:
        await vars(asyncio.tasks)["_PyTask"](work())

    rlock = client.rlock("a")
    asyncio.run(main())
    assert not rlock.locked()
