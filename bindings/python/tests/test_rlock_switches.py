"""Another thread ends a hold of a reentrant lock while its owner enters again.

A tracer forces each order of the two threads' lines, so no test depends on the scheduler.
"""

import asyncio
import itertools
import sys
import threading
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from types import FrameType
from typing import Any
from unittest.mock import Mock

import pytest

import fencelock
from fencelock import (
    Client,
    InvalidArgument,
    Lease,
    Lock,
    LockTimeout,
    _hold,
    _lease_lookup,
    _owner_record,
)
from support import HANG_TIMEOUT, RedisServer, wait_until

TRACED_FILES = {module.__file__ for module in (_hold, _lease_lookup, _owner_record)}


@pytest.fixture
def client() -> Iterator[Client]:
    client = fencelock.connect(f"memory:{uuid.uuid4()}")
    yield client
    client.close(force=True)


@contextmanager
def at_line(number: int, action: Callable[[], object]) -> Iterator[None]:
    """Runs the action before this thread's line of that number, of those in the traced files."""
    lines, before = itertools.count(), sys.gettrace()

    def trace(frame: FrameType, event: str, _: object) -> Any:
        if event == "line" and next(lines) == number:
            action()
        return trace if frame.f_code.co_filename in TRACED_FILES else None

    sys.settrace(trace)
    try:
        yield
    finally:
        sys.settrace(before)


class Switch:
    """Pauses the owner at one line, and meanwhile runs a worker up to one of its lines."""

    def __init__(self, pool: ThreadPoolExecutor, owner_line: int, worker_line: int) -> None:
        self._pool, self._owner_line, self._worker_line = pool, owner_line, worker_line
        self.has_paused_owner = self.has_paused_worker = False

    def run(self, owner: Callable[[], Any], worker: Callable[[], Any]) -> tuple[Any, Any]:
        """Returns the results of both, once the worker has ended too."""
        start, paused, resume = threading.Event(), threading.Event(), threading.Event()

        def pause_owner() -> None:
            self.has_paused_owner = True
            start.set()
            assert paused.wait(HANG_TIMEOUT)

        def pause_worker() -> None:
            self.has_paused_worker = True
            paused.set()
            assert resume.wait(HANG_TIMEOUT)

        def work() -> Any:
            assert start.wait(HANG_TIMEOUT)
            try:
                with at_line(self._worker_line, pause_worker):
                    return worker()
            finally:
                paused.set()

        working = self._pool.submit(work)
        try:
            with at_line(self._owner_line, pause_owner):
                result = owner()
        finally:
            start.set()
            resume.set()
        return result, working.result(HANG_TIMEOUT)


def each_switch() -> Iterator[Switch]:
    with ThreadPoolExecutor(1) as pool:
        for owner_line in itertools.count():
            for worker_line in itertools.count():
                yield (switch := Switch(pool, owner_line, worker_line))
                if not switch.has_paused_worker:
                    break
            if not switch.has_paused_owner:
                assert owner_line > 5 and worker_line > 5, "the tracer has missed the code"
                return


def assert_ends_with(lock: Lock, *holds: Lease | None) -> None:
    """Checks that the owner has the lock until it has released exactly these holds."""
    for hold in filter(None, holds):
        assert hold.held and lock.locked(), "the body runs unlocked"
        assert lock.held, "the owner's hold was forgotten"
        lock.release()
    assert not lock.held
    wait_until(lambda: not lock.locked())


@pytest.mark.parametrize("kind", ["exclusive", "shared", "held twice"])
def test_g1_a_release_by_another_thread_never_ends_the_owners_new_hold(
    client: Client, kind: str
) -> None:
    for switch in each_switch():
        # Without a wait, because the paused worker may not have sent its release yet.
        lock = client.rlock(uuid.uuid4().hex, shared=kind == "shared", timeout=0)
        first = lock.acquire() if kind == "held twice" else None
        given = lock.acquire()

        def enter(lock: Lock = lock) -> Lease | None:
            try:
                return lock.acquire()
            except LockTimeout:
                assert kind == "exclusive"
                return None

        inner, _ = switch.run(enter, given.release)
        assert_ends_with(lock, inner, first)


def test_g6_two_threads_that_release_the_last_holds_free_the_lock(client: Client) -> None:
    for switch in each_switch():
        lock = client.rlock(uuid.uuid4().hex)
        switch.run(lock.acquire().release, lock.acquire().release)
        assert_ends_with(lock)


def test_g12_either_the_owner_enters_again_or_another_thread_detaches(client: Client) -> None:
    for switch in each_switch():
        lock = client.rlock(uuid.uuid4().hex, timeout=0)
        given = lock.acquire()

        def unless_rejected(call: Callable[[], Any]) -> Callable[[], Any]:
            def run() -> Any:
                try:
                    return call()
                except InvalidArgument, LockTimeout:
                    return None

            return run

        inner, detached = switch.run(unless_rejected(lock.acquire), unless_rejected(given.detach))
        if detached:
            assert inner is None, "the body runs unlocked"
            client.resume(detached).release()
        else:
            assert_ends_with(lock, inner, given)


def each_stall() -> Iterator[Switch]:
    """Yields switches that stall the worker at each line, before the owner has begun."""
    with ThreadPoolExecutor(1) as pool:
        for worker_line in itertools.count():
            yield (switch := Switch(pool, 0, worker_line))
            if not switch.has_paused_worker:
                assert worker_line > 5, "the tracer has missed the code"
                return


def test_a_block_whose_hold_another_thread_releases_is_no_reason_to_reject_a_wait(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The wait itself would last forever, because the stalled worker hasn't sent its release.
    monkeypatch.setattr("fencelock._lock.wait_for_lease", Mock(side_effect=InterruptedError))
    for switch in each_stall():
        lock = client.rlock(uuid.uuid4().hex)
        with asyncio.run(lock.acquire_async()) as given:

            def enter(lock: Lock = lock) -> Lease | None:
                with suppress(InterruptedError):
                    return lock.acquire()
                return None

            inner, _ = switch.run(enter, given.release)
        assert_ends_with(lock, inner)


def test_g7_a_detach_that_stalls_for_a_ttl_spares_the_owners_next_hold(client: Client) -> None:
    for switch in each_stall():
        lock = client.rlock(uuid.uuid4().hex, timeout=0)
        given = lock.acquire()

        def enter(lock: Lock = lock, given: Lease = given) -> Lease | None:
            if given.held:
                return None
            client.force_release(lock.name)  # as the ttl would
            return lock.acquire()

        if second := switch.run(enter, given.detach)[0]:
            assert_ends_with(lock, second)


def test_g12_entering_during_slow_detaches_fails_until_all_of_them_have_failed(
    own_redis: RedisServer,
) -> None:
    async def main(lock: Lock) -> None:
        async with lock as lease:
            with own_redis.frozen():
                detaches = [asyncio.ensure_future(lease.detach_async()) for _ in range(2)]
                await asyncio.sleep(0)
                for detach in detaches:
                    assert await lock.try_acquire_async() is None
                    with pytest.raises(InvalidArgument, match="being detached"):
                        await lock.acquire_async()
                    detach.cancel()
                    await asyncio.wait([detach])
                async with lock as inner:
                    assert inner.held

    with fencelock.connect(own_redis.url) as client:
        asyncio.run(main(client.rlock("a", ttl=600)))
