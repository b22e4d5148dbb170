"""Under eventlet, a blocking call stops only its own green thread."""

import pytest

from support import Program

pytestmark = pytest.mark.slow

PRELUDE = """
import warnings
warnings.simplefilter("ignore")  # eventlet announces its retirement
import eventlet, eventlet.debug
eventlet.monkey_patch()
eventlet.debug.hub_exceptions(False)
import os, sys, time
import fencelock
url, name = sys.argv[1:]
client = fencelock.connect(url)
lock = client.lock(name)

def error_of(work):
    try:
        eventlet.spawn(work).wait()
    except fencelock.FencelockError as error:
        return type(error)

def wait_for_queue(length):
    while len(client.inspect(name).queue) != length:
        time.sleep(0.001)
"""

CASES = {
    "green threads take turns": """
turns = 0
def work():
    global turns
    lock.acquire()
    read = turns
    time.sleep(0)
    turns = read + 1
    lock.release()
pool = eventlet.GreenPool()
for _ in range(200):
    pool.spawn_n(work)
pool.waitall()
assert turns == 200, turns
""",
    "a green thread is an owner": """
for each in lock, client.rlock(name):
    with each:
        assert eventlet.spawn(each.try_acquire).wait() is None
        assert error_of(each.release) is fencelock.NotOwner
""",
    "a green thread that dies of an error stops no other": """
with lock:
    assert error_of(lambda: lock.acquire(timeout=0.05)) is fencelock.LockTimeout
""",
    "a wait that eventlet ends leaves nothing": """
with fencelock.connect(url) as other, other.lock(name):
    with eventlet.Timeout(0.2, False):
        lock.acquire()
        raise AssertionError("two hold it")
    wait_for_queue(0)
    killed = eventlet.spawn(lock.acquire)
    wait_for_queue(1)
    killed.kill()
lock.acquire(timeout=20).release()
""",
    "a kill during the delivery of a lease leaves nothing": """
kept = []  # as a tracer keeps the variables of frames
sys.setprofile(lambda frame, *_: kept.append(frame.f_locals.get("value")))
second = name + "/second"
def await_result_without_yielding(each):
    while not client._native.holds(each):
        pass
    client._native.inspect(each).wait()
with fencelock.connect(url) as other:
    # Both results arrive in this order, before the hub delivers the first.
    killer = eventlet.spawn(lambda: lock.acquire() and killed.kill())
    eventlet.spawn(await_result_without_yielding, name)
    killed = eventlet.spawn(client.lock(second, min_hold=3600).acquire)
    eventlet.spawn(await_result_without_yielding, second)
    killer.wait()
    other.lock(second).acquire(timeout=20).release()
""",
    "a forked child takes nothing from its parent": """
with lock:
    waiting = eventlet.spawn(lambda: lock.acquire().release())
    wait_for_queue(1)
    pid = os.fork()
    if pid == 0:
        time.sleep(0.5)
        with fencelock.connect("memory:").lock("child"):
            os._exit(0)
waiting.wait()
assert os.waitpid(pid, 0)[1] == 0
assert not lock.locked()
""",
}


@pytest.mark.parametrize("case", CASES)
def test_blocking_calls_wait_through_the_hub(redis_url: str, name: str, case: str) -> None:
    with Program(PRELUDE + CASES[case], redis_url, name) as program:
        program.end()
