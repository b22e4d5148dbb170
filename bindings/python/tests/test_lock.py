"""Locks and leases in threads. Each test is named after the guarantee that it checks."""

import functools
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import fencelock
from conftest import SLOW_ON_SERVERS
from fencelock import Client
from support import HANG_TIMEOUT, wait_until


def test_g1_at_most_one_lease_is_held(client: Client, other: Client, name: str) -> None:
    inside = 0
    counter = 0

    def work(number: int) -> None:
        nonlocal inside, counter
        lock = (client, other)[number % 2].lock(name, fair=True)
        for _ in range(25):
            with lock as lease:
                inside += 1
                assert inside == 1
                value = counter
                time.sleep(0)
                counter = value + 1
                assert lease.held
                inside -= 1

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(work, range(8)))
    assert counter == 200


@pytest.mark.parametrize("url", SLOW_ON_SERVERS, indirect=True)
def test_g1_threads_that_share_one_lock_object_exclude_each_other(
    client: Client, name: str
) -> None:
    lock = client.lock(name, timeout=2)
    entered = threading.Event()
    leave = threading.Event()

    def work() -> int:
        with lock as lease:
            entered.set()
            assert leave.wait(HANG_TIMEOUT)
            assert lease.held  # the timeout in the other thread did not touch it
            return lease.token

    with ThreadPoolExecutor(1) as pool:
        token = pool.submit(work)
        assert entered.wait(HANG_TIMEOUT)
        with pytest.raises(fencelock.LockTimeout), lock:
            raise AssertionError("the body must not run")
        assert lock.try_acquire() is None
        leave.set()
        with lock.acquire(timeout=HANG_TIMEOUT) as lease:
            assert lease.token > token.result(HANG_TIMEOUT)


def has_queue(client: Client, name: str, length: int) -> bool:
    return len(client.inspect(name).queue) == length


def test_g5_fair_waiters_are_served_in_order(client: Client, other: Client, name: str) -> None:
    order: list[int] = []

    def work(number: int) -> None:
        with (client, other)[number % 2].lock(name, fair=True):
            order.append(number)

    # The server sees two waiters of each client.
    with ThreadPoolExecutor(4) as pool:
        first = client.lock(name, fair=True).acquire()
        for number in range(4):
            pool.submit(work, number)
            wait_until(functools.partial(has_queue, client, name, number + 1))
        first.release()
    assert order == list(range(4))


def test_g5_a_crowd_waits_in_its_client_in_order(client: Client, other: Client, name: str) -> None:
    def work() -> int:
        with client.lock(name, fair=True) as lease:
            return lease.token

    with ThreadPoolExecutor(20) as pool:
        first, waiters = other.lock(name).acquire(), []
        for number in range(20):
            waiters.append(pool.submit(work))
            wait_until(functools.partial(has_queue, client, name, number + 1))
        assert has_queue(other, name, 2)
        first.release()
    tokens = [waiter.result() for waiter in waiters]
    assert tokens == sorted(tokens)


@pytest.mark.slow
def test_g7_a_lease_outlives_its_client_object(url: str, name: str) -> None:
    lease = fencelock.connect(url).lock(name, ttl=3.0).acquire()
    assert not lease.lost.wait(3.5)
    assert lease.held
    lease.release()


def test_g8_release_may_be_repeated(client: Client, name: str) -> None:
    lease = client.lock(name).acquire()
    lease.release()
    assert not lease.held
    lease.release()
    assert not lease.lost.is_set()
    with pytest.raises(fencelock.LockLost, match="released"):
        lease.check()
    with pytest.raises(fencelock.LockLost):
        lease.__enter__()


def test_a_lease_may_be_released_by_another_thread(client: Client, name: str) -> None:
    lease = client.lock(name).acquire()
    with ThreadPoolExecutor(1) as pool:
        pool.submit(lease.release).result(HANG_TIMEOUT)
    assert not lease.held
    assert not client.lock(name).locked()


