"""A broken or half-imported library never fails an acquire."""

import signal
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from types import ModuleType
from unittest.mock import Mock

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


@pytest.mark.parametrize(
    "method", ["get_span_context", pytest.param("add_link", marks=pytest.mark.slow)]
)
def test_a_broken_tracer_fails_no_wait(monkeypatch: pytest.MonkeyPatch, method: str) -> None:
    span = trace.NonRecordingSpan(trace.SpanContext(1, 1, False))
    broken = Mock(side_effect=RuntimeError)
    monkeypatch.setattr(span, method, broken)
    monkeypatch.setattr(trace, "get_current_span", lambda: span)
    with fencelock.connect("memory:") as client, ThreadPoolExecutor(1) as pool:
        with client.lock("a"):
            waiter = pool.submit(client.lock("a").acquire)
            wait_until(lambda: client.inspect("a").queue)
            time.sleep(0.3)  # the waiter looks up the holder's trace
        waiter.result(HANG_TIMEOUT).release()
    assert broken.called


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
