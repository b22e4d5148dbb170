"""Tests of signal handlers that raise: Celery's soft time limit, SIGALRM, a Ctrl-C that is
caught."""

import asyncio
import gc
import itertools
import sys
import traceback
from collections.abc import Awaitable, Callable
from contextlib import closing
from pathlib import Path
from types import FrameType
from typing import Any
from unittest.mock import Mock

import pytest

import fencelock
from fencelock import Client, Lock
from support import Program, wait_until

pytestmark = pytest.mark.slow

PACKAGE = str(Path(fencelock.__file__).parent)


class SoftTimeLimitExceeded(Exception):
    pass


def collecting(frame: FrameType | None) -> bool:
    """Returns True while Python collects an object. Python ignores all exceptions then."""
    while frame is not None and frame.f_code.co_name != "__del__":
        frame = frame.f_back
    return frame is not None


def interrupted(
    block: Callable[[], None], number: int, events: tuple[str, ...] = ("call", "line")
) -> SoftTimeLimitExceeded | None:
    """Runs a block and raises at the given event of the package. Returns None if there are
    fewer."""
    moments = 0

    def moment(frame: FrameType, event: str, _: Any) -> Any:
        nonlocal moments
        del _  # a real handler's traceback doesn't keep the value that a function returns
        code = frame.f_code
        if not code.co_filename.startswith(PACKAGE) or collecting(frame):
            return None
        # Until the block has entered, the caller is responsible for the lease, as without a block.
        if code.co_name == "__get__" or frame.f_lineno <= FIRST_LINE.get(code, 0):
            return moment
        if event in events and not is_safe(frame, event):
            moments += 1
            if moments == number:
                sys.settrace(None)
                raise SoftTimeLimitExceeded(f"{event} {code.co_name}:{frame.f_lineno}")
        return moment

    usual = sys.gettrace()
    sys.settrace(moment)
    try:
        block()
    except SoftTimeLimitExceeded as error:
        return error
    finally:
        sys.settrace(usual)
    return None


def is_safe(frame: FrameType, event: str) -> bool:
    """Returns True between an entry and its body, or in the loop's own callbacks."""
    if event == "return" and frame.f_code.co_name == "__enter__":
        return True
    callers = {each.f_code.co_name for each, _ in traceback.walk_stack(frame)}
    return "_run_once" in callers and "in_task" not in callers


ENTRIES = fencelock.Lease.__enter__.__code__, fencelock.Lease.__aenter__.__code__
FIRST_LINE = {code: code.co_firstlineno + 1 for code in ENTRIES}


def lock_block(lock: Lock, _: Lock) -> None:
    with lock:
        pass


def rlock_block(_: Lock, rlock: Lock) -> None:
    with rlock, rlock:
        pass


def lease_block(lock: Lock, _: Lock) -> None:
    with lock.acquire():
        pass


def hold_block(_: Lock, rlock: Lock) -> None:
    with rlock.acquire():
        pass


def skipping_job(lock: Lock, _: Lock) -> None:
    lock.skip_if_locked(lambda: None)()


def assert_leaves_nothing(block: Callable[[Lock, Lock], None], *events: str) -> None:
    kept = []  # Sentry keeps tracebacks, too
    with fencelock.connect("memory:") as client:
        lock, rlock = client.lock("a"), client.rlock("a")
        for number in itertools.count(1):
            error = interrupted(lambda: block(lock, rlock), number, events)
            if error is None:
                break
            kept.append(error)
            try:
                wait_until(lambda: client.inspect("a").state == "free", limit=5)
                assert not rlock.held and not lock._open and not rlock._open
            except AssertionError as left:
                raise AssertionError(f"after {error}") from left
    assert len(kept) > 30


@pytest.mark.parametrize("block", [lock_block, rlock_block, lease_block, hold_block, skipping_job])
def test_g7_a_handler_that_raises_at_any_moment_of_a_block_leaves_nothing(
    block: Callable[[Lock, Lock], None],
) -> None:
    assert_leaves_nothing(block, "call", "line")


@pytest.mark.parametrize("block", [lock_block, rlock_block, skipping_job])
def test_g7_a_handler_that_raises_while_a_function_returns_leaves_nothing(
    block: Callable[[Lock, Lock], None],
) -> None:
    """Python runs handlers there if C code has made the call, as for a ``partial``."""
    assert_leaves_nothing(block, "return")


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize("kind", ["lock", "rlock", "lease"])
def test_g7_a_handler_that_raises_at_any_moment_of_an_async_block_leaves_nothing(kind: str) -> None:
    async def in_task(lock: Lock, rlock: Lock) -> None:
        if kind == "rlock":
            async with rlock, rlock:
                pass
        else:
            async with lock if kind == "lock" else await lock.acquire_async():
                pass

    with closing(asyncio.new_event_loop()) as loop:
        assert_leaves_nothing(
            lambda *locks: loop.run_until_complete(in_task(*locks)), "call", "line"
        )
    gc.collect()  # the warnings come now


