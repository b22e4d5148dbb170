"""Leases that are dropped without a release. The lock must stay held."""

import asyncio
import gc
import logging
import threading
import uuid
from collections.abc import Callable

import pytest

import fencelock
from fencelock import Client, Lock
from support import HANG_TIMEOUT


def if_try_acquire(lock: Lock) -> None:
    if lock.try_acquire():
        pass


def acquire_alone(lock: Lock) -> None:
    lock.acquire()


def variable_of_a_function(lock: Lock) -> None:
    lease = lock.acquire()
    assert lease.held


def deleted(lock: Lock) -> None:
    lease = lock.acquire()
    del lease


def in_a_cycle(lock: Lock) -> None:
    cycle: list[object] = [lock.acquire()]
    cycle.append(cycle)
    del cycle
    gc.collect()


def in_a_traceback(lock: Lock) -> None:
    def work() -> None:
        lease = lock.acquire()
        raise KeyError(lease.name)

    with pytest.raises(KeyError):
        work()
    gc.collect()


def awaited(lock: Lock) -> None:
    async def main() -> None:
        if await lock.try_acquire_async():
            pass

    asyncio.run(main())


@pytest.mark.parametrize(
    "forget",
    [
        *(if_try_acquire, acquire_alone, variable_of_a_function, deleted),
        *(in_a_cycle, in_a_traceback, awaited),
    ],
)
def test_g1_a_forgotten_lease_stays_held_and_is_named(
    forget: Callable[[Lock], None],
    name: str,
    caplog: pytest.LogCaptureFixture,
) -> None:
    space = f"memory:{uuid.uuid4()}"
    with fencelock.connect(space) as other, caplog.at_level(logging.WARNING, "fencelock"):
        client = fencelock.connect(space)
        forget(client.lock(name))
        (record,) = [record for record in caplog.records if name in record.getMessage()]
        assert f'"{name}" stays held' in record.getMessage()
        assert "`with lock:`" in record.getMessage()
        assert record.levelno == logging.WARNING
        assert other.lock(name).try_acquire() is None
        client.close(force=True)
        other.lock(name).acquire(timeout=HANG_TIMEOUT).release()


def test_g1_one_job_at_a_time_under_if_try_acquire(client: Client, name: str) -> None:
    inside = threading.Event()
    leave = threading.Event()

    def job() -> None:
        if client.lock(name).try_acquire():
            inside.set()
            assert leave.wait(HANG_TIMEOUT)

    first = threading.Thread(target=job)
    first.start()
    assert inside.wait(HANG_TIMEOUT)
    assert client.lock(name).try_acquire() is None
    leave.set()
    first.join()


@pytest.mark.slow
def test_g2_a_forgotten_lease_is_renewed(client: Client, other: Client, name: str) -> None:
    client.lock(name, ttl=3.0).acquire()
    with pytest.raises(fencelock.LockTimeout):
        other.lock(name).acquire(timeout=4)


def test_a_forgotten_lease_that_is_not_renewed_ends(client: Client, name: str) -> None:
    client.lock(name, ttl=0.3, renew=False).acquire()
    client.lock(name, ttl=0.9, max_hold=1.2).acquire(timeout=HANG_TIMEOUT)
    client.lock(name).acquire(timeout=HANG_TIMEOUT).release()


def test_leases_that_have_ended_are_dropped_quietly(
    client: Client, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    with caplog.at_level(logging.WARNING, "fencelock"):
        client.lock(name).acquire().release()
        with client.lock(name), client.lock(name + "/2").acquire():
            pass
        with client.rlock(name), client.rlock(name):
            pass
        assert client.lock(name).try_acquire() is not None  # the only forgotten lease
    forgotten = [line for line in caplog.messages if name in line and "stays held" in line]
    assert len(forgotten) == 1


def test_a_wait_for_the_loss_does_not_keep_a_released_lease(client: Client, name: str) -> None:
    lease = client.lock(name).acquire()
    lost = lease.lost
    waiting = threading.Thread(target=lost.wait)
    waiting.start()
    lease.release()
    waiting.join(HANG_TIMEOUT)
    assert not waiting.is_alive()
    assert not lost.is_set()
