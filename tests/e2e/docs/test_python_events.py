"""The recipes for Python when the server forgets a lock, TERM arrives or the app starts again."""

import re
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from typing import Any
from urllib.parse import urlsplit

import fencelock
import pages
import programs
import pytest
import recipes
import redis
from migration import REDIS_PY, own_server, replacement, section
from redis import Redis
from services import Service, wait_until, with_ttl

pytestmark = pytest.mark.slow

CONNECT = 'import fencelock\nclient = fencelock.connect("redis://127.0.0.1/")'


@pytest.fixture
def server() -> Iterator[Redis]:
    with Redis.from_url(programs.server("redis")) as server:
        yield server


def calls_of(old: str) -> str:
    calls = [code for code in replacement(REDIS_PY, old) if code.startswith("lease.")]
    assert calls
    return "\n".join(calls)


@pytest.mark.parametrize("old", ["`reacquire()`", "`owned()` before"])
def test_the_replacement_of_a_check_raises_at_once_if_redis_forgot_the_lock(
    service: Service, server: Redis, old: str
) -> None:
    lease = service.rival.lock("import", ttl=300).acquire()
    exec(calls_of(old), {"lease": lease})
    server.delete(f"{service.prefix}import")
    with pytest.raises(fencelock.LockLost):
        exec(calls_of(old), {"lease": lease})


@pytest.mark.parametrize("case", ["held", "lost", "busy", "held by another thread"])
@pytest.mark.parametrize("library", ["redis-py", "fencelock"])
def test_a_guarded_release_never_raises_and_frees_only_its_own_lock(
    service: Service, server: Redis, library: str, case: str
) -> None:
    key = f"{service.prefix}import"
    lock: Any = server.lock(key, timeout=300)
    code = "if lock.owned(): lock.release()"
    if library == "fencelock":
        lock, (code,) = service.rival.lock("import"), replacement(REDIS_PY, code)
    with ThreadPoolExecutor(1) as thread:
        if case == "busy":
            server.set(key, "another holder", ex=300)
        elif case == "held by another thread":
            thread.submit(lock.acquire).result()
        is_own = case in ("held", "lost")
        assert bool(lock.acquire(blocking=False)) == is_own
        if case == "lost":
            server.delete(key)
        for _ in range(2):
            exec(code, {"lock": lock, "fencelock": fencelock, "suppress": suppress})
        assert (service.state("import") == "free") == is_own


@pytest.mark.parametrize(
    ("old", "seconds", "index"), [("extend(10)", 15, 0), ("extend(10, replace_ttl=True)", 10, 1)]
)
def test_the_replacement_of_extend_keeps_the_lock_as_long(
    service: Service, server: Redis, old: str, seconds: int, index: int
) -> None:
    lock = server.lock(f"{service.prefix}old", timeout=5)
    lock.acquire()
    exec(f"lock.{old}", {"lock": lock})
    lease = service.rival.lock("new", ttl=5, renew=False).acquire()
    exec(replacement(REDIS_PY, f"`{old}`")[index], {"lease": lease})
    for name in "old", "new":
        assert seconds - 2 < server.pttl(service.prefix + name) / 1000 <= seconds


def test_a_request_with_a_timeout_and_a_block_ends_soon_while_redis_is_down() -> None:
    with own_server("redis") as (url, _), Redis.from_url(url, retry=None) as server:
        client = fencelock.connect(server, prefix="")
        with client.lock("import", timeout=1):
            server.shutdown(nosave=True)
            start = time.monotonic()
        with pytest.raises(fencelock.Unavailable), client.lock("export", timeout=1):
            pass
        assert time.monotonic() - start < 10
        with pytest.raises(redis.ConnectionError), server.lock("export", timeout=300):
            pass
        client.close(force=True)


def test_the_replacement_of_a_release_in_another_task_frees_the_lock(service: Service) -> None:
    program = f"""
import asyncio

lease = None

async def start():
    global lease
    lease = await client.lock("import").acquire_async()

async def stop():
    {calls_of("another task")}

asyncio.run(start())
asyncio.run(stop())
assert client.inspect("import").state == "free"
"""
    service.write("page.py", CONNECT, program)
    assert service.python("page.py").wait(programs.LIMIT) == 0