@pytest.mark.parametrize("form", ["with", "async with"])
def test_g7_an_interrupted_entry_leaves_no_cooldown(
    form: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main(lock: Lock) -> None:
        if form == "with":
            lock_block(lock, lock)
        async with lock:
            pass

    monkeypatch.setattr("fencelock._lease.enter_block", Mock(side_effect=SoftTimeLimitExceeded))
    with fencelock.connect("memory:") as client:
        with pytest.raises(SoftTimeLimitExceeded):
            asyncio.run(main(client.lock("a", min_hold=3600)))
        wait_until(lambda: client.inspect("a").state != "held")
        assert client.inspect("a").state == "free"


IN_HUB = """
import itertools, os, signal, sys
import fencelock
client, package = fencelock.connect("memory:"), os.path.dirname(fencelock.__file__)
signal.alarm(30)

def raise_in_hub(number):
    # Python runs handlers when a function starts, and after a call of a built-in.
    moments = itertools.count()
    def moment(frame, event, _):
        is_ours = frame.f_code.co_filename.startswith(package) and is_hub()
        if is_ours and event in ("call", "c_return") and next(moments) == number:
            sys.settrace(raise_again if sys.argv[1] == "twice" else None)
            raise KeyError
    return moment

def raise_again(frame, *_):
    if frame.f_code.co_filename.startswith(package) and is_hub():
        raise KeyError

def work(name):
    with client.lock(name):
        pass

for number in itertools.count():
    sys.setprofile(raise_in_hub(number))
    for job in [spawn(work, name) for name in "abc"]:
        job()
    if sys.getprofile():  # an error would have removed it
        break
sys.setprofile(None)
sys.settrace(None)
assert number > 5
"""

HUBS = {
    "gevent": """
import gevent, gevent.monkey; gevent.monkey.patch_all()
hub = gevent.get_hub(); hub.exception_stream = None
is_hub, spawn = lambda: gevent.getcurrent() is hub, lambda *job: gevent.spawn(*job).get
""",
    "eventlet": """
import warnings; warnings.simplefilter("ignore")  # eventlet announces its retirement
import eventlet, eventlet.debug, eventlet.hubs; eventlet.monkey_patch()
hub = eventlet.hubs.get_hub(); eventlet.debug.hub_exceptions(False)
is_hub = lambda: eventlet.getcurrent() is hub.greenlet
spawn = lambda *job: eventlet.spawn(*job).wait
""",
}


@pytest.mark.parametrize(
    ("library", "times"), [("gevent", "once"), ("gevent", "twice"), ("eventlet", "once")]
)
def test_a_handler_that_raises_in_the_hub_stops_no_call(library: str, times: str) -> None:
    with Program(HUBS[library] + IN_HUB, times) as program:
        program.end()


async def resume(client: Client) -> object:
    return await client.resume_async(client.lock("a").acquire().detach())


async def enter_lease(client: Client) -> None:
    async with await client.lock("a").acquire_async():
        pass


@pytest.mark.parametrize(
    ("acquire", "step"),
    [
        pytest.param(lambda c: c.lock("a").acquire_async(), "_lock.link", id="acquire"),
        pytest.param(lambda c: c.lock("a").try_acquire_async(), "_lock.link", id="try_acquire"),
        pytest.param(lambda c: c.lock("a").__aenter__(), "_lock.link", id="block"),
        pytest.param(lambda c: c.rlock("a").acquire_async(), "_lease.register_lease", id="rlock"),
        pytest.param(resume, "_client.Lease", id="resume"),
        pytest.param(enter_lease, "_lease.enter_block", id="block-of-a-lease"),
    ],
)
def test_g7_a_handler_that_raises_after_the_grant_in_asyncio_leaves_nothing(
    acquire: Callable[[Client], Awaitable[object]], step: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def handler(*_: object) -> None:
        raise SoftTimeLimitExceeded

    async def main(client: Client) -> None:
        with pytest.raises(SoftTimeLimitExceeded) as kept:  # its traceback refers to the lease
            await acquire(client)
        wait_until(lambda: client.inspect("a").state == "free", limit=5)
        del kept

    monkeypatch.setattr(f"fencelock.{step}", handler)
    with fencelock.connect("memory:") as client:
        asyncio.run(main(client))
