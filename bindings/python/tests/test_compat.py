"""``fencelock.compat.RedisLock`` behaves like redis-py's lock: it passes the tests of redis-py."""

import importlib.metadata
import math
import signal
import subprocess
import sys
import tarfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import fakeredis
import pytest
import redis
import redis.asyncio

import fencelock
from fencelock.compat import RedisLock
from support import HANG_TIMEOUT, Program, RedisServer, freeze, wait_until

TESTS = "tests/test_lock.py"
# One test of redis-py expects a lock to expire inside `with`, so it runs with `renew=False`.
PLUGIN = """
import functools, fencelock.compat, pytest, redis.lock
redis.lock.Lock = fencelock.compat.RedisLock

@pytest.fixture(autouse=True)
def without_renewal(request, monkeypatch):
    if request.node.name == "test_context_manager_not_raise_on_release_lock_not_owned_error":
        monkeypatch.setattr(request.module, "Lock", functools.partial(redis.lock.Lock, renew=False))
"""
DAY = 24 * 3600


@pytest.fixture
def server(redis_url: str, name: str) -> Iterator[redis.Redis]:
    """A client of the shared server. A stalled server must not fail a request."""
    timeouts = {"socket_timeout": HANG_TIMEOUT, "socket_connect_timeout": HANG_TIMEOUT}
    with redis.Redis.from_url(redis_url, **timeouts) as server:
        yield server
        server.delete(name)


@pytest.mark.slow
def test_redis_pys_own_tests_pass(own_redis: RedisServer, tmp_path: Path) -> None:
    version = importlib.metadata.version("redis")
    download = [sys.executable, "-m", "pip", "download", "--quiet", "--no-deps"]
    source = ["--no-binary=redis", f"redis=={version}", f"--dest={tmp_path}"]
    subprocess.run([*download, *source], check=True)
    with tarfile.open(tmp_path / f"redis-{version}.tar.gz") as archive:
        tests = [m for m in archive if m.name.startswith(f"redis-{version}/tests/")]
        archive.extractall(tmp_path, tests, filter="data")
    (tmp_path / "replaced.py").write_text(PLUGIN)
    pytest_options = ["-rA", "-p", "replaced", "-p", "no:cacheprovider"]
    run = subprocess.run(
        [sys.executable, "-m", "pytest", *pytest_options, f"--redis-url={own_redis.url}", TESTS],
        cwd=tmp_path / f"redis-{version}",
        env={"PYTHONPATH": str(tmp_path), "PATH": ""},
        capture_output=True,
        text=True,
    )
    assert run.returncode == 0 and run.stdout.count(f"PASSED {TESTS}") >= 30, run.stdout
    commands = redis.Redis.from_url(own_redis.url).info("commandstats")
    assert "cmdstat_time" in commands, "only fencelock's scripts read the server's clock"


@pytest.mark.slow
def test_redis_py_and_fencelock_exclude_each_other(redis_url: str, name: str) -> None:
    client = redis.Redis.from_url(redis_url)
    ours, theirs = RedisLock(client, name, timeout=5), client.lock(name, timeout=5)
    for first, second in (ours, theirs), (theirs, ours):
        with first:
            assert second.locked() and not second.acquire(blocking=False)
        assert second.acquire(blocking_timeout=5)
        second.release()


@pytest.mark.slow
@pytest.mark.parametrize("timeout", [600, None])
@pytest.mark.parametrize("end", ["", "del lock; gc.collect()", "lock.redis.close()"])
def test_it_outlives_its_process_and_another_process_releases_it(
    server: redis.Redis, redis_url: str, name: str, timeout: int | None, end: str
) -> None:
    code = f"""
import gc, redis
from fencelock.compat import RedisLock
lock = RedisLock(redis.Redis.from_url({redis_url!r}), {name!r}, timeout={timeout})
assert lock.acquire(token="job-1")
{end}
"""
    with Program(code) as program:
        program.end()
    assert server.ttl(name) in (range(300, 601) if timeout else [-1])
    lock = RedisLock(server, name)
    assert not lock.acquire(blocking=False)
    with pytest.raises(redis.exceptions.LockNotOwnedError):
        lock.do_release("job-2")
    lock.do_release("job-1")
    assert not lock.locked()


