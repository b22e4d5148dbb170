"""Tests of signal handlers that raise: Celery's soft time limit, SIGALRM, a Ctrl-C that is
caught."""

import asyncio
import itertools
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path
from types import FrameType
from typing import Any

import pytest

import fencelock
from fencelock import Client, Lock
from support import wait_until

pytestmark = pytest.mark.slow

PACKAGE = str(Path(fencelock.__file__).parent)


class SoftTimeLimitExceeded(Exception):
    pass


def collecting(frame: FrameType | None) -> bool:
    """Returns True while Python collects an object. Python ignores all exceptions then."""
    while frame is not None and frame.f_code.co_name != "__del__":
        frame = frame.f_back
    return frame is not None


def interrupted(block: Callable[[], None], number: int) -> SoftTimeLimitExceeded | None:
    """Runs a block and raises at the given call or line of the package. Returns None if there are
    fewer."""
    moments = 0

    def moment(frame: FrameType, event: str, _: Any) -> Any:
        nonlocal moments
        code = frame.f_code
        if not code.co_filename.startswith(PACKAGE) or collecting(frame):
            return None
        # Until the block has entered, the caller is responsible for the lease, as without a block.
        if code.co_name == "__get__" or frame.f_lineno <= FIRST_LINE.get(code, 0):
            return moment
        if event in ("call", "line"):
            moments += 1
            if moments == number:
                sys.settrace(None)
                raise SoftTimeLimitExceeded(f"{event} {code.co_qualname}:{frame.f_lineno}")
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


ENTER = fencelock.Lease.__enter__.__code__
FIRST_LINE = {ENTER: ENTER.co_firstlineno + 1}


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


@pytest.mark.parametrize("block", [lock_block, rlock_block, lease_block, hold_block, skipping_job])
def test_g7_a_handler_that_raises_at_any_moment_of_a_block_leaves_nothing(
    block: Callable[[Lock, Lock], None],
) -> None:
    kept = []  # Sentry keeps tracebacks, too
    with fencelock.connect("memory:") as client:
        lock, rlock = client.lock("a"), client.rlock("a")
        for number in itertools.count(1):
            error = interrupted(lambda: block(lock, rlock), number)
            if error is None:
                break
            kept.append(error)
            try:
                wait_until(lambda: client.inspect("a").state == "free", limit=5)
                assert not rlock.held and not lock._open and not rlock._open
            except AssertionError as left:
                left.add_note(f"after {error}")
                raise
    assert len(kept) > 30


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
