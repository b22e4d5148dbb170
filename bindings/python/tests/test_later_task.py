"""A later task releases the lease of a task that has ended, as the next cell of a notebook does."""

import asyncio
import gc
import inspect
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from typing import Any

import pytest

import fencelock
from fencelock import Client, InvalidArgument, Lock, LockLost, LockTimeout, NotOwner
from support import wait_until

pytestmark = pytest.mark.parametrize("url", ["memory"], indirect=True)


@pytest.fixture(params=["lock", "rlock"])
def create(request: pytest.FixtureRequest, client: Client) -> Callable[..., Lock]:
    return lambda **options: getattr(client, request.param)("a", **options)


@pytest.fixture
def lock(create: Callable[..., Lock]) -> Lock:
    return create()


async def call(step: Callable[[], Any]) -> Any:
    result = step()
    return await result if inspect.iscoroutine(result) else result


def cell(step: Callable[[], Any]) -> Any:
    """Runs a step in its own task."""
    return asyncio.run(call(step))


def assert_rejected(lock: Lock) -> None:
    for release in lock.release, lock.release_async:
        with pytest.raises(NotOwner):
            cell(release)
    assert lock.locked()


@pytest.mark.parametrize("how", ["acquire", "try_acquire", "acquire_async", "try_acquire_async"])
def test_a_later_task_releases(lock: Lock, how: str, caplog: pytest.LogCaptureFixture) -> None:
    for release in lock.release, lock.release_async:
        assert cell(getattr(lock, how))
        assert not cell(lambda: lock.held)
        cell(release)
        assert not lock.locked()
        with pytest.raises(NotOwner):
            cell(release)
    assert not caplog.records


def test_g6_the_owner_must_have_ended(lock: Lock) -> None:
    async def main() -> None:
        acquired, proceed = asyncio.Event(), asyncio.Event()

        async def work() -> None:
            await lock.acquire_async()
            acquired.set()
            await proceed.wait()

        owner = asyncio.create_task(work())
        await acquired.wait()
        with pytest.raises(NotOwner):
            lock.release()
        proceed.set()
        await owner
        lock.release()

    asyncio.run(main())
    assert not lock.locked()


ATTEMPTS: dict[str, Callable[[Any], Any]] = {
    "blocking": lambda lock: lock.acquire(timeout=0),
    "try": lambda lock: lock.try_acquire(),
    "try_async": lambda lock: lock.try_acquire_async(),
    "not_blocking_async": lambda lock: lock.acquire_async(blocking=False),
    "timeout": lambda lock: lock.acquire_async(timeout=0.01),
    "cancelled": lambda lock: asyncio.wait_for(lock.acquire_async(), 0.01),
    "mistake": lambda lock: lock.acquire(False, 1),
}


@pytest.mark.parametrize("is_same_object", [True, False])
@pytest.mark.parametrize("attempt", ATTEMPTS)
def test_g6_the_finally_of_a_failed_waiter_frees_nothing(
    create: Callable[..., Lock], lock: Lock, attempt: str, is_same_object: bool
) -> None:
    async def waiter() -> None:
        with suppress(LockTimeout, asyncio.TimeoutError, InvalidArgument):
            assert not await call(lambda: ATTEMPTS[attempt](lock if is_same_object else create()))
        with pytest.raises(NotOwner):
            lock.release()

    assert cell(lock.acquire)
    cell(waiter)
    cell(lock.release)
    wait_until(lambda: not lock.locked())  # a cancelled waiter withdraws in the background


def test_g6_a_second_release_never_frees_the_next_holder(lock: Lock) -> None:
    async def main() -> None:
        await lock.acquire_async()
        lock.release()
        lease = await asyncio.create_task(call(lock.acquire_async))
        with pytest.raises(NotOwner):
            lock.release()
        assert lease.held

    asyncio.run(main())


@pytest.mark.parametrize("options", [{"shared": True}, {"limit": 2}])
def test_g6_the_lease_must_be_exclusive(create: Callable[..., Lock], options: Any) -> None:
    lock = create(**options)
    lease = cell(lock.acquire)
    assert_rejected(lock)
    assert lease.held


def test_g6_the_lease_must_come_from_this_thread_and_object(
    create: Callable[..., Lock], lock: Lock
) -> None:
    with ThreadPoolExecutor(1) as pool:
        assert pool.submit(cell, lock.acquire).result()
        assert_rejected(lock)
        pool.submit(assert_rejected, create()).result()
        pool.submit(cell, lock.release).result()
    assert not lock.locked()


def test_g6_a_task_never_releases_the_lease_of_its_thread(lock: Lock) -> None:
    lock.acquire()
    assert_rejected(lock)
    lock.release()


def test_g6_a_block_keeps_its_lease(lock: Lock) -> None:
    for manager in lambda: lock, lock.acquire:
        with ExitStack() as stack:
            cell(lambda: stack.enter_context(manager()))  # noqa: B023 - it runs at once
            assert_rejected(lock)


def test_g6_a_reentrant_lock_must_be_held_once(client: Client) -> None:
    lock = client.rlock("a")
    _, inner = cell(lambda: (lock.acquire(), client.rlock("a").acquire()))
    assert_rejected(lock)
    inner.release()
    cell(lock.release)
    assert not lock.locked()


def test_g2_the_later_task_gets_the_loss(client: Client, lock: Lock) -> None:
    assert cell(lock.acquire)
    client.force_release("a")
    with pytest.raises(LockLost):
        cell(lock.release)


@pytest.mark.parametrize("run", [cell, lambda step: step()], ids=["task", "thread"])
def test_g6_the_release_of_a_lost_lease_never_frees_the_next_one(
    client: Client, lock: Lock, run: Any
) -> None:
    lost = run(lock.acquire).lost
    client.force_release("a")
    wait_until(lost.is_set)
    assert cell(lock.acquire)
    assert_rejected(lock)


def test_a_block_that_lost_its_lease_does_not_count(client: Client, lock: Lock) -> None:
    async def work() -> None:
        with pytest.raises(LockLost):
            async with lock:
                client.force_release("a")
                await asyncio.Event().wait()

    cell(work)
    assert cell(lock.acquire)
    cell(lock.release)


def test_leases_that_are_left_to_expire_do_not_pile_up(client: Client, lock: Lock) -> None:
    for _ in range(6):
        lost = cell(lock.acquire).lost
        client.force_release("a")
        wait_until(lost.is_set)
    gc.collect()  # frees the tasks
    gc.collect()  # frees their holds
    leases = [each for each in gc.get_objects() if isinstance(each, fencelock.Lease)]
    assert sum(each._client is client._native for each in leases) <= 2
