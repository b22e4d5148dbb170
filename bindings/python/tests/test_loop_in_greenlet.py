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
