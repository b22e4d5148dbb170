"""Rejects a second connection from the pool of a block, or a second session of its MongoDB client.

Work there would be stored even if the block rolls back. It could also wait forever, for the block's
own rows or connection. Drivers have no hook for this, and asyncpg's pool takes no attributes. So
the first block wraps the method in the driver's class. Outside blocks, the wrapper has no effect.
"""

import functools
import inspect
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Any

from ._entry import open_entries
from ._errors import Unfenced

_is_for_block: ContextVar[bool] = ContextVar("fencelock_is_for_block", default=False)


@contextmanager
def borrowing(lender: object, method: str) -> Iterator[None]:
    """Lets a block take its own connection with this method, and guards all other calls."""
    kind = lender.__class__
    original = getattr(kind, method, None)
    if callable(original) and not hasattr(original, "_fencelock_guard"):
        with suppress(TypeError):  # a compiled class can't be changed
            setattr(kind, method, _guarded(original))
    _is_for_block.set(True)
    try:
        yield
    finally:
        _is_for_block.set(False)


def _guarded(method: Any) -> Any:
    def call(lender: object, *args: Any, **kwargs: Any) -> Any:
        _check(lender)
        return method(lender, *args, **kwargs)

    async def call_async(lender: object, *args: Any, **kwargs: Any) -> Any:
        return await call(lender, *args, **kwargs)

    wrapper: Any = call_async if inspect.iscoroutinefunction(method) else call
    wrapper._fencelock_guard = True
    return functools.wraps(method)(wrapper)


def _check(lender: object) -> None:
    if _is_for_block.get():
        return
    for entry in open_entries():
        if entry.target.lender == lender and lender not in entry.unfenced:
            kind = lender.__class__.__name__
            raise Unfenced(
                f'lock "{entry.name}": its block asked the {kind} for a second connection or '
                "session, which has no fence. Use the one that the block gives you, or list the "
                f"{kind} in `unfenced`"
            )
