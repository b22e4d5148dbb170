"""The end of the process. It releases all leases and ends all waits within half a second.

It then waits up to five seconds for a warning that is being logged.
"""

import atexit

# `logging` registers its exit function when it is imported. fencelock's function must run before
# that one, because it still writes warnings. So fencelock must register its function later.
import logging  # noqa: F401
import os
import sys

from . import _native

_registered_in: int | None = None


def register() -> None:
    """Makes sure that the end of this process closes its clients."""
    global _registered_in
    if _registered_in == os.getpid():
        return
    _registered_in = os.getpid()
    atexit.register(_native.close_all)
    # A child of multiprocessing ends with os._exit. Up to Python 3.12, it runs only its own
    # finalizers and no atexit functions.
    if "multiprocessing.util" in sys.modules:
        from multiprocessing import parent_process, util

        if parent_process() is not None:
            util.Finalize(None, _native.close_all, exitpriority=0)
