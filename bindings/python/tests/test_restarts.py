"""Tests a Redis that restarts or fails over, with default settings."""

import asyncio
import contextlib
import gc
import sqlite3
from collections.abc import Callable
from typing import Any

import pytest
import redis

import fencelock
from conftest import required
from fencelock import _native
from support import HANG_TIMEOUT, Program, RedisServer, wait_until

TTL = 3


@pytest.mark.parametrize("kind", ["lock", "rlock"])
def test_g1_a_forgotten_lease_keeps_its_lock_until_its_block_ends(
    own_redis: RedisServer, kind: str
) -> None:
    with fencelock.connect(own_redis.url) as client, contextlib.ExitStack() as block:
        lease = block.enter_context(getattr(client, kind)("a", ttl=600))
        own_redis.restart()
        with redis.Redis(port=own_redis.port) as server:
            wait_until(lambda: not lease.held and server.exists("fencelock:a") == 1)
            with pytest.raises(fencelock.LockLost):
                lease.check()
            with fencelock.connect(own_redis.url) as rival:
                assert rival.lock("a").try_acquire() is None
            with pytest.raises(fencelock.LockLost):
                block.close()
            wait_until(lambda: server.exists("fencelock:a") == 0)


@pytest.mark.slow
def test_a_cluster_without_wait_causes_one_warning_unless_replicas_is_0(
    caplog: pytest.LogCaptureFixture,
) -> None:
    with Program.of(required("FENCELOCK_TEST_KIT"), "serve", "redis", "cluster") as kit:
        url = kit.line()
        for node in url.split("/")[2].split(","):
            with redis.Redis.from_url(f"redis://{node}") as server:
                server.execute_command("ACL SETUSER default -wait")
        for replicas in None, 0:
            with fencelock.connect(url, replicas=replicas) as client, client.lock("a"):
                pass
        # Records arrive in order, so this other warning marks the end.
        fencelock.connect("redis://127.0.0.1:1?pool_size=1", lazy=True).close()
        wait_until(lambda: "locks ignore some options" in caplog.text)
    assert caplog.text.count("locks cannot wait for a replica") == 1


def restart_until_lost(server: RedisServer, lease: fencelock.Lease) -> None:
    server.restart()
    wait_until(lambda: not lease.held)


def assert_stays_locked(server: RedisServer) -> None:
    with fencelock.connect(server.url) as rival, pytest.raises(fencelock.LockTimeout):
        rival.lock("a").acquire(timeout=2 * TTL)


def assert_free_within(server: RedisServer, seconds: float) -> None:
    with fencelock.connect(server.url) as rival:
        rival.lock("a").acquire(timeout=seconds).release()


@pytest.mark.slow
@pytest.mark.parametrize("form", ["lock", "rlock", "lease", "transaction"])
def test_g1_a_restored_key_is_renewed_until_its_block_ends(
    own_redis: RedisServer, form: str
) -> None:
    with (
        fencelock.connect(own_redis.url) as client,
        contextlib.closing(sqlite3.connect(":memory:")) as database,
    ):
        lock = (client.rlock if form == "rlock" else client.lock)("a", ttl=TTL)
        database.execute(_native.fence_table("sqlite"))
        block: Any = lock.acquire() if form == "lease" else lock
        if form == "transaction":
            block = lock.transaction(database)
        with contextlib.suppress(fencelock.LockLost), block:
            own_redis.restart()
            wait_until(lambda: not lock.held)
            assert_stays_locked(own_redis)
        assert_free_within(own_redis, 1)


@pytest.mark.slow
def test_g1_an_inner_async_block_leaves_the_restored_key_to_the_outer_one(
    own_redis: RedisServer,
) -> None:
    async def work(lock: fencelock.Lock) -> None:
        with lock as lease:
            with pytest.raises(fencelock.LockLost):
                async with lock:
                    restart_until_lost(own_redis, lease)
            assert_stays_locked(own_redis)

    with fencelock.connect(own_redis.url) as client, pytest.raises(fencelock.LockLost):
        asyncio.run(work(client.rlock("a", ttl=TTL)))
    assert_free_within(own_redis, 1)


def fails_its_check(lease: fencelock.Lease) -> bool:
    with contextlib.suppress(fencelock.LockLost):
        lease.check()
        return False
    return True


