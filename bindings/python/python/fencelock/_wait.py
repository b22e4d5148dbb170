"""Waits for calls, on a thread or in a greenlet of gevent. Other greenlets continue meanwhile."""

import importlib
import os
import sys
from typing import Any

from . import _native


def wait(call: _native.Call) -> Any:
    """Makes the call and waits for its result. An exception during the wait ends the call."""
    is_patched = getattr(sys.modules.get("gevent.monkey"), "is_module_patched", None)
    if is_patched is None or not is_patched("threading"):
        return call.wait()
    hub = importlib.import_module("gevent").get_hub()
    bridge = vars(hub).get("_fencelock")
    if bridge is None or bridge.process != os.getpid():
        bridge = hub._fencelock = _HubBridge(hub)
    return bridge.wait(call)


class _HubBridge:
    """Delivers the results of calls to one hub of gevent, which runs the greenlets of a thread."""

    def __init__(self, hub: Any) -> None:
        self.process = os.getpid()
        self._hub = hub
        self._new_waiter = importlib.import_module("gevent.hub").Waiter
        self._waiters: dict[int, Any] = {}
        self._completions = _native.Completions()
        self._watcher = hub.loop.io(self._completions.fileno(), 1)
        self._watcher.start(self._deliver)

    def wait(self, call: _native.Call) -> Any:
        waiter = self._new_waiter(self._hub)
        call_id = call.start(self._completions)
        self._waiters[call_id] = waiter
        try:
            return waiter.get()
        except BaseException:
            if self._waiters.pop(call_id, None) is not None:
                call.cancel()
            raise

    def _deliver(self) -> None:
        if self.process != os.getpid():
            self._watcher.stop()  # a forked child must not take its parent's results
            return
        for call_id, value, error in self._completions.drain():
            waiter = self._waiters.pop(call_id, None)
            if waiter is None:
                continue  # the wait has ended; dropping a lease in the result releases it
            if error is None:
                waiter.switch(value)
            else:
                waiter.throw(error)
