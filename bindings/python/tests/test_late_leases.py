"""G7: a lease that its caller never gets is released at once, and leaves no cooldown.

The host gives no help: it keeps every object, and its loop stops after the cancellation.
"""

import asyncio
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from types import FrameType
from unittest.mock import MagicMock, Mock

import pytest
import sqlalchemy

from conftest import native_hook
from fencelock import Client, Lease, Lock
from support import HANG_TIMEOUT, wait_until

Loop = asyncio.AbstractEventLoop


@pytest.fixture
def lock(url: str, client: Client, name: str) -> Lock:
    return client.lock(name, min_hold=None if url.startswith("zookeeper") else 3600)


@pytest.fixture
def loop() -> Iterator[Loop]:
    with closing(asyncio.new_event_loop()) as loop:
        yield loop


@pytest.fixture(autouse=True)
def tracer() -> Iterator[None]:
    """Keeps the variables of all frames that end, as the tracebacks in a tracer's spans do."""
    kept: list[object] = []

    def keep(frame: FrameType, _: str, __: object) -> None:
        if frame.f_globals.get("__package__") == "fencelock":
            kept.extend(frame.f_locals.values())

    sys.setprofile(keep)
    yield
    sys.setprofile(None)


def start_waiting(loop: Loop, lock: Lock, other: Client) -> asyncio.Task[Lease]:
    """Returns a task that waits in the lock's queue. The loop has stopped."""
    waiter = loop.create_task(lock.acquire_async())
    while not other.inspect(lock.name).queue:
        loop.run_until_complete(asyncio.sleep(0.002))
    return waiter


def step(loop: Loop) -> None:
    """Runs the loop once: its waiting callbacks, then those of its sockets, then its timers."""
    loop.stop()
    loop.run_forever()


def assert_becomes_free(other: Client, name: str) -> None:
    wait_until(lambda: other.inspect(name).state != "held")
    assert other.inspect(name).state == "free"


@pytest.mark.parametrize("lease_is", ["in the queue", "in the loop", "in the future"])
def test_g7_a_cancelled_acquire_releases_its_lease(
    client: Client, other: Client, name: str, lock: Lock, loop: Loop, lease_is: str
) -> None:
    holder = other.lock(name).acquire()
    waiter = start_waiting(loop, lock, other)

    def hand_over() -> None:
        holder.release()
        wait_until(lambda: client._native.holds(name))
        assert client.inspect(name).state == "held"  # the lease reaches the queue meanwhile

    if lease_is == "in the queue":
        loop.call_soon(hand_over)
        waiter.cancel()
    else:
        hand_over()
        if lease_is == "in the loop":
            loop.call_soon(waiter.cancel)
        else:
            loop.call_later(0, waiter.cancel)
        step(loop)
    step(loop)
    assert waiter.cancelled()
    assert_becomes_free(other, name)


@pytest.mark.parametrize("url", ["memory"], indirect=True)
def test_g7_a_lease_on_its_way_to_the_queue_is_released(
    other: Client, name: str, lock: Lock, loop: Loop, monkeypatch: pytest.MonkeyPatch
) -> None:
    paused, meet = native_hook("paused_for_test"), native_hook("meet_for_test")
    call = paused(lock._acquire_call(HANG_TIMEOUT))
    monkeypatch.setattr(lock, "_acquire_call", lambda _: call)
    release = threading.Thread(target=other.lock(name).acquire().release)
    waiter = start_waiting(loop, lock, other)
    release.start()
    meet()
    try:
        waiter.cancel()
        step(loop)
    finally:
        meet()
    release.join()
    assert waiter.cancelled()
    assert_becomes_free(other, name)


@pytest.mark.parametrize(
    "acquire", [Lock.acquire, lambda lock: asyncio.run(lock.acquire_async())], ids=["sync", "async"]
)
def test_g7_an_interrupt_after_the_grant_releases_the_lease(
    other: Client, lock: Lock, monkeypatch: pytest.MonkeyPatch, acquire: Callable[[Lock], Lease]
) -> None:
    monkeypatch.setattr("fencelock._lock.link", Mock(side_effect=KeyboardInterrupt))
    with pytest.raises(KeyboardInterrupt):
        acquire(lock)
    assert_becomes_free(other, lock.name)


@pytest.mark.parametrize("kind", ["lock", "rlock"])
@pytest.mark.parametrize("url", ["memory"], indirect=True)
def test_g7_only_a_transaction_whose_body_has_begun_leaves_a_cooldown(
    client: Client, kind: str, tmp_path: Path
) -> None:
    lock = getattr(client, kind)("a", min_hold=3600)
    unreachable = sqlalchemy.create_engine(f"sqlite:///{tmp_path}/missing/shop.db")
    with pytest.raises(sqlalchemy.exc.OperationalError), lock.transaction(unreachable):
        pytest.fail("it ran")
    assert_becomes_free(client, "a")
    with pytest.raises(KeyError), lock.transaction(MagicMock()):
        raise KeyError
    assert client.inspect("a").state == "cooldown"
