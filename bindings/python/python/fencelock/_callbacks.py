"""The functions that the native module calls; see `src/interpreter.rs`."""

import logging
import sys
import threading
import traceback
from datetime import timedelta

from ._errors import from_code

__all__ = [
    "from_code",
    "is_daemon",
    "is_logging_ending",
    "is_main_thread",
    "log",
    "timedelta_seconds",
]


def is_daemon() -> bool:
    """Returns whether the process can end while this thread runs."""
    return threading.current_thread().daemon


def is_logging_ending() -> bool:
    """Returns whether the main thread is inside the exit function of ``logging``."""
    top = sys._current_frames().get(threading.main_thread().ident or 0)
    frames = (frame for frame, _ in traceback.walk_stack(top)) if top else ()
    return any(it.f_globals is vars(logging) and it.f_code.co_name == "shutdown" for it in frames)


def is_main_thread() -> bool:
    """Returns whether this thread runs the signal handlers."""
    return threading.get_ident() == threading.main_thread().ident


def log(level: int, message: str) -> None:
    """Writes a message of the core to the log."""
    logging.getLogger("fencelock").log(level, "%s", message)


def timedelta_seconds(value: object) -> float | None:
    """Returns the seconds of a timedelta, and None for any other value."""
    return value.total_seconds() if isinstance(value, timedelta) else None
