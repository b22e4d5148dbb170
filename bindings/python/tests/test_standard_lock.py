"""The habits of ``threading``, redis-py and kazoo work on ``lock`` and ``rlock``."""

import asyncio
import gc
import threading
import unittest
import weakref
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from typing import Any
from unittest.mock import MagicMock

import pytest

import fencelock
from fencelock import Client, InvalidArgument, Lock, LockLost, LockTimeout, NotOwner
from support import HANG_TIMEOUT, Program, RedisServer

INAPPLICABLE = {
    "test_timeout": "a timeout raises, so unchecked code never runs unlocked; 10 years at most",
    "test_state_after_timeout": "a timeout raises",
    "test_repr": "the state is on the server, and repr does no I/O",
    "test_locked_repr": "the same",
    "test_at_fork_reinit": "it calls a private method of CPython",
    "test__is_owned": "the same",
    "test_recursion_count": "the same",
    "test_release_save_unacquired": "the same",
}
"""The tests of CPython that can't apply, and why."""
RELEASE_IN_ANOTHER_THREAD = {"test_different_thread", "test_reacquire"}
"""In ``LockTests``, these tests free the lease of another thread, which fencelock forbids."""

CPYTHON_TESTS = """
import logging, sys, unittest, uuid
from test import lock_tests
import fencelock

logging.disable()  # some tests never release
client = fencelock.connect(sys.argv[1])

class Tests(getattr(lock_tests, sys.argv[3])):
    locktype = staticmethod(lambda: getattr(client, sys.argv[2])(str(uuid.uuid4())))

result = unittest.TestResult()
unittest.TestSuite(map(Tests, sys.argv[4:])).run(result)
assert result.wasSuccessful(), result.errors + result.failures
"""


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "tests"), [("lock", "LockTests"), ("rlock", "RLockTests")])
def test_cpythons_own_lock_tests_pass(url: str, kind: str, tests: str) -> None:
    suite = pytest.importorskip("test.lock_tests", reason="this Python comes without its tests")
    names = set(unittest.TestLoader().getTestCaseNames(getattr(suite, tests))) - INAPPLICABLE.keys()
    if kind == "lock":
        names -= RELEASE_IN_ANOTHER_THREAD
    assert len(names) >= 10
    with Program(CPYTHON_TESTS, url, kind, tests, *names) as program:
        program.end()


@pytest.fixture(params=["lock", "rlock"])
def lock(request: pytest.FixtureRequest) -> Iterator[Lock]:
    with fencelock.connect("memory:") as client:
        yield getattr(client, request.param)("a")


def test_g6_a_thread_releases_only_its_own_lease(lock: Lock) -> None:
    lease = lock.acquire()
    with ThreadPoolExecutor(1) as pool:
        assert pool.submit(lambda: lock.acquire(False)).result() is False
        assert isinstance(pool.submit(lock.acquire, True, 0.01).exception(), LockTimeout)
        assert isinstance(pool.submit(lock.release).exception(), NotOwner)
    assert lease.held
    lock.release()
    assert not lock.locked()
    with pytest.raises(RuntimeError):
        lock.release()


def test_g6_a_task_releases_only_its_own_lease_also_after_wait_for(lock: Lock) -> None:
    async def intrude() -> None:
        assert await lock.acquire_async(blocking=False) is False
        with pytest.raises(NotOwner):
            await lock.release_async()

    async def main() -> None:
        for blocking in True, False:
            assert await asyncio.wait_for(lock.acquire_async(blocking), HANG_TIMEOUT)
            await asyncio.create_task(intrude())
            await asyncio.wait_for(lock.release_async(), HANG_TIMEOUT)
            assert not lock.locked()

    asyncio.run(main())


def test_g6_a_late_release_never_frees_the_next_holder(
    client: Client, other: Client, name: str
) -> None:
    lock = client.lock(name)
    lock.acquire()
    other.force_release(name)
    with ThreadPoolExecutor(1) as pool:
        successor = pool.submit(lock.acquire).result()
        with pytest.raises(LockLost):
            lock.release()
        assert client.inspect(name).token == successor.token
        pool.submit(lock.release).result()


