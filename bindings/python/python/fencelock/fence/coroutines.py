"""Helpers for steps that serve blocking and asynchronous libraries alike.

All steps are coroutines. With a blocking library they never suspend, so ``run_blocking`` can run
them to their end.
"""

import asyncio
import inspect
import time
import traceback
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager, suppress
from typing import Any

_PLAIN = {type(None), bool, tuple, list}
"""The most common results. They skip the slow check for an awaitable."""

CLEAN_UP_TIMEOUT = 5.0
"""Seconds for which a rollback may delay a cancellation."""


def run_blocking[Result](steps: Coroutine[Any, Any, Result]) -> Result:
    """Runs a coroutine that never suspends."""
    try:
        steps.send(None)
    except StopIteration as end:
        result: Result = end.value
        return result
    steps.close()
    raise TypeError("a blocking transaction has waited for an event loop; write `async with`")


async def maybe_await(value: Any) -> Any:
    """Returns the value, and awaits it first if necessary."""
    return await value if type(value) not in _PLAIN and inspect.isawaitable(value) else value


def may_await(error: BaseException | None) -> bool:
    """Returns False if ``error`` closes a coroutine, as it does when Python collects a task.

    An asynchronous generator also gets GeneratorExit, after a ``break``, but it may still await.
    """
    if not isinstance(error, GeneratorExit):
        return True
    frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
    closes_generator = frames and frames[-1].f_code.co_flags & inspect.CO_ASYNC_GENERATOR
    return bool(closes_generator and asyncio._get_running_loop())


@asynccontextmanager
async def enter(block: Any) -> AsyncIterator[Any]:
    """Enters a block of ``with`` or of ``async with``."""
    if hasattr(block, "__aenter__"):
        async with block as value:
            yield value
    else:
        with block as value:
            yield value


async def clean_up(step: Callable[[], Any], is_async: bool) -> None:
    """Runs a step such as a rollback. Its error would hide the first error or a valid commit.

    anyio cancels a task again at each ``await``, so an asynchronous step gets its own task.
    """

    async def run() -> None:
        with suppress(Exception):
            await maybe_await(step())

    if not is_async:
        return await run()
    task = asyncio.ensure_future(run())
    deadline = time.monotonic() + CLEAN_UP_TIMEOUT
    cancelled = None
    while not task.done() and (cancelled is None or time.monotonic() < deadline):
        try:
            await asyncio.wait([task], timeout=CLEAN_UP_TIMEOUT)
        except asyncio.CancelledError as error:
            cancelled = error
    if cancelled is not None:
        raise cancelled
