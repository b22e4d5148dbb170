"""The caller of a lock: a task or thread, and its trace."""

import asyncio
import sys
from contextlib import suppress
from typing import Any, TypeAlias

from . import _native

Caller: TypeAlias = tuple[int | None, str | None]


def caller() -> Caller:
    """Returns the task id and the active trace.

    The id is that of the running task or greenlet, or 0 for the thread.
    """
    return _task_id(), _trace()


def _task_id() -> int | None:
    loop = asyncio._get_running_loop()
    if loop is not None:
        task = asyncio.current_task(loop)
        return None if task is None else id(task)
    # Another thread may still be importing the module.
    getcurrent = getattr(sys.modules.get("gevent"), "getcurrent", None)
    return 0 if getcurrent is None else id(getcurrent())


def _trace() -> str | None:
    """Returns the active span of OpenTelemetry in the format of the header ``traceparent``."""
    trace: Any = sys.modules.get("opentelemetry.trace")
    if trace is None:
        return None
    # Another thread may still be importing the module. A signal handler's error must pass.
    with suppress(AttributeError):
        span = trace.get_current_span().get_span_context()
        if span.is_valid:
            return f"00-{span.trace_id:032x}-{span.span_id:016x}-{span.trace_flags:02x}"
    return None


def link(lease: _native.Lease) -> None:
    """Links the active span to the trace that held the lock when the wait for it began."""
    trace: Any = sys.modules.get("opentelemetry.trace")
    held_in = None if trace is None else lease.waited_for
    if held_in is None:
        return
    with suppress(AttributeError):
        _, trace_id, span_id, flags = (int(part, 16) for part in held_in.split("-"))
        context = trace.SpanContext(trace_id, span_id, True, trace.TraceFlags(flags))
        trace.get_current_span().add_link(context)