SIGNS_OF_LOSS: dict[str, Callable[[fencelock.Lease], bool]] = {
    "held": lambda lease: not lease.held,
    "remaining": lambda lease: lease.remaining == 0,
    "check": fails_its_check,
    "is_set": lambda lease: lease.lost.is_set(),
    "wait": lambda lease: lease.lost.wait(HANG_TIMEOUT),
    "wait_async": lambda lease: asyncio.run(lease.lost.wait_async()),
}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "sign"), [("rlock", "held"), *(("lock", sign) for sign in SIGNS_OF_LOSS)]
)
def test_g4_a_restored_key_runs_out_once_its_holder_is_told_outside_a_block(
    own_redis: RedisServer, kind: str, sign: str
) -> None:
    with fencelock.connect(own_redis.url) as client:
        lease = getattr(client, kind)("a", ttl=TTL).acquire()
        own_redis.restart()
        wait_until(lambda: "not held" in repr(lease))
        assert_stays_locked(own_redis)
        assert SIGNS_OF_LOSS[sign](lease)
        assert_free_within(own_redis, TTL + 2)


def flush(server: RedisServer) -> None:
    with redis.Redis(port=server.port) as connection:
        connection.flushdb()


@pytest.mark.parametrize("form", ["lock", "rlock", "rlock after a block"])
def test_g4_a_flush_frees_the_name_of_a_lease_outside_a_block(
    own_redis: RedisServer, form: str
) -> None:
    with fencelock.connect(own_redis.url) as client:
        lock = (client.lock if form == "lock" else client.rlock)("a", ttl=600)
        lease = lock.acquire()
        if form == "rlock after a block":
            with lock:
                pass
        flush(own_redis)
        with pytest.raises(fencelock.LockLost):
            lease.renew()
        assert_free_within(own_redis, HANG_TIMEOUT / 2)


@pytest.mark.parametrize("form", ["lock", "rlock", "lease", "transaction", "acquired again"])
def test_g1_a_block_gets_its_key_back_after_a_flush(own_redis: RedisServer, form: str) -> None:
    with (
        fencelock.connect(own_redis.url) as client,
        redis.Redis(port=own_redis.port) as server,
        contextlib.closing(sqlite3.connect(":memory:")) as database,
    ):
        lock = (client.rlock if form == "rlock" else client.lock)("a", ttl=TTL * 5)
        database.execute(_native.fence_table("sqlite"))
        block: Any = lock.acquire() if form == "lease" else lock
        if form == "transaction":
            block = lock.transaction(database)
        with contextlib.suppress(fencelock.LockLost), block:
            if form == "rlock":
                lock.acquire()
            if form in ("rlock", "acquired again"):
                lock.release()
            if form == "acquired again":
                lock.acquire()
            server.flushdb()
            wait_until(lambda: not lock.held and server.exists("fencelock:a") == 1)
        wait_until(lambda: server.exists("fencelock:a") == 0)


@pytest.mark.slow
def test_g4_a_hold_that_held_has_left_inside_a_block_runs_out(own_redis: RedisServer) -> None:
    with fencelock.connect(own_redis.url) as client:
        lock = client.rlock("a", ttl=TTL)
        with pytest.raises(fencelock.LockLost), lock:
            restart_until_lost(own_redis, lock.acquire())
        assert_free_within(own_redis, TTL + 2)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["lock", "rlock"])
def test_g4_an_owner_that_acquires_again_outlasts_its_restored_key(
    own_redis: RedisServer, kind: str
) -> None:
    with fencelock.connect(own_redis.url) as client:
        lock = getattr(client, kind)("a", ttl=TTL)
        lease = lock.acquire()
        own_redis.restart()
        assert lease.lost.wait(HANG_TIMEOUT)
        lock.acquire(timeout=TTL + 2).release()


@pytest.mark.slow
def test_g4_an_owner_that_acquires_again_in_a_block_outlasts_its_restored_key(
    own_redis: RedisServer,
) -> None:
    with fencelock.connect(own_redis.url) as client:
        lock = client.rlock("a", ttl=TTL)
        with contextlib.suppress(fencelock.LockLost), lock:
            lock.release()
            restart_until_lost(own_redis, lock.acquire())
            lock.acquire(timeout=TTL + 2).release()


@pytest.mark.slow
def test_g1_the_key_of_a_collected_lease_is_restored_and_then_runs_out(
    own_redis: RedisServer,
) -> None:
    with fencelock.connect(own_redis.url) as client:
        client.lock("a", ttl=6).acquire()
        gc.collect()
        own_redis.restart()
        assert client.lock("a").try_acquire() is None
        assert_free_within(own_redis, 8)
