"""Under gevent or eventlet, only the greenlet that runs an event loop counts as its task."""

import pytest

from support import Program

PATCHES = {
    "gevent": "from gevent import monkey; monkey.patch_all()",
    "eventlet": "import eventlet; eventlet.monkey_patch()",
}

PRELUDE = """
import asyncio, contextlib, threading, time
import fencelock
client = fencelock.connect("memory:")
lock, rlock = client.lock("a"), client.rlock("a")

def spawn(work):
    '''Starts a greenlet. Returns a function that waits for its result.'''
    result = []
    thread = threading.Thread(target=lambda: result.append(work()), daemon=True)
    thread.start()
    return lambda: thread.join() or result[0]

@contextlib.contextmanager
def beside_a_loop(is_in_task):
    '''Runs a loop in another greenlet, either idle or inside a blocking call of its task.'''
    started, over = threading.Event(), threading.Event()
    async def main():
        started.set()
        while not over.wait(None if is_in_task else 0):
            await asyncio.sleep(0.002)
    result = spawn(lambda: asyncio.run(main()))
    started.wait()
    yield
    over.set()
    result()
"""

CASES = {
    "greenlets don't share an rlock": """
with beside_a_loop(is_in_task=True):
    rlock.acquire()
    assert spawn(rlock.try_acquire)() is None
""",
    "a greenlet keeps its own lease while a loop starts": """
readers = client.rlock("a", shared=True)
first = readers.acquire()
with beside_a_loop(is_in_task=True):
    second = spawn(readers.acquire)()
    with readers as inner:
        assert inner.owner == first.owner != second.owner
    readers.release()
    assert second.held and not first.held
""",
    "a greenlet waits for another": """
with beside_a_loop(is_in_task=False):
    with lock:
        waiter = spawn(lambda: lock.acquire().release())
        while not client.inspect("a").queue:
            time.sleep(0.002)
    waiter()
""",
    "a task is still an owner, and mustn't block its loop": """
async def second_task():
    assert rlock.try_acquire() is None
    with contextlib.suppress(fencelock.InvalidArgument):
        rlock.acquire(timeout=20)
        raise AssertionError("two hold it")
async def main():
    async with rlock:
        await asyncio.create_task(second_task())
asyncio.run(main())
spawn(lambda: asyncio.run(main()))()
""",
    "SQLAlchemy's run_sync continues its task": """
from sqlalchemy.ext.asyncio import AsyncSession
def reenter(session):
    with rlock.acquire(timeout=0) as lease:
        return lease.owner
async def main():
    async with rlock as lease:
        assert await AsyncSession().run_sync(reenter) == lease.owner
asyncio.run(main())
spawn(lambda: asyncio.run(main()))()
""",
}


@pytest.mark.parametrize("case", CASES)
@pytest.mark.parametrize("library", ["gevent", pytest.param("eventlet", marks=pytest.mark.slow)])
def test_g1_a_greenlet_is_no_task(library: str, case: str) -> None:
    # eventlet announces its retirement.
    patch = f"import warnings; warnings.simplefilter('ignore'); {PATCHES[library]}"
    with Program(patch + PRELUDE + CASES[case]) as program:
        program.end()


# Like uvloop, this loop has no frames of asyncio on the stack, and isn't one of asyncio's classes.
FRAMELESS_LOOP = """
import asyncio, types
run = asyncio.Handle._run
asyncio.Handle._run = types.FunctionType(run.__code__, dict(run.__globals__))
asyncio.BaseEventLoop = type("Other", (), {})
"""


@pytest.mark.parametrize("case", [case for case in CASES if "waits for another" not in case])
def test_g1_a_greenlet_is_no_task_of_uvloop(case: str) -> None:
    with Program(PATCHES["gevent"] + FRAMELESS_LOOP + PRELUDE + CASES[case]) as program:
        program.end()


CANCELLED = """
async def work():
    await rlock.acquire_async()
    try:
        asyncio.current_task().cancel()
        await asyncio.sleep(60)
    finally:
        await rlock.release_async()
async def rows():
    yield await work()
class Request:
    def __await__(self):
        return work().__await__()
async def main(start):
    with contextlib.suppress(asyncio.CancelledError):
        await start()
for start in Request, lambda: anext(rows()):
    asyncio.run(main(start))
    assert not rlock.locked()
"""


@pytest.mark.parametrize("start", ["import gevent", PATCHES["gevent"]], ids=["import", "patches"])
def test_g7_a_cancelled_task_of_uvloop_still_owns_its_lock(start: str) -> None:
    with Program(start + FRAMELESS_LOOP + PRELUDE + CANCELLED) as program:
        program.end()


def test_g1_a_greenlet_in_a_transaction_is_no_task_of_uvloop() -> None:
    code = """
from unittest.mock import MagicMock
with beside_a_loop(is_in_task=True), rlock.transaction(MagicMock()):
    assert rlock.held
"""
    with Program(PATCHES["gevent"] + FRAMELESS_LOOP + PRELUDE + code) as program:
        program.end()


UNPATCHED = """
def enter():
    assert rlock.try_acquire() is None
    with contextlib.suppress(fencelock.InvalidArgument):
        rlock.acquire(timeout=20)  # would stop the whole thread
        raise AssertionError("two hold it")
async def main():
    await rlock.acquire_async()
    in_greenlet(enter)
    await rlock.release_async()
asyncio.run(main())
"""


@pytest.mark.parametrize("loop", ["", FRAMELESS_LOOP], ids=["asyncio", "uvloop"])
@pytest.mark.parametrize(("library", "join"), [("gevent", "get"), ("eventlet", "wait")])
def test_g1_a_greenlet_is_no_task_without_patches(library: str, join: str, loop: str) -> None:
    start = f"""
import warnings; warnings.simplefilter("ignore")
import {library}
in_greenlet = lambda work: {library}.spawn(work).{join}()
"""
    sqlalchemy = CASES["SQLAlchemy's run_sync continues its task"]
    with Program(start + loop + PRELUDE + UNPATCHED + sqlalchemy) as program:
        program.end()


def test_g1_a_greenlet_that_may_be_a_task_gets_no_rlock() -> None:
    code = """
import gevent
def enter():
    with contextlib.suppress(fencelock.Unsupported):
        rlock.try_acquire()
        raise AssertionError("it may have entered the task's hold")
    with client.lock("b"):
        pass
async def steps():
    await rlock.acquire_async()
    gevent.spawn(enter).get()
    await rlock.release_async()
    yield
async def main():
    await asyncio.ensure_future(steps().asend(None))  # has no frame, like a compiled coroutine
asyncio.run(main())
"""
    with Program(PATCHES["gevent"] + FRAMELESS_LOOP + PRELUDE + code) as program:
        program.end()
