"""Native calls in an event loop. They need no thread per call, and never block the loop."""

import asyncio
import weakref
from collections.abc import Callable, Coroutine
from typing import Any, Protocol, TypeAlias

from . import _native
from ._errors import Unsupported

Callback: TypeAlias = Callable[[Any, BaseException | None], None]


class LockUser(Protocol):
    """A lease that was acquired in an event loop, or a task that waits for one there."""

    @property
    def name(self) -> str: ...
    @property
    def held(self) -> bool: ...


class PendingAcquire:
    """A task that waits for a lock. It may get the lock at any moment."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.held = True


class Bridge:
    """Delivers the results of calls to one event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._completions = _native.Completions()
        self._callbacks: dict[int, Callback] = {}
        self.users: weakref.WeakSet[LockUser] = weakref.WeakSet()
        loop.add_reader(self._completions.fileno(), self._deliver)

    def start(self, call: _native.Call, callback: Callback) -> int:
        """Starts the call. When the call ends, ``callback(value, error)`` runs in the loop."""
        call_id = call.start(self._completions)
        self._callbacks[call_id] = callback
        return call_id

    def forget(self, call_id: int, call: _native.Call) -> None:
        """Cancels the call. Its callback doesn't run any more."""
        self._callbacks.pop(call_id, None)
        call.cancel()

    def _deliver(self) -> None:
        for call_id, value, error in self._completions.drain():
            callback = self._callbacks.pop(call_id, None)
            # Without a callback, the call was cancelled while its result was on the way here.
            # Dropping a lease in the result releases it.
            if callback is not None:
                callback(value, error)


_bridges: weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, weakref.ref[Bridge]]
_bridges = weakref.WeakKeyDictionary()


def bridge(loop: asyncio.AbstractEventLoop) -> Bridge:
    """Returns the bridge of the running loop.

    Only the loop keeps the bridge, as one of its readers. The bridge refers to futures, and so to
    the loop. If this module kept the bridge, a loop that ended before its calls would never be
    collected.
    """
    known = _bridges.get(loop)
    found = None if known is None else known()
    if found is None:
        found = Bridge(loop)
        _bridges[loop] = weakref.ref(found)
    return found


def running_loop() -> asyncio.AbstractEventLoop:
    """Returns the running event loop. Raises Unsupported under trio."""
    loop = asyncio._get_running_loop()
    if loop is None:
        raise Unsupported(
            "fencelock's asynchronous calls need a running asyncio loop. With trio, make the "
            "blocking calls in `trio.to_thread.run_sync`"
        )
    return loop


def register_user(user: LockUser) -> None:
    """Registers a user of a lock with the running event loop, if one runs in this thread."""
    loop = asyncio._get_running_loop()
    if loop is not None:
        bridge(loop).users.add(user)


def used_by_running_loop(name: str) -> bool:
    """Returns True if a task of the running event loop holds this lock or waits for it.

    A blocking wait for the lock would stop that task.
    """
    loop = asyncio._get_running_loop()
    if loop is None:
        return False
    return any(user.name == name and user.held for user in bridge(loop).users)


async def run_acquire(call: _native.Call, name: str) -> Any:
    """Does the same as ``run`` for a call that waits for a lock."""
    waiting = PendingAcquire(name)
    register_user(waiting)
    try:
        return await run(call)
    finally:
        waiting.held = False


async def run(call: _native.Call) -> Any:
    """Makes the call. A cancellation ends the call, or drops its result."""
    return await _await_result(call, *_start(call))


def run_uncancellable(call: _native.Call) -> Coroutine[Any, Any, Any]:
    """Does the same as ``run`` for a call that continues after a cancellation.

    The call starts at once, because a task that is cancelled before its first step never runs its
    coroutine.
    """
    if asyncio._get_running_loop() is None:
        return run(call)
    started = _start(call)
    # This marks an error as retrieved, even if nothing awaits the call. Otherwise asyncio would
    # report the error.
    started[1].add_done_callback(lambda ended: ended.cancelled() or ended.exception())
    return _await_result(call, *started)


def _start(call: _native.Call) -> tuple[Bridge, asyncio.Future[Any], int]:
    loop = running_loop()
    future: asyncio.Future[Any] = loop.create_future()

    def done(value: Any, error: BaseException | None) -> None:
        if future.done():
            return
        if error is None:
            future.set_result(value)
        else:
            future.set_exception(error)

    loop_bridge = bridge(loop)
    return loop_bridge, future, loop_bridge.start(call, done)


async def _await_result(
    call: _native.Call, loop_bridge: Bridge, future: asyncio.Future[Any], call_id: int
) -> Any:
    try:
        return await future
    except BaseException:
        loop_bridge.forget(call_id, call)
        if future.done() and not future.cancelled():
            future.exception()  # marks the error as retrieved; otherwise asyncio would report it
        # A traceback may keep this frame alive. A lease that came together with the cancellation
        # would stay held until then, so drop the result now.
        del future
        raise


async def no_op() -> None:
    """Does nothing, for a call that has nothing left to do."""