@pytest.mark.parametrize("url", SLOW_ON_SERVERS, indirect=True)
def test_g13_closing_a_client_ends_waits_and_keeps_held_locks(
    url: str, other: Client, name: str
) -> None:
    client = fencelock.connect(url)
    lease = client.rlock(name).acquire()
    with ThreadPoolExecutor(1) as pool:
        wait = pool.submit(client.lock(name).acquire)
        wait_until(lambda: client.inspect(name).queue)
        client.close()
        with pytest.raises(fencelock.Closed):
            wait.result(HANG_TIMEOUT)
    assert client.closed
    client.close()
    with client.rlock(name):
        assert other.lock(name).try_acquire() is None
    lease.release()
    with pytest.raises(fencelock.Closed):
        client.lock(name).acquire()
    with pytest.raises(fencelock.Closed):
        client.inspect(name)
    assert other.lock(name).try_acquire() is not None


def test_close_during_calls_from_20_threads(url: str, name: str) -> None:
    client = fencelock.connect(url)
    calls = 0

    def work(number: int) -> None:
        nonlocal calls
        lock = client.lock(f"{name}/{number % 3}")
        while True:
            try:
                with lock:
                    calls += 1
                lock.locked()
                client.inspect(name)
            except fencelock.Closed, fencelock.LockLost:
                if client.closed:
                    return
                raise

    with ThreadPoolExecutor(20) as pool:
        works = [pool.submit(work, number) for number in range(20)]
        wait_until(lambda: calls > 100)
        client.close()
        for done in works:
            done.result(HANG_TIMEOUT)


def test_inspect_list_and_force_release(client: Client, other: Client, name: str, url: str) -> None:
    assert client.inspect(name) == fencelock.LockInfo(
        name, "free", None, None, None, None, None, ()
    )
    lease = client.lock(name, ttl=20, metadata="first").acquire(timeout=0)
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(other.lock(name, metadata="second").acquire)
        wait_until(lambda: client.inspect(name).queue)
        info = other.inspect(name)
        assert (info.name, info.state, info.owner) == (name, "held", lease.owner)
        assert (info.token, info.metadata) == (lease.token, "first")
        assert info.held_ms is not None and info.held_ms >= 0
        if url.startswith("zookeeper:"):
            assert info.ttl_left_ms is None
        else:
            assert info.ttl_left_ms is not None and 0 < info.ttl_left_ms <= 20_000
        (waiter,) = info.queue
        assert len(waiter.owner) == 32 and waiter.owner != lease.owner
        assert waiter.metadata == "second" and waiter.waiting_ms >= 0
        assert name in [found.name for found in client.list()]
        with pytest.raises(AttributeError):
            info.state = "free"  # type: ignore[misc]

        assert other.force_release(name)
        next_lease = waiting.result(HANG_TIMEOUT)
    assert next_lease.token > lease.token
    with pytest.raises(fencelock.LockLost):
        lease.release()
    next_lease.release()
    assert not client.force_release(name)
    assert name not in [found.name for found in client.list()]


@pytest.mark.parametrize("url", ["redis"], indirect=True)
def test_g1_forcing_one_own_name_hands_no_other_on(
    client: Client, other: Client, name: str
) -> None:
    """A program that forces each name in turn would otherwise end a successor's lease."""
    lease = client.lock_all([name, f"{name}2"], ttl=3600).acquire()
    client.force_release(name)
    with pytest.raises(fencelock.LockTimeout):
        other.lock(f"{name}2").acquire(timeout=0.2)
    with pytest.raises(fencelock.LockLost):
        lease.release()


def test_g2_lost_has_no_truth_value(client: Client, name: str) -> None:
    lease = client.lock(name).acquire()
    with pytest.raises(TypeError, match="is_set"):
        _ = lease.lost or threading.Event()
    client.force_release(name)
    assert lease.lost.is_set()
    with pytest.raises(TypeError, match="is_set"):
        bool(lease.lost)


def test_the_default_metadata_names_the_language(client: Client, name: str) -> None:
    with client.lock(name):
        metadata = client.inspect(name).metadata
    assert metadata is not None and "lang=python" in metadata
