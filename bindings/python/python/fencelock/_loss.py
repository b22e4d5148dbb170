"""How a holder finds out about the loss of its lease: by an event, or by a cancellation."""

import asyncio
from collections.abc import Callable
from datetime import timedelta
from typing import Any, NoReturn

from . import _native
from ._aio import bridge, run, running_loop
from ._arguments import internal_init
from ._caller import UnknownOwner, current_task
from ._wait import wait


class Lost:
    """An event that is set when a lease is lost. You can use it like an ``Event`` of threading,
    except that it has no truth value. In asyncio, await ``wait_async``, because ``wait`` blocks
    the event loop.

    A released lease can't be lost later, so its waits end with False.
    """

    __slots__ = ("_name", "_on_report", "_watch")

    @internal_init(_native.Lease, "fencelock.connect(url).lock(name).acquire().lost")
    def __init__(self, native: _native.Lease, on_report: Callable[[], None] = lambda: None) -> None:
        self._on_report = on_report
        # An object that only watches a lease must not keep the lease alive.
        self._watch = native.watch
        self._name = native.name

    def is_set(self) -> bool:
        """Returns True if the lease was lost. Computed from the clock, without I/O.

        It never becomes False again. Raises Forked in a forked child.
        """
        return self._report(self._watch.report_lost())

    def __bool__(self) -> bool:
        # True would skip `while not lease.lost`, and False would lose `stop or threading.Event()`.
        raise TypeError("lease.lost is an event; call `is_set()`, or compare it with `is None`")

    def wait(self, timeout: float | timedelta | None = None) -> bool:
        """Waits until the lease is lost. That happens by its deadline, even if the server doesn't
        reply.

        ``timeout`` is in seconds, and None waits forever. Returns True if the lease was lost, and
        False after the timeout or a release. Raises InvalidArgument or Forked.
        """
        return self._report(wait(self._watch.wait_lost(timeout)))

    async def wait_async(self) -> bool:
        """``wait`` for asyncio. Cancel-safe."""
        return self._report(await run(self._watch.wait_lost(None)))

    def _report(self, is_lost: bool) -> bool:
        if is_lost:
            self._on_report()
        return is_lost

    def __reduce__(self) -> NoReturn:
        raise TypeError(
            f'lock "{self._name}": lease.lost belongs to its process, so it can\'t be pickled. '
            "Call `fencelock.connect(url)` in the other process, and acquire the lock there"
        )

    def __repr__(self) -> str:
        return f"<fencelock.Lost of {self._name!r}>"


def task_to_cancel(name: str) -> asyncio.Task[Any] | None:
    """Returns the task that runs an ``async with``. Raises Unsupported if asyncio hides it."""
    task = current_task(running_loop())
    if isinstance(task, UnknownOwner):
        raise task.error(
            name,
            "A loss couldn't cancel the body of `async with`, so call `acquire_async`, "
            "`lease.check` between your steps, and `lease.release_async` in a `finally`",
        )
    return task


class CancelOnLoss:
    """Cancels the task that runs the body of an ``async with`` when its lease is lost.

    It works like ``asyncio.timeout``. A cancellation from outside must not be swallowed, and must
    not be mistaken for this one.
    """

    def __init__(self, native: _native.Lease) -> None:
        self._bridge = bridge(running_loop())
        self._bridge.check_process()
        self._task = task_to_cancel(native.name)
        self._cancelling = 0 if self._task is None else self._task.cancelling()
        self._cancelled = False
        self._call = native.watch.wait_lost(None)
        self._call_id = self._bridge.start(self._call, self._ended)

    def _ended(self, lost: bool | None) -> None:
        if lost and self._task is not None:
            self._cancelled = True
            self._task.cancel("the lease is lost")

    def leave(self) -> bool:
        """Stops watching at the end of the body. Returns True if only the loss has cancelled the
        task."""
        self._bridge.forget(self._call_id, self._call)
        if not self._cancelled or self._task is None:
            return False
        return self._task.uncancel() <= self._cancelling