def test_a_semaphore_releases_its_latest_open_lease(client: Client, name: str) -> None:
    lock = client.lock(name, limit=3)
    leases = [lock.acquire() for _ in range(3)]
    leases[2].release()
    lock.release()
    assert [lease.held for lease in leases] == [True, False, False]
    lock.release()


def test_a_block_ends_the_lease_that_its_body_has_acquired_again(lock: Lock) -> None:
    with lock:
        for _ in range(2):
            lock.release()
            assert not lock.locked()
            lock.acquire()
    assert not lock.locked()


def test_a_condition_can_use_the_lock(client: Client, name: str) -> None:
    lock: Any = client.lock(name)
    condition = threading.Condition(lock)
    with condition:
        assert not condition.wait(0.001)
    assert not lock.locked()


def test_the_defaults_of_other_locks_can_be_passed_on(lock: Lock) -> None:
    for arguments in (True, -1), (False, -1), (False, None):
        assert lock.acquire(*arguments)
        lock.release()


def test_g10_a_mistaken_call_never_leaves_the_lock_held(lock: Any) -> None:
    async def main() -> None:
        for acquire in lock.acquire, lock.acquire_async:
            for seconds in 5, 1, 0.5, timedelta(seconds=5):
                with pytest.raises(TypeError, match="timeout="):
                    acquire(seconds)
            with pytest.raises(ValueError, match="either"):
                acquire(False, 1)
        for acquire in lock.acquire, lock.try_acquire:
            with pytest.raises(TypeError, match="acquire_async"):
                await acquire()
            assert not lock.locked()

    asyncio.run(main())


def test_a_shared_lock_object_keeps_no_ended_task(lock: Lock) -> None:
    async def work() -> weakref.ref[Any]:
        async with lock:
            return weakref.ref(asyncio.current_task())

    task = asyncio.run(work())
    gc.collect()
    assert task() is None


def test_each_time_may_be_a_timedelta() -> None:
    hour, zero = timedelta(hours=1), timedelta()
    with fencelock.connect("memory:", connect_timeout=hour, request_timeout=hour) as client:
        lock = client.lock("a", ttl=hour, timeout=zero, max_hold=48 * hour, min_hold=hour)
        with lock.acquire(timeout=hour) as lease, lease.transaction(MagicMock(), timeout=hour):
            assert 3000 < lease.remaining <= 3600
            lease.renew(2 * hour)
            assert lease.remaining > 3600 and not lease.lost.wait(zero)
        with pytest.raises(InvalidArgument, match="100 ms to 24 h"):
            client.lock("a", ttl=-hour)


def test_g1_a_dispatcher_gets_a_new_permit_each_time(client: Client, name: str) -> None:
    lock = client.lock(name, limit=2)
    first, second = lock.acquire(), lock.acquire()
    assert first.token != second.token and lock.try_acquire() is None
    with ThreadPoolExecutor(1) as pool:
        pool.submit(first.release).result()
    with lock.acquire(timeout=HANG_TIMEOUT), second:
        assert lock.try_acquire() is None


def test_locked_needs_no_server_for_a_name_that_its_client_holds(client: Client, name: str) -> None:
    lease, lock = client.lock(name).acquire(), client.lock(name)
    client.close()
    assert lock.locked() and asyncio.run(lock.locked_async())
    lease.release()
    with pytest.raises(fencelock.Closed):
        lock.locked()


@pytest.mark.slow
def test_a_stall_does_not_skip_a_guarded_release(own_redis: RedisServer) -> None:
    with fencelock.connect(own_redis.url) as client:
        lock = client.lock("a", ttl=3600)
        with lock, own_redis.frozen():
            assert lock.locked() and asyncio.run(lock.locked_async())
            with pytest.raises(fencelock.Unavailable):
                client.lock("b").locked()
