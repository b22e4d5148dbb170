"""Ends a block in every case, even if a signal handler raises before ``__exit__`` runs."""

import functools
import threading
import weakref
from collections.abc import Callable
from typing import Any, TypeVar, cast

Method = TypeVar("Method", bound=Callable[..., None])


class ExitGuard(functools.partial[None]):
    """The ``__exit__`` of one ``with`` statement.

    The statement looks up this object before it enters, and drops it at every end of the block. A
    signal handler can't prevent that drop. No traceback refers to this object, because it is a
    ``partial`` and not a Python function.
    """

    when_dropped: Callable[[], None] | None = None

    def __del__(self) -> None:
        if self.when_dropped is not None:
            self.when_dropped()


class _ExitDescriptor:
    def __init__(self, method: Callable[..., None]) -> None:
        self._method = method

    def __get__(self, block: object, _: type) -> Callable[..., None]:
        if block is None:
            return self._method
        found = ExitGuard(self._method, block)
        _thread.latest = weakref.ref(found)
        return found


_thread = threading.local()


def guarded_exit(method: Method) -> Method:
    """Makes each lookup of ``__exit__`` return a new ``ExitGuard``."""
    return cast(Method, _ExitDescriptor(method))


def pending_exit(block: object) -> ExitGuard | None:
    """Returns the ``ExitGuard`` of the ``with`` statement that enters this block now.

    Returns None if ``__enter__`` was called by hand. Call this first, because a wait may run other
    ``with`` statements.
    """
    latest: Callable[[], Any] = vars(_thread).pop("latest", lambda: None)
    found: ExitGuard | None = latest()
    return found if found is not None and found.args[0] is block else None