@pytest.mark.slow
def test_waiters_get_the_lock_in_order_and_with_their_own_timeout(
    own_redis: RedisServer,
) -> None:
    server = redis.Redis.from_url(own_redis.url)
    lock = RedisLock(server, "a", timeout=1000, blocking_timeout=HANG_TIMEOUT)
    order = []

    def work(number: int) -> None:
        with lock:
            order.append(number)
            assert server.ttl("a") > 900

    with fencelock.connect(own_redis.url, prefix="") as client, ThreadPoolExecutor(2) as pool:
        waiters = []
        with lock:
            for number in range(2):
                waiters.append(pool.submit(work, number))
                wait_until(lambda: len(client.inspect("a").queue) == len(waiters))
        for waiter in waiters:
            waiter.result()
    assert order == [0, 1]


@pytest.mark.slow
def test_a_release_hands_the_lock_to_a_waiter_that_cannot_poll(own_redis: RedisServer) -> None:
    server = redis.Redis.from_url(own_redis.url)
    code = f"import fencelock; fencelock.connect({own_redis.url!r}, prefix='').lock('a').acquire()"
    lock = RedisLock(server, "a")
    assert lock.acquire()
    with fencelock.connect(own_redis.url, prefix="") as client, Program(code) as waiter:
        wait_until(lambda: client.inspect("a").queue)
        freeze(waiter.process)
        lock.release()
        wait_until(lambda: client.inspect("a").state == "held")
        waiter.send(signal.SIGCONT)


@pytest.mark.parametrize("blocking_timeout", [-1, 0, 0.000_1, math.inf])
def test_a_free_lock_is_acquired_with_any_blocking_timeout(
    server: redis.Redis, name: str, blocking_timeout: float
) -> None:
    assert RedisLock(server, name, timeout=600).acquire(blocking_timeout=blocking_timeout)


def test_only_acquire_waits_for_a_held_lock(server: redis.Redis, name: str) -> None:
    lock = RedisLock(server, name, timeout=600)
    assert lock.acquire()
    assert not lock.do_acquire("other")
    assert not lock.acquire(blocking_timeout=0.01)


def test_a_timeout_may_be_days_long_and_may_be_shortened(server: redis.Redis, name: str) -> None:
    with server.lock(name, timeout=2 * DAY, lock_class=RedisLock) as lock:
        assert server.ttl(name) > DAY
        assert lock.extend(2 * DAY) and server.ttl(name) > 3 * DAY
        assert lock.extend(600, replace_ttl=True) and server.ttl(name) <= 600
        assert lock.reacquire() and server.ttl(name) > DAY


@pytest.mark.parametrize("place", ["instance", "class", "source in a subclass"])
@pytest.mark.parametrize("action", ["extend", "reacquire", "release"])
def test_a_replaced_script_runs(
    server: redis.Redis, name: str, monkeypatch: pytest.MonkeyPatch, action: str, place: str
) -> None:
    source = "return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('SET', KEYS[1], 'ran')"
    attributes: dict[str, Any] = {}
    if place == "source in a subclass":
        attributes = {f"LUA_{action.upper()}_SCRIPT": source, f"lua_{action}": None}
    lock = type("Subclass", (RedisLock,), attributes)(server, name, timeout=600)
    if not attributes:
        owner = lock if place == "instance" else type(lock)
        monkeypatch.setattr(owner, f"lua_{action}", server.register_script(source))
    assert lock.acquire()
    getattr(lock, action)(*([1] if action == "extend" else []))
    assert server.get(name) == b"ran"


def test_an_overridden_do_acquire_is_called(server: redis.Redis, name: str) -> None:
    class Subclass(RedisLock):
        def do_acquire(self, token: str) -> bool:
            return super().do_acquire("replaced")

    assert Subclass(server, name, timeout=600).acquire()
    assert server.get(name) == b"replaced"


@pytest.mark.slow
def test_a_renewal_that_finds_the_token_logs_no_loss(redis_url: str, name: str) -> None:
    code = """
import sys, fencelock, redis
from fencelock.compat import RedisLock
abandon = fencelock.Lease._abandon
def abandon_after_a_renewal(lease):
    print(lease.lost.wait())
    abandon(lease)
fencelock.Lease._abandon = abandon_after_a_renewal
with RedisLock(redis.Redis.from_url(sys.argv[1]), sys.argv[2], timeout=600):
    pass
"""
    command = [sys.executable, "-c", code, redis_url, name]
    run = subprocess.run(command, capture_output=True, text=True, timeout=HANG_TIMEOUT)
    assert (run.stdout, run.stderr) == ("True\n", "")