def test_g1_the_replacement_of_a_lock_in_djangos_cache_shares_its_key(
    service: Service, server: Redis
) -> None:
    """django-redis passes the result of Django's `make_key` to redis-py's lock."""
    from django.core.cache.backends.base import BaseCache

    cache = BaseCache({"KEY_PREFIX": service.prefix})
    (new,) = re.findall(r"`(client\.lock\(cache.*?)`", section(REDIS_PY))
    with (
        fencelock.connect(server, prefix="") as client,
        server.lock(cache.make_key("import"), timeout=300),
    ):
        assert eval(new, {"client": client, "cache": cache}).try_acquire() is None


@pytest.mark.parametrize(("database", "stays_held"), [(0, False), (1, True)])
def test_clearing_djangos_cache_costs_a_lease_in_its_database_but_the_key_comes_back(
    database: int, stays_held: bool
) -> None:
    """Django's own backend sends FLUSHDB, as django-redis does."""
    from django.core.cache.backends.redis import RedisCache

    with (
        own_server("redis") as (url, _),
        fencelock.connect(f"redis://{urlsplit(url).netloc}/{database}", prefix="") as client,
    ):
        cache = RedisCache(url, {})
        lock = client.lock(cache.make_key("import"))
        with nullcontext() if stays_held else pytest.raises(fencelock.LockLost), lock as lease:
            cache.clear()
            with suppress(fencelock.LockLost):
                lease.renew()
            wait_until(lock.locked)


def test_work_that_renews_by_itself_has_no_limit_but_frees_the_lock_if_it_hangs(
    service: Service,
) -> None:
    (option,) = (
        code for code in replacement(REDIS_PY, "`reacquire()`") if code.startswith("renew=")
    )
    options: dict[str, Any] = eval(f"dict({option})")
    lease = service.rival.lock("import", ttl=2, **options).acquire()
    lease.renew(300)
    time.sleep(2.1)
    assert service.state("import") == "held"
    lease.release()
    hung = service.rival.lock("import", ttl=1, **options).acquire()
    wait_until(lambda: service.state("import") == "free")
    assert not hung.held


def test_blocking_work_stops_if_redis_forgets_its_lock(service: Service, server: Redis) -> None:
    code = pages.code("bindings/python/README.md", "python", "Lost and forgotten locks")
    code = code.replace("range(100)", "itertools.count()")
    own = """
import itertools, time
from steps import report

update_product = lambda: (report("step"), time.sleep(0.01))
"""
    catch = "import sys\nsys.excepthook = lambda kind, *_: report(kind.__name__)"
    service.write("page.py", CONNECT, own, catch, with_ttl(code, 6))
    program = service.python("page.py")
    service.wait_for("step")
    server.delete(f"{service.prefix}products")
    assert program.wait(programs.LIMIT) == 1
    assert service.events("LockLost")


WORKER = """
import redis, signal
from steps import report, work as send_parcel

server = redis.Redis.from_url("redis://127.0.0.1/")

def next_order(timeout):
    report("idle")
    return (server.blpop(QUEUE, timeout) or [None, b""])[1].decode()
"""


@pytest.mark.parametrize("state", ["idle", "fetching", "waiting", "working"])
def test_g13_after_term_a_queue_worker_ends_and_loses_no_job(
    service: Service, server: Redis, state: str
) -> None:
    queue = f"{service.prefix}orders"
    code = pages.code("core/docs/deploy.md", "python", "Shut down, also in Kubernetes")
    service.write("page.py", CONNECT, f"QUEUE = {queue!r}", WORKER, code)
    worker = service.python("page.py")
    service.wait_for("idle")
    if state == "waiting":
        with service.rival.lock("order/1"):
            server.rpush(queue, 1)
            wait_until(lambda: service.rival.inspect("order/1").queue)
            worker.terminate()
    elif state == "working":
        server.rpush(queue, 1)
        service.wait_for("begin")
        worker.terminate()
        assert service.state("order/1") == "held"
    else:
        worker.terminate()
        if state == "fetching":
            server.rpush(queue, 1)
    service.proceed()
    assert worker.wait(programs.LIMIT) == 0
    assert len(service.events("end")) + server.delete(queue) == (state != "idle")
    assert service.state("order/1") == "free"


