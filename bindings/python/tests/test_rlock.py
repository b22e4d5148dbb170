"""Tests of the reentrant lock."""

import _thread
import asyncio
import threading
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

import fencelock
from conftest import SLOW_ON_SERVERS
from fencelock import Client, InvalidArgument, LockLost, NotOwner
from support import HANG_TIMEOUT


def test_re_entry_counts_and_two_objects_agree(client: Client, other: Client, name: str) -> None:
    first, second = client.rlock(name), client.rlock(name)
    with first as outer, second as inner:
        assert outer.token == inner.token
        with first:
            assert other.lock(name).try_acquire() is None
        assert inner.held
        assert client.lock(name).try_acquire() is None  # a plain lock is not reentrant
    assert not outer.held
    assert not first.locked()


def test_acquire_and_release_as_threading_does(client: Client, name: str) -> None:
    lock = client.rlock(name)
    lock.acquire()
    assert lock.try_acquire() is not None
    lock.release()
    assert lock.locked()
    lock.release()
    assert not lock.locked()
    with pytest.raises(NotOwner) as error:
        lock.release()
    assert isinstance(error.value, RuntimeError)
    assert isinstance(error.value, InvalidArgument)


def test_g6_another_thread_is_another_owner(client: Client, name: str) -> None:
    lock = client.rlock(name)

    def intrude() -> None:
        with pytest.raises(fencelock.LockTimeout):
            lock.acquire(timeout=0.05)
        assert lock.try_acquire() is None
        with pytest.raises(NotOwner):
            lock.release()

    with lock as lease, ThreadPoolExecutor(1) as pool:
        pool.submit(intrude).result(HANG_TIMEOUT)
        assert lease.held


def test_g6_a_thread_never_inherits_from_a_dead_one(client: Client, name: str) -> None:
    # The system reuses the id of a dead thread at once.
    lock = client.rlock(name)
    thread = threading.Thread(target=lock.acquire)
    thread.start()
    thread.join()
    found: list[object] = []
    for _ in range(5):
        thread = threading.Thread(target=lambda: found.append(lock.try_acquire()))
        thread.start()
        thread.join()
    assert found == [None] * 5


def test_each_hold_is_released_once(client: Client, name: str) -> None:
    lock = client.rlock(name)
    outer = lock.acquire()
    inner = lock.acquire()
    inner.release()
    inner.release()
    assert not inner.held and outer.held
    with pytest.raises(LockLost, match=f'^lock "{name}": this hold was released'):
        inner.check()
    with lock as again:
        again.release()  # leaving the block must not release the outer hold
    assert outer.held
    # Any thread that has the lease may release it.
    with ThreadPoolExecutor(1) as pool:
        pool.submit(outer.release).result(HANG_TIMEOUT)
    assert not lock.locked()


def test_g1_no_owner_re_enters_a_lease_that_its_client_broke(client: Client, name: str) -> None:
    lock = client.rlock(name)
    broken = lock.acquire()
    client.force_release(name)
    with pytest.raises(LockLost):
        lock.acquire()
    assert lock.acquire().token > broken.token


@pytest.mark.parametrize("url", SLOW_ON_SERVERS, indirect=True)
def test_re_entry_finds_a_loss(client: Client, other: Client, name: str) -> None:
    lock = client.rlock(name)
    with pytest.raises(LockLost), lock as lease:
        other.force_release(name)
        with pytest.raises(LockLost):
            lease.renew()
        with pytest.raises(LockLost), lock:
            raise AssertionError("the body must not run")
        raise lease_lost(lease)
    with lock as lease:  # afterwards, the lock works again
        assert lease.held


def lease_lost(lease: fencelock.Lease) -> LockLost:
    try:
        lease.check()
    except LockLost as error:
        return error
    raise AssertionError("not lost")


def test_tasks_are_owners(client: Client, name: str) -> None:
    lock = client.rlock(name)
    inside = 0

    async def work() -> None:
        nonlocal inside
        async with lock as outer:
            inside += 1
            assert inside == 1
            await asyncio.sleep(0)
            async with lock as inner:
                assert inner.token == outer.token
                await asyncio.sleep(0)
            assert outer.held
            inside -= 1

    async def main() -> None:
        await asyncio.gather(*(work() for _ in range(10)))
        lease = await asyncio.wait_for(lock.acquire_async(), HANG_TIMEOUT)
        again = await asyncio.wait_for(lock.try_acquire_async(), HANG_TIMEOUT)
        assert again is not None and again.token == lease.token
        await lock.release_async()
        await lock.release_async()
        with pytest.raises(NotOwner):
            await lock.release_async()

    asyncio.run(main())
    assert not lock.locked()


def test_a_nested_body_is_cancelled_once_and_raises_lock_lost(client: Client, name: str) -> None:
    lock = client.rlock(name, ttl=0.3, renew=False)

    async def main() -> None:
        with pytest.raises(LockLost):
            async with lock, lock:
                await asyncio.sleep(60)
        task = asyncio.current_task()
        assert task is not None and task.cancelling() == 0
        await asyncio.sleep(0)

    asyncio.run(main())


def test_g6_a_thread_that_threading_did_not_start_never_inherits(client: Client, name: str) -> None:
    lock = client.rlock(name)
    found: list[object] = []

    def run(work: Callable[[], object]) -> None:
        ended = threading.Event()

        def body() -> None:
            found.append(work())
            ended.set()

        _thread.start_new_thread(body, ())
        assert ended.wait(HANG_TIMEOUT)
        time.sleep(0.01)  # until the id of the thread is free

    run(lock.acquire)
    for _ in range(5):
        run(lock.try_acquire)
        run(lambda: lock.held)
    assert found[1:] == [None, False] * 5


