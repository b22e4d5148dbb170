"""The special values of arguments, and errors that name the fix for a mistaken call."""

import functools
from collections.abc import Callable, Iterable
from datetime import timedelta
from typing import Any, Final, cast

from ._errors import InvalidArgument

# The core's limits.
MAX_NAMES = 100_000
MAX_NAME_BYTES = 1024

_HINTS = {
    "blocking": ". Use `lock.acquire(blocking=False)`",
    "blocking_timeout": ". Here, `timeout` limits the wait, and redis-py's `timeout` is `max_hold`",
    "skip_if_locked": ". Decorate with `@client.lock(name).skip_if_locked`",
}


class UseLockTimeout:
    """The type of the default ``timeout`` of a call: the lock's own timeout applies."""

    def __repr__(self) -> str:
        return "<the lock's own>"


LOCK_TIMEOUT: Final = UseLockTimeout()

type Timeout = float | timedelta | UseLockTimeout | None


class AllLeases:
    """The type of an omitted token. It isn't None, which ``inspect`` shows for a free lock."""

    def __repr__(self) -> str:
        return "<all leases>"


ALL_LEASES: Final = AllLeases()


def check_option_names(function: str, options: Any, allowed: Iterable[str] = ()) -> dict[str, Any]:
    """Rejects an option that the function doesn't have, as Python does."""
    for name in options.keys() - allowed:
        fix = _HINTS.get(name, "")
        raise TypeError(f"{function}() got an unexpected keyword argument {name!r:.200}{fix}")
    return dict(options)


def read_names(names: Iterable[str]) -> list[str]:
    """Reads names up to the first one that the core will reject, so an endless iterator ends."""
    read = []
    for name in names:
        read.append(name)
        if len(read) > MAX_NAMES or not isinstance(name, str) or len(name) > MAX_NAME_BYTES:
            break
    return read


def check_timeout(name: str, blocking: object, timeout: Timeout) -> Timeout:
    """Returns the timeout of an acquire, after a check that it agrees with ``blocking``."""
    if isinstance(timeout, timedelta):
        timeout = timeout.total_seconds()
    elif blocking is not None and timeout == -1:
        timeout = None
    if blocking is not None and not isinstance(blocking, bool):
        raise TypeError(
            f'lock "{name}": blocking must be True or False, not {blocking!r:.200}. '
            "To limit the wait, pass `timeout=`"
        )
    if blocking is False and timeout not in (LOCK_TIMEOUT, None, 0):
        raise InvalidArgument(f'lock "{name}": pass either blocking=False or a timeout')
    return timeout


def internal_init[Init: Callable[..., None]](first: type, fix: str) -> Callable[[Init], Init]:
    """Makes ``__init__`` raise a TypeError, unless its first argument has the type ``first``."""

    def decorate(init: Init) -> Init:
        @functools.wraps(init)
        def checked(self: object, *args: Any, **kwargs: Any) -> None:
            if not (args and isinstance(args[0], first)):
                raise TypeError(f"a {type(self).__name__} can't be created directly: write `{fix}`")
            init(self, *args, **kwargs)

        return cast(Init, checked)

    return decorate
