"""``fencelock.compat.RedisLock`` behaves like redis-py's lock: it passes the tests of redis-py."""

import importlib.metadata
import re
import subprocess
import sys
import tarfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import redis

import fencelock
from fencelock.compat import RedisLock
from support import RedisServer

TESTS = "tests/test_lock.py"
TESTS_OF_INTERNALS = {
    "test_lock": "reads the key's value out of lock.local, and wants a key that never expires",
    "test_lock_token": "wants its token as the key's value, where our owner id is",
    "test_lock_token_thread_local_false": "the same",
    "test_context_manager": "reads the key's value out of lock.local",
    "test_releasing_lock_no_longer_owned_raises_error": "reads lock.local.token",
    "test_blocking_timeout": "counts the pauses between polls, on a clock put in its place",
    "test_context_manager_blocking_timeout": "the same",
}
# redis-py adds to the ttl on the server. fencelock adds in the client, so the key may live longer
# by the request's travel time. This test allows no such time; a test below has the exact bounds.
TIMING_DEPENDENT = f"{TESTS}::TestLock::test_extend_lock_float"


def test_redis_pys_own_tests_pass(own_redis: RedisServer, tmp_path: Path) -> None:
    version = importlib.metadata.version("redis")
    download = [sys.executable, "-m", "pip", "download", "--quiet", "--no-deps"]
    source = ["--no-binary=redis", f"redis=={version}", f"--dest={tmp_path}"]
    subprocess.run([*download, *source], check=True)
    with tarfile.open(tmp_path / f"redis-{version}.tar.gz") as archive:
        tests = [m for m in archive if m.name.startswith(f"redis-{version}/tests/")]
        archive.extractall(tmp_path, tests, filter="data")
    (tmp_path / "replaced.py").write_text(
        "import fencelock.compat, redis.lock\nredis.lock.Lock = fencelock.compat.RedisLock\n"
    )
    pytest_options = [
        "-rA",
        "-p",
        "replaced",
        "-p",
        "no:cacheprovider",
        "--deselect",
        TIMING_DEPENDENT,
    ]
    run = subprocess.run(
        [sys.executable, "-m", "pytest", *pytest_options, f"--redis-url={own_redis.url}", TESTS],
        cwd=tmp_path / f"redis-{version}",
        env={"PYTHONPATH": str(tmp_path), "PATH": ""},
        capture_output=True,
        text=True,
    )
    outcomes = re.findall(rf"^(PASSED|FAILED) {TESTS}::TestLock::(\w+)", run.stdout, re.MULTILINE)
    failed = {test for outcome, test in outcomes if outcome == "FAILED"}
    assert failed == TESTS_OF_INTERNALS.keys(), run.stdout
    assert len(outcomes) - len(failed) >= 20, run.stdout


@pytest.mark.slow
def test_redis_py_and_fencelock_exclude_each_other(redis_url: str, name: str) -> None:
    client = redis.Redis.from_url(redis_url)
    ours, theirs = RedisLock(client, name, timeout=5), client.lock(name, timeout=5)
    for first, second in (ours, theirs), (theirs, ours):
        with first:
            assert second.locked() and not second.acquire(blocking=False)
        assert second.acquire(blocking_timeout=5)
        second.release()


def test_it_outlives_any_ttl_without_a_timeout_and_is_free_after_the_process(
    own_redis: RedisServer, name: str
) -> None:
    client = redis.Redis.from_url(own_redis.url)
    program = f"""
import redis
from fencelock.compat import RedisLock
lock = RedisLock(redis.Redis.from_url({own_redis.url!r}), {name!r})
assert lock.acquire()
"""
    subprocess.run([sys.executable, "-c", program], check=True)
    assert client.get(name) is None


def test_it_connects_with_the_settings_of_the_redis_client(
    own_redis: RedisServer, name: str
) -> None:
    admin = redis.Redis.from_url(own_redis.url)
    admin.acl_setuser(
        "a@b",
        enabled=True,
        passwords=["+p:/@"],
        keys=["*"],
        channels=["*"],
        commands=["+@all"],
    )
    client = redis.Redis(port=own_redis.port, db=3, username="a@b", password="p:/@")
    with RedisLock(client, name):
        assert client.exists(name) and not admin.exists(name)
    rejected = redis.Redis(port=own_redis.port, username="a@b", password="wrong")
    with pytest.raises(redis.AuthenticationError):
        RedisLock(rejected, name).acquire()
    gone = redis.Redis(port=1)
    with pytest.raises(redis.ConnectionError):
        RedisLock(gone, name).acquire(blocking=False)
    with pytest.raises(TypeError, match="a client of"):
        RedisLock("redis://localhost", name)  # type: ignore[arg-type]


@pytest.mark.slow_on_redis
def test_it_accepts_any_fencelock_client(url: str, name: str) -> None:
    with fencelock.connect(url) as client, RedisLock(client, name, timeout=30) as lock:
        assert lock.owned() and not RedisLock(client, name).acquire(blocking=False)
        assert lock.extend(30) and lock.reacquire()


def test_extend_adds_fractions_of_a_second(own_redis: RedisServer) -> None:
    client = redis.Redis.from_url(own_redis.url)
    lock = RedisLock(client, "a", timeout=100.5)
    assert not lock.locked()  # connects
    start = time.monotonic()
    assert lock.acquire(blocking=False)
    before = client.pttl("a")
    assert lock.extend(10.5)
    added = client.pttl("a") - before
    elapsed_ms = (time.monotonic() - start) * 1000
    # Both sides round to whole milliseconds.
    assert abs(added - 10_500) <= elapsed_ms + 3
    lock.release()


def test_extend_adds_to_the_whole_timeout_after_a_handover(own_redis: RedisServer) -> None:
    with fencelock.connect(own_redis.url) as client, ThreadPoolExecutor() as pool:
        lock = RedisLock(client, "a", timeout=1000, thread_local=False)
        with client.lock("a"):
            extended = pool.submit(lambda: lock.acquire() and lock.extend(1000))
            while not client.inspect("a").queue and not extended.done():
                time.sleep(0.01)
        assert extended.result()
        assert (client.inspect("a").ttl_left_ms or 0) > 1_500_000
        lock.release()