def test_g13_a_leader_in_a_thread_ends_its_work_and_releases_at_exit(service: Service) -> None:
    loop = recipes.example("python/jobs/leader.py").partition("signal.signal")[0]
    program = """
import atexit, sys, threading
from steps import report, work as take_one_unit

signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
thread = threading.Thread(target=campaign, daemon=True)
atexit.register(lambda: (client.close(), report("closed"), thread.join()))
thread.start()
while True:
    time.sleep(0.01)
"""
    service.write("page.py", with_ttl(loop, 300), program)
    leader = service.python("page.py")
    service.wait_for("begin")
    leader.terminate()
    service.wait_for("closed")
    leader.terminate()  # gunicorn repeats the signal
    assert service.state("shop/leader") == "held"
    service.proceed()
    leader.wait(programs.LIMIT)
    assert service.state("shop/leader") == "free"


@recipes.plain_and_fenced
def test_the_fastapi_recipe_works_after_its_lifespan_has_ended(
    service: Service, fenced: bool
) -> None:
    lifespan = recipes.example("python/frameworks/fastapi_lifespan.py")
    code = recipes.replaced(recipes.fastapi(fenced), "app = FastAPI()\n", lifespan)
    calls = """
from fastapi.testclient import TestClient

async def delete_old_carts(): ...

offer_one_unit(1)
for status in 201, 409, 409:
    with TestClient(app) as browser:
        assert browser.post("/products/1/orders").status_code == status
"""
    service.write("page.py", "from fastapi_service import *", code, calls)
    assert service.python("page.py").wait(programs.LIMIT) == 0


TESTS = """
import locks, pytest

@locks.client.lock("nightly", min_hold=600).skip_if_locked
def nightly():
    return "ran"

@pytest.mark.parametrize("attempt", range(2))
def test_each_test_begins_with_free_locks(attempt):
    assert [nightly(), nightly()] == ["ran", None]
    assert locks.client.lock("never released").try_acquire()
"""


def write_module_level_client(service: Service, url: str) -> None:
    locks = recipes.example("python/testing/module_client/locks.py")
    conftest = recipes.example("python/testing/module_client/conftest.py")
    (service.folder / "locks.py").write_text(recipes.replaced(locks, "redis://127.0.0.1/", url))
    (service.folder / "conftest.py").write_text(conftest)
    (service.folder / "test_service.py").write_text(TESTS)


@pytest.mark.parametrize("url", ["memory:", "memory:shop"])
def test_a_client_at_module_level_needs_no_server_in_tests(service: Service, url: str) -> None:
    write_module_level_client(service, "redis://server.invalid/")
    programs.run(service.folder, programs.INTERPRETER, "-m", "pytest", FENCELOCK_URL=url)


def test_a_client_at_module_level_can_keep_its_redis_py_client_and_prefix(service: Service) -> None:
    write_module_level_client(service, "URL")
    locks = service.folder / "locks.py"
    code = recipes.replaced(locks.read_text(), '"URL"', 'redis.Redis("server.invalid")')
    locks.write_text("import redis\n" + recipes.replaced(code, "(url,", '(url, prefix="",'))
    programs.run(service.folder, programs.INTERPRETER, "-m", "pytest", FENCELOCK_URL="memory:")
    with pytest.raises(AssertionError, match="AssertionError: this would free"):
        programs.run(service.folder, programs.INTERPRETER, "-m", "pytest")


def test_g1_a_client_at_module_level_excludes_a_client_of_the_recipes(service: Service) -> None:
    both = """
import locks

with client.lock("product/1"):
    assert locks.client.lock("product/1").try_acquire() is None
"""
    with own_server("redis") as (url, _):
        write_module_level_client(service, url)
        recipe = recipes.replaced(recipes.django(fenced=False), "redis://127.0.0.1/", url)
        service.write("page.py", "from django_service import Order, Product", recipe, both)
        programs.run(service.folder, programs.INTERPRETER, "page.py")


@pytest.mark.parametrize(
    "too_late", ["", 'import os\nos.environ["FENCELOCK_URL"] = "memory:"'], ids=["unset", "late"]
)
def test_the_fixture_that_frees_all_locks_rejects_a_real_server(
    service: Service, too_late: str
) -> None:
    with own_server("redis") as (url, _), fencelock.connect(url) as production:
        write_module_level_client(service, url)
        with (service.folder / "conftest.py").open("a") as conftest:
            conftest.write(too_late)
        # The end of the block raises LockLost if the fixture has freed this lock.
        with production.lock("healthy"):
            tests = service.start("env", "-uFENCELOCK_URL", sys.executable, "-m", "pytest")
            status = tests.wait(programs.LIMIT)
    assert status == pytest.ExitCode.TESTS_FAILED
    assert "AssertionError: this would free a real server's locks" in service.log()
