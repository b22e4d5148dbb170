"""Data that may be older than the lock: cached queries, and model instances."""

import importlib
import sys
import threading
import warnings
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

from django.apps import apps
from django.db import connections
from django.db.models import Model
from django.db.models.signals import post_init, pre_save

from ._hooks import Override


class StaleInstanceWarning(RuntimeWarning):
    """Reports that a block saves a model instance that was loaded before the block.

    Another holder may have changed the row in between, and ``save`` overwrites that change. Load
    the instance inside the block, or call its ``refresh_from_db`` there.

    This isn't an error, because the admin saves such instances. fencelock only notices the case in
    which the block has loaded no instance of that model.
    """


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


@contextmanager
def warn_of_stale_instances() -> Iterator[None]:
    """Issues a StaleInstanceWarning if this thread saves a model that it hasn't loaded since."""
    thread = threading.get_ident()
    loaded: set[type[Model] | None] = set()

    def on_init(sender: type[Model], **_: Any) -> None:
        if threading.get_ident() == thread:
            loaded.add(sender._meta.concrete_model)

    def on_save(instance: Model, **_: Any) -> None:
        is_fresh = instance._state.adding or instance._meta.concrete_model in loaded
        if threading.get_ident() == thread and not is_fresh:
            message = (
                f"a block saves a {instance._meta.label} that was loaded before the lock, so it "
                "may overwrite a newer change. Load it inside the block, or call refresh_from_db()"
            )
            warnings.warn(message, StaleInstanceWarning, stacklevel=_level_of_caller())

    post_init.connect(on_init, weak=False)
    pre_save.connect(on_save, weak=False)
    try:
        yield
    finally:
        post_init.disconnect(on_init)
        pre_save.disconnect(on_save)


def _level_of_caller() -> int:
    """Returns the ``stacklevel`` of the code that made Django call a signal's receiver."""
    level, frame = 2, sys._getframe(2)
    while frame.f_back and frame.f_globals.get("__name__", "").startswith("django."):
        level, frame = level + 1, frame.f_back
    return level
