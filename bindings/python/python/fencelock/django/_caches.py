"""Query caches, whose data may be older than the lock."""

import importlib
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from django.apps import apps
from django.db import connections

from ._hooks import Override


@contextmanager
def bypass_query_caches() -> Iterator[None]:
    """Sends this thread's queries to the database. The caches are only cleared after a commit."""
    with ExitStack() as stack:
        if apps.is_installed("cachalot"):
            disabled = importlib.import_module("cachalot.api").cachalot_disabled()
            disabled.__enter__()
            stack.callback(disabled.__exit__, None, None, None)  # an error would leave it disabled
        if apps.is_installed("cacheops"):
            # It has no switch, but skips its cache in a transaction that has written.
            states = importlib.import_module("cacheops.transaction").transaction_states
            for alias in connections:
                stack.callback(Override(states[alias], "is_dirty", lambda _: True).remove)
        yield
