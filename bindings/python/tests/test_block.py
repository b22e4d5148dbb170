"""Entering and leaving `with` blocks."""

import logging
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import fencelock
from conftest import SLOW_ON_SERVERS
from fencelock import Client, Lease
from support import HANG_TIMEOUT, RedisServer, wait_until


class BodyError(Exception):
    pass


def lose(other: Client, lease: Lease) -> None:
    """Ends the lease in the backend. The holder finds out at once."""
    other.force_release(lease.name)
    with pytest.raises(fencelock.LockLost):
        lease.renew()
    assert not lease.held


@pytest.mark.parametrize("url", SLOW_ON_SERVERS, indirect=True)
def test_the_body_does_not_run_without_the_lock(client: Client, name: str) -> None:
    impatient = client.lock(name, timeout=0.05)
    with client.lock(name), pytest.raises(fencelock.LockTimeout), impatient:
        raise AssertionError("the body must not run")
    # A slow server may hand the lock to the waiter before its withdrawal arrives.
    wait_until(lambda: not impatient.locked())


@pytest.mark.parametrize("url", SLOW_ON_SERVERS, indirect=True)
def test_leaving_raises_if_the_lease_was_lost(client: Client, other: Client, name: str) -> None:
    with pytest.raises(fencelock.LockLost), client.lock(name) as lease:
        lose(other, lease)


@pytest.mark.parametrize("url", SLOW_ON_SERVERS, indirect=True)
def test_leaving_never_masks_the_error_of_the_body(
    client: Client, other: Client, name: str
) -> None:
    with pytest.raises(BodyError) as raised, client.lock(name) as lease:
        lose(other, lease)
        raise BodyError
    assert isinstance(raised.value.__context__, fencelock.LockLost)
    assert any("LockLost" in note for note in raised.value.__notes__)


@pytest.mark.parametrize("url", SLOW_ON_SERVERS, indirect=True)
def test_a_loss_is_attached_behind_an_earlier_context(
    client: Client, other: Client, name: str
) -> None:
    with pytest.raises(BodyError) as raised, client.lock(name) as lease:
        lose(other, lease)
        try:
            raise KeyError
        except KeyError:
            raise BodyError from None
    assert isinstance(raised.value.__context__, KeyError)
    assert isinstance(raised.value.__context__.__context__, fencelock.LockLost)


@pytest.mark.parametrize("url", SLOW_ON_SERVERS, indirect=True)
def test_the_body_itself_finds_the_loss(client: Client, other: Client, name: str) -> None:
    with pytest.raises(fencelock.LockLost) as raised, client.lock(name) as lease:
        lose(other, lease)
        lease.check()
    assert not hasattr(raised.value, "__notes__")


def test_an_error_of_the_body_releases(client: Client, name: str) -> None:
    lock = client.lock(name)
    with pytest.raises(BodyError), lock:
        raise BodyError
    assert not lock.locked()


def test_a_body_may_release_by_itself(client: Client, name: str) -> None:
    with client.lock(name) as lease:
        lease.release()
        second = client.lock(name).acquire(timeout=HANG_TIMEOUT)
    assert second.held  # leaving did not touch it
    second.release()


def test_a_lease_is_a_block_too(client: Client, name: str) -> None:
    lock = client.lock(name)
    with lock.acquire(timeout=HANG_TIMEOUT) as lease:
        assert lease.held
    assert not lease.held
    assert not lock.locked()


def test_blocks_of_one_object_in_many_threads(client: Client, name: str) -> None:
    lock = client.lock(name)
    inside = 0

    def work(_: int) -> None:
        nonlocal inside
        for _ in range(20):
            with lock as lease:
                inside += 1
                assert inside == 1 and lease.held
                inside -= 1

    with ThreadPoolExecutor(6) as pool:
        list(pool.map(work, range(6)))
    assert not lock.locked()


def test_g1_a_block_finds_its_lease_while_another_thread_leaves(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    class Leaving:
        """The owner of a block that ends while another thread looks for its own."""

        def __eq__(self, other: object) -> bool:
            if other == "second":
                lock._open[:] = [block for block in lock._open if block[0] is not self]
            return other is self

    with fencelock.connect("memory:leaving") as client:
        lock = client.lock("a", limit=3)
        leases = [lock.__enter__() for _ in range(3)]
        lock._open[:] = zip([Leaving(), "second", "third"], leases, strict=True)
        monkeypatch.setattr("fencelock._lock.current_owner", lambda: "second")
        lock.__exit__(None, None, None)
        assert [lease.held for lease in leases] == [True, False, True]


def test_a_block_may_be_left_in_another_thread(client: Client, name: str) -> None:
    # Frameworks run the two halves of a generator in different threads of a pool.
    lock = client.lock(name)
    thread = threading.Thread(target=lock.__enter__)
    thread.start()
    thread.join()
    assert lock.locked()
    lock.__exit__(None, None, None)
    assert not lock.locked()
    with pytest.raises(fencelock.InvalidArgument):
        lock.__exit__(None, None, None)


@pytest.mark.slow
def test_leaving_does_not_raise_unavailable(
    own_redis: RedisServer, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    client = fencelock.connect(own_redis.url, request_timeout=0.7)
    with caplog.at_level(logging.WARNING, "fencelock"):
        with client.lock(name, ttl=30):
            own_redis.freeze()
        wait_until(lambda: "background" in caplog.text)
    own_redis.thaw()
    # The release continued, so the lock is free long before its ttl.
    client.lock(name).acquire(timeout=HANG_TIMEOUT).release()
    client.close()


@pytest.mark.slow
def test_an_explicit_release_retries_while_the_lease_lasts(
    own_redis: RedisServer, name: str
) -> None:
    client = fencelock.connect(own_redis.url, request_timeout=0.7)
    lease = client.lock(name, ttl=30).acquire()
    own_redis.freeze()
    threading.Timer(1.5, own_redis.thaw).start()
    lease.release()
    lease = client.lock(name, ttl=2).acquire()
    with own_redis.frozen(), pytest.raises(fencelock.Unavailable):
        lease.release()
    with pytest.raises(fencelock.LockLost):
        lease.release()  # asks the backend again
    client.close()
