"""A broken or half-imported library never fails an acquire."""

import signal
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from types import ModuleType

import pytest
from opentelemetry import trace

import fencelock
from support import HANG_TIMEOUT, wait_until


@pytest.mark.parametrize(
    "module", ["opentelemetry.trace", "gevent", "gevent.monkey", "eventlet", "eventlet.patcher"]
)
def test_a_half_imported_module_is_ignored(monkeypatch: pytest.MonkeyPatch, module: str) -> None:
    monkeypatch.setitem(sys.modules, module, ModuleType(module))
    with fencelock.connect("memory:") as client, client.lock("a") as lease:
        assert lease.held


@pytest.mark.slow
def test_a_broken_tracer_fails_no_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    calls = []

    def broken() -> None:
        calls.append(1)
        raise RuntimeError("broken")

    span = trace.NonRecordingSpan(trace.SpanContext(1, 1, False))
    with fencelock.connect("memory:") as client, ThreadPoolExecutor(1) as pool:
        with trace.use_span(span), client.lock("a"):
            monkeypatch.setattr(trace, "get_current_span", broken)
            waiter = pool.submit(client.lock("a").acquire)
            wait_until(lambda: client.inspect("a").queue)
            time.sleep(0.5)  # only a longer wait looks up the holder
        waiter.result(HANG_TIMEOUT).release()
    assert len(calls) == 2  # for the caller's trace, and for the link to the holder


@pytest.mark.parametrize("handler", [lambda number, frame: 1 / 0, lambda *_: 1 / 0])
def test_a_signal_handler_may_raise_inside_the_tracer(
    monkeypatch: pytest.MonkeyPatch, handler: Callable[..., object]
) -> None:
    monkeypatch.setattr(trace, "get_current_span", lambda: signal.raise_signal(signal.SIGTERM))
    usual = signal.signal(signal.SIGTERM, handler)
    try:
        with fencelock.connect("memory:") as client, pytest.raises(ZeroDivisionError):
            client.lock("a").acquire()
    finally:
        signal.signal(signal.SIGTERM, usual)
