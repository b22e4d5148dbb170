"""Warnings of the core arrive in Python's logging, under "fencelock"."""

import logging
import threading
import time

import pytest
import redis

import fencelock
from conftest import SLOW_ON_SERVERS, native_hook
from fencelock import Client
from support import HANG_TIMEOUT, RedisServer, wait_until


@pytest.mark.parametrize("url", SLOW_ON_SERVERS, indirect=True)
def test_a_lost_lease_is_a_warning(
    client: Client, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    with caplog.at_level(logging.WARNING, "fencelock"):
        lease = client.lock(name, ttl=0.1, renew=False).acquire()
        assert lease.lost.wait(HANG_TIMEOUT)
        wait_until(lambda: any(name in record.getMessage() for record in caplog.records))
    (record,) = [record for record in caplog.records if name in record.getMessage()]
    assert record.name == "fencelock"
    assert record.levelno == logging.WARNING
    assert f"token={lease.token}" in record.getMessage()


def losses(caplog: pytest.LogCaptureFixture, name: str) -> list[str]:
    return [line for line in caplog.messages if line.startswith(f'lease lost (lock="{name}"')]


# With this ttl, the watchdog's next renewal comes long after the tests' own timeout.
LONG_TTL = 3000


@pytest.mark.parametrize("url", ["memory", "file", "zookeeper"], indirect=True)
def test_a_forced_release_is_logged_without_waiting_for_a_renewal(
    client: Client, other: Client, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    """These backends tell the holder at once, whereas Redis and MongoDB need a renewal."""
    lease = client.lock(name, ttl=LONG_TTL).acquire()
    other.force_release(name)
    assert lease.lost.wait(HANG_TIMEOUT)
    wait_until(lambda: losses(caplog, name))


@pytest.mark.parametrize("call", ["renew", "release", "detach"])
def test_a_loss_is_logged_once_by_the_call_that_finds_it(
    own_redis: RedisServer, name: str, call: str, caplog: pytest.LogCaptureFixture
) -> None:
    with redis.Redis.from_url(own_redis.url) as admin, fencelock.connect(own_redis.url) as client:
        lease = client.lock(name, ttl=LONG_TTL).acquire()
        assert admin.delete(f"fencelock:{name}") == 1
        with pytest.raises(fencelock.LockLost):
            getattr(lease, call)()
        wait_until(lambda: losses(caplog, name))
        with pytest.raises(fencelock.LockLost):
            lease.check()
        # The log keeps its order, so a second line would come before this one.
        last = client.lock(name + "/last", ttl=LONG_TTL).acquire()
        client.close(force=True)
        wait_until(lambda: losses(caplog, last.name))
    line = f'lease lost (lock="{name}", token={lease.token}, cause="revoked")'
    assert losses(caplog, name) == [line]


@pytest.mark.slow
def test_a_handler_may_block_and_use_locks(client: Client, name: str) -> None:
    entered, leave, used = threading.Event(), threading.Event(), threading.Event()

    class Handler(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            if name in record.getMessage():
                entered.set()
                assert leave.wait(HANG_TIMEOUT)
                with client.lock(name + "/used by the handler"):
                    pass
                used.set()  # only after the release, because the test then closes the client

    logger = logging.getLogger("fencelock")
    handler = Handler()
    logger.addHandler(handler)
    try:
        lease = client.lock(name, ttl=0.1, renew=False).acquire()
        assert lease.lost.wait(HANG_TIMEOUT)
        assert entered.wait(HANG_TIMEOUT)
        # The handler blocks now. Renewals must continue.
        with client.lock(name, ttl=3.0) as second:
            assert not second.lost.wait(3.5)
        leave.set()
        assert used.wait(HANG_TIMEOUT)
    finally:
        leave.set()
        logger.removeHandler(handler)


def test_a_panic_in_native_code_is_an_internal_error(caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.ERROR, "fencelock"):
        with pytest.raises(fencelock.Internal, match="asked for by a test"):
            native_hook("panic_for_test")().wait()
        wait_until(lambda: any("asked for by a test" in r.getMessage() for r in caplog.records))


@pytest.mark.slow
def test_a_rejected_subscription_is_one_warning(
    own_redis: RedisServer, caplog: pytest.LogCaptureFixture
) -> None:
    with redis.Redis.from_url(own_redis.url) as admin, fencelock.connect(own_redis.url) as client:
        admin.execute_command("ACL SETUSER default -subscribe")
        with caplog.at_level(logging.WARNING, "fencelock"), client.lock("a").acquire():
            with pytest.raises(fencelock.LockTimeout):
                client.lock("a").acquire(timeout=2)
            wait_until(lambda: "cannot subscribe" in caplog.text)
    assert caplog.text.count("cannot subscribe") == 1


@pytest.mark.slow
def test_a_missing_command_is_one_warning_and_its_return_shows_an_eviction_risk(
    own_redis: RedisServer, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "fencelock")
    with redis.Redis.from_url(own_redis.url) as admin:
        admin.execute_command("ACL SETUSER default -info -client|tracking")
        admin.execute_command("CONFIG SET maxmemory 1gb maxmemory-policy allkeys-lru")
        with fencelock.connect(own_redis.url) as client, client.lock("a"):
            time.sleep(10)  # the client tries both commands again
            assert client.stats()[0].unprotected["restart"]
            admin.execute_command("ACL SETUSER default +@all")
            wait_until(lambda: not any(client.stats()[0].unprotected.values()))
            wait_until(lambda: "the server can evict held locks" in caplog.text)
    assert caplog.text.count("scripts cannot call INFO") == 1
    assert caplog.text.count("rejects HELLO or CLIENT TRACKING") == 1
