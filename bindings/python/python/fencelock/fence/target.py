"""The interface between a block and a database library."""

from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from .block import Block


class Target:
    """Runs a transaction on the object that you passed. Each block has its own instance.

    A block calls ``begin``, ``before_body``, ``after_body``, ``commit`` or ``roll_back``, and
    ``close``. A nested block neither begins nor commits.

    This is no context manager, because a signal handler can interrupt an exit. The block then calls
    ``roll_back`` and ``close`` again.
    """

    is_async = False
    is_pool = False
    """True if each block gets its own connection."""
    has_begun = False
    """True if this block began the transaction, so that a rollback undoes no earlier work."""
    has_savepoints = False
    """True if ``roll_back`` can undo a nested block alone."""
    may_join = False
    """True if a transaction is already open, or if the driver can't rule that out."""

    def __init__(self, given: Any) -> None:
        self.identity = given
        """A nested block with an equal identity joins the transaction."""
        self.value = given
        """The value that the body gets."""
        self.key = object() if self.is_pool else id(given)
        """The key of the target's open transaction in ``uncommitted``."""

    def check_block(self, name: str, is_async: bool) -> None:
        """Rejects ``with`` on an asynchronous target, and ``async with`` on a blocking one."""
        if is_async != self.is_async:
            kind, fix = ("asynchronous", "async with") if self.is_async else ("blocking", "with")
            raise TypeError(f'lock "{name}": the target of its transaction is {kind}; use `{fix}`')

    def joins(self, outer: Target) -> bool:
        """Returns True if this target stands for the transaction of an enclosing block."""
        return self.identity in (outer.identity, outer.value)

    async def call(self, steps: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Runs steps that use the target's connections."""
        await steps()

    async def begin(self, block: Block) -> None:
        """Begins or joins a transaction, and calls ``block.add`` for its connection."""

    async def before_body(self, block: Block) -> None:
        """Runs after the fence is written."""

    async def after_body(self, block: Block) -> None:
        """Sends pending writes, and raises if the library knows that the commit would fail."""

    async def commit(self) -> None:
        """Commits, and runs the library's callbacks."""

    async def roll_back(self, block: Block, error: BaseException) -> None:
        """Rolls back the transaction."""

    async def close(self) -> None:
        """Removes listeners, restores settings and returns the connection."""