@pytest.mark.slow
def test_an_expired_fixed_lease_does_not_prevent_a_new_acquire(client: Client, name: str) -> None:
    once_a_minute = client.rlock(name, ttl=0.2, renew=False)
    tokens = []
    for _ in range(3):
        lease = once_a_minute.acquire(timeout=HANG_TIMEOUT)
        assert once_a_minute.held
        tokens.append(lease.token)
        assert lease.lost.wait(HANG_TIMEOUT)
        assert not once_a_minute.held
    assert tokens == sorted(set(tokens))


def test_held_tells_whether_this_owner_holds_the_lock(client: Client, name: str) -> None:
    lock = client.rlock(name)
    assert not lock.held
    with lock, ThreadPoolExecutor(1) as pool:
        assert lock.held and client.rlock(name).held
        assert not pool.submit(lambda: lock.held).result(HANG_TIMEOUT)
    assert not lock.held


def test_g1_a_reader_never_waits_for_itself(client: Client, other: Client, name: str) -> None:
    reader, writer = client.rlock(name, shared=True), client.rlock(name)
    with reader as lease, reader as again:
        assert lease.token == again.token
        assert writer.try_acquire() is None
        with pytest.raises(InvalidArgument, match="wait for itself"):
            writer.acquire()
        other.lock(name, shared=True).acquire().release()
    with writer as lease, reader as again:
        assert lease.token == again.token
        assert other.lock(name, shared=True).try_acquire() is None


def lose_unnoticed(client: Client, lease: fencelock.Lease) -> None:
    """Ends the lease. The client finds out, but the lease's owner doesn't."""
    client.force_release(lease.name)
    with ThreadPoolExecutor(1) as pool:
        assert isinstance(pool.submit(lease.renew).exception(), LockLost)


def expect_loss(call: Callable[[], object]) -> None:
    with pytest.raises(LockLost):
        call()


REPORTS: dict[str, Callable[[fencelock.Lock, fencelock.Lease], object]] = {
    "lock.held": lambda lock, _: lock.held,
    "lease.held": lambda _, lease: lease.held,
    "remaining": lambda _, lease: lease.remaining,
    "is_set": lambda _, lease: lease.lost.is_set(),
    "wait": lambda _, lease: lease.lost.wait(),
    "check": lambda _, lease: expect_loss(lease.check),
    "renew": lambda _, lease: expect_loss(lease.renew),
    "release": lambda lock, _: expect_loss(lock.release),
    "acquire": lambda lock, _: expect_loss(lock.acquire),
}


@pytest.mark.parametrize("report", REPORTS)
def test_an_owner_that_has_seen_its_loss_starts_afresh(report: str) -> None:
    with fencelock.connect("memory:") as client:
        lock = client.rlock("a")
        outer = lock.acquire()
        lock.acquire()
        lose_unnoticed(client, outer)
        REPORTS[report](lock, outer)
        for _ in range(3):
            assert lock.acquire().token > outer.token
            assert lock.held and not outer.held
            lock.release()
            assert not lock.locked()
        with pytest.raises(LockLost):
            lock.release()  # the outer code didn't have the lock all the time


def test_a_task_starts_afresh_after_its_block_has_lost_the_lock() -> None:
    async def main(client: Client) -> None:
        lock = client.rlock("a")
        with pytest.raises(LockLost):
            async with lock as lease, lock:
                lose_unnoticed(client, lease)
                assert not lock.held
                with pytest.raises(LockLost):
                    await lock.acquire_async()
        async with lock:
            assert lock.held

    with fencelock.connect("memory:") as client:
        asyncio.run(main(client))


def test_g2_only_the_owners_own_check_counts_as_seeing_the_loss() -> None:
    with fencelock.connect("memory:") as client:
        lock = client.rlock("a")
        outer = lock.acquire()
        lose_unnoticed(client, outer)
        with client.lock("a"), client.rlock("b"):
            assert "not held" in repr(outer)
        with pytest.raises(LockLost), lock:
            raise AssertionError("the body would rely on stale reads of the outer code")
        expect_loss(lock.release)


@pytest.mark.parametrize("method", ["acquire_async", "try_acquire_async"])
def test_g1_callbacks_of_a_loop_cannot_share_an_rlock(
    client: Client, name: str, method: str
) -> None:
    """Tornado's `gen.coroutine` runs its steps in such callbacks, which have no task."""

    async def in_callback(lock: fencelock.Lock) -> fencelock.Lease:
        loop = asyncio.get_running_loop()
        started: asyncio.Future[Awaitable[fencelock.Lease]] = loop.create_future()

        def callback() -> None:
            try:
                started.set_result(getattr(lock, method)())
            except InvalidArgument as error:
                started.set_exception(error)

        loop.call_soon(callback)
        return await (await started)

    with pytest.raises(InvalidArgument, match=r"no current task.*Use `client.lock` instead"):
        asyncio.run(in_callback(client.rlock(name)))
    asyncio.run(in_callback(client.lock(name))).release()
    # Before a loop runs, the caller is its thread.
    asyncio.run(getattr(client.rlock(name), method)())
    client.rlock(name).release()
