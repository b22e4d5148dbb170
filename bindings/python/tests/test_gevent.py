"""Under gevent, a blocking call stops only its own greenlet."""

import pytest

from support import Program

pytestmark = pytest.mark.slow

PRELUDE = """
from gevent import monkey
monkey.patch_all()
import os, sys, time, warnings
warnings.simplefilter("ignore", DeprecationWarning)  # fork with threads; that is what we test
import gevent
from gevent.util import wrap_errors
import fencelock
url, name = sys.argv[1:]
client = fencelock.connect(url)
lock = client.lock(name, ttl=5)
"""

CASES = {
    "greenlets take turns": """
turns = 0
def work():
    global turns
    for _ in range(10):
        with lock:
            read = turns
            time.sleep(0)
            turns = read + 1
gevent.joinall([gevent.spawn(work) for _ in range(20)], raise_error=True)
assert turns == 200, turns
""",
    "a signal handler closes the client": """
import logging, signal
logging.disable()  # the warning that names the held lock
signal.signal(signal.SIGALRM, lambda *_: client.close())
with lock as lease:
    signal.setitimer(signal.ITIMER_REAL, 0.05)  # arrives while the hub runs
    while not client.closed:
        time.sleep(0.5)
    lease.renew()
""",
    "a greenlet is an owner": """
rlock = client.rlock(name)
with rlock, rlock:
    assert gevent.spawn(rlock.try_acquire).get() is None
    assert not gevent.spawn(lambda: rlock.held).get()
""",
    "a greenlet releases only its own lease": """
lease = lock.acquire()
assert isinstance(gevent.spawn(wrap_errors(Exception, lock.release)).get(), fencelock.NotOwner)
assert lease.held
lock.release()
""",
    "a wait that gevent ends leaves nothing": """
with fencelock.connect(url) as other, other.lock(name):
    with gevent.Timeout(0.2, False):
        lock.acquire()
        raise AssertionError("two hold it")
    killed = gevent.spawn(lock.acquire)
    while not client.inspect(name).queue:
        time.sleep(0.001)
    killed.kill()
    while client.inspect(name).queue:
        time.sleep(0.001)
    try:
        lock.acquire(timeout=0.1)
    except fencelock.LockTimeout:
        pass
    else:
        raise AssertionError("two hold it")
lock.acquire(timeout=20).release()
""",
    "gevent.wait returns after the last call": """
import signal
signal.alarm(30)
with lock:
    gevent.wait()
    jobs = [gevent.spawn(wrap_errors(Exception, lock.acquire), timeout=t) for t in (0.1, 0.3, None)]
    gevent.spawn_later(0.05, jobs.pop().kill)
    gevent.wait()
    assert [type(job.value) for job in jobs] == [fencelock.LockTimeout] * 2
""",
    "threads of the pool wait as well": """
pool = gevent.get_hub().threadpool
with lock:
    waiting = pool.spawn(lambda: lock.acquire().release())
    while not client.inspect(name).queue:
        time.sleep(0.001)
waiting.get(timeout=20)
""",
    "a forked child takes nothing from its parent": """
with lock:
    waiting = gevent.spawn(lambda: lock.acquire().release())
    while not client.inspect(name).queue:
        time.sleep(0.001)
    pid = os.fork()
    if pid == 0:
        time.sleep(0.5)
        with fencelock.connect("memory:").lock("child"):
            os._exit(0)
    time.sleep(0.1)
waiting.get(timeout=20)
assert os.waitpid(pid, 0)[1] == 0
""",
}


@pytest.mark.parametrize("case", CASES)
def test_blocking_calls_wait_through_the_hub_of_gevent(fork_url: str, name: str, case: str) -> None:
    with Program(PRELUDE + CASES[case], fork_url, name) as program:
        program.end()


@pytest.mark.parametrize(
    "case", ["greenlets take turns", "gevent.wait returns after the last call"]
)
def test_waits_work_with_libuv(
    redis_url: str, name: str, case: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("GEVENT_LOOP", "libuv")
    with Program(PRELUDE + CASES[case], redis_url, name) as program:
        program.end()


@pytest.mark.parametrize("thread", [False, True])
def test_waits_work_with_any_threads(redis_url: str, name: str, thread: bool) -> None:
    prelude = PRELUDE.replace("patch_all()", f"patch_all(thread={thread})")
    with Program(prelude + CASES["greenlets take turns"], redis_url, name) as program:
        program.end()