@pytest.mark.slow
def test_a_client_that_has_left_the_database_of_its_pool_gets_an_error(
    own_redis: RedisServer,
) -> None:
    server = redis.Redis.from_url(own_redis.url, single_connection_client=True)
    server.select(1)
    server.set("a", "theirs")
    with pytest.raises(redis.exceptions.LockNotOwnedError, match="database of its pool"):
        RedisLock(server, "a").acquire()
    assert server.get("a") == b"theirs"


@pytest.mark.parametrize("client", [redis.asyncio.Redis(), "redis://localhost"])
def test_other_clients_are_rejected(client: object) -> None:
    with pytest.raises(TypeError, match=r"needs a redis\.Redis, not .*fencelock\.connect"):
        RedisLock(client, "a")


def test_with_fakeredis_it_locks_in_the_fake_and_connects_nowhere(name: str) -> None:
    fake = fakeredis.FakeRedis(port=1)
    with RedisLock(fake, name, timeout=600) as lock:
        assert lock.owned() and fake.exists(name)
        assert not RedisLock(fake, name).acquire(blocking_timeout=0.01)
    assert not fake.exists(name)


def test_a_test_may_patch_the_class_of_the_client(monkeypatch: pytest.MonkeyPatch) -> None:
    fake = fakeredis.FakeRedis(port=1)
    monkeypatch.setattr(redis, "Redis", lambda: fake)
    with RedisLock(redis.Redis(), "patched", timeout=600) as lock:
        assert lock.owned()


def is_renewing() -> bool:
    return any(thread.name == "fencelock-renewal" for thread in threading.enumerate())


@pytest.mark.slow
@pytest.mark.parametrize("is_fake", [False, True])
def test_g2_a_block_is_renewed_and_a_bare_acquire_only_on_request(
    server: redis.Redis, name: str, is_fake: bool
) -> None:
    server = fakeredis.FakeRedis() if is_fake else server

    def lock(suffix: str, **options: Any) -> RedisLock:
        return RedisLock(server, name + suffix, timeout=3, raise_on_release_error=False, **options)

    bare, asked = lock("bare"), lock("asked", renew=True)
    assert bare.acquire() and asked.acquire(token="job-1")
    with lock("block") as block, lock("fixed", renew=False) as fixed, lock("long") as extended:
        extended.extend(600)
        time.sleep(4)
        assert [each.owned() for each in (block, asked, bare, fixed)] == [True, True, False, False]
        assert server.ttl(extended.name) > 300
    asked.do_release("job-1")
    wait_until(lambda: not is_renewing())


@pytest.mark.slow
def test_g2_renewals_survive_an_error_and_never_touch_another_holder(
    caplog: pytest.LogCaptureFixture,
) -> None:
    backend = fakeredis.FakeServer()
    fake = fakeredis.FakeRedis(server=backend, retry=None)
    with pytest.raises(redis.exceptions.LockNotOwnedError), RedisLock(fake, "a", timeout=1):
        fake.set("a", "theirs")
        backend.connected = False
        wait_until(lambda: "a renewal failed" in caplog.text)
        backend.connected = True
        wait_until(lambda: 'lock "a": lost' in caplog.text)
    assert (fake.get("a"), fake.ttl("a")) == (b"theirs", -1)


def test_g7_renewals_end_with_the_block_even_if_its_release_never_runs(name: str) -> None:
    class Interrupted(RedisLock):
        def release(self) -> None:
            raise TimeoutError

    with pytest.raises(TimeoutError), Interrupted(fakeredis.FakeRedis(), name, timeout=600):
        assert is_renewing()
    wait_until(lambda: not is_renewing())


@pytest.mark.parametrize("key", [b"\xff", "", "x" * 1025], ids=["bytes", "empty", "long"])
def test_a_name_that_fencelock_rejects_raises_at_once(key: Any) -> None:
    with pytest.raises(fencelock.InvalidArgument):
        RedisLock(redis.Redis(), key)


def test_tls_without_a_check_of_the_certificate_is_rejected() -> None:
    with pytest.raises(fencelock.InvalidArgument, match="certificate"):
        RedisLock(redis.Redis(ssl=True, ssl_cert_reqs="none"), "a")


@pytest.mark.slow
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
