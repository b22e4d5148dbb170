"""Errors that name the fix for a mistaken call."""

import functools
from collections.abc import Callable, Iterable
from typing import Any, TypeVar, cast

Init = TypeVar("Init", bound=Callable[..., None])

_HINTS = {
    "blocking": ". Use `lock.acquire(blocking=False)`",
    "blocking_timeout": ". Here, `timeout` limits the wait, and redis-py's `timeout` is `max_hold`",
    "skip_if_locked": ". Decorate with `@client.lock(name).skip_if_locked`",
}


def check_option_names(function: str, options: Any, allowed: Iterable[str] = ()) -> dict[str, Any]:
    """Rejects an option that the function doesn't have, as Python does."""
    for name in options.keys() - allowed:
        fix = _HINTS.get(name, "")
        raise TypeError(f"{function}() got an unexpected keyword argument {name!r}{fix}")
    return dict(options)


def internal_init(first: type, fix: str) -> Callable[[Init], Init]:
    """Makes ``__init__`` raise a TypeError, unless its first argument has the type ``first``."""

    def decorate(init: Init) -> Init:
        @functools.wraps(init)
        def checked(self: object, *args: Any, **kwargs: Any) -> None:
            if not (args and isinstance(args[0], first)):
                raise TypeError(f"a {type(self).__name__} can't be created directly: write `{fix}`")
            init(self, *args, **kwargs)

        return cast(Init, checked)

    return decorate
