"""The interface between a block and a database library."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any

from .connection import Connection, Statement

if TYPE_CHECKING:
    from .block import Block


class Target:
    """Runs a transaction on the object that you passed. Each block has its own instance.

    The outermost block calls ``connect`` and ``begin``, and a nested block calls ``join``. A block
    that leaves the transaction open puts a savepoint around its body. ``close`` ends each attempt.

    After a signal handler has raised, ``roll_back`` and ``close`` may be called again.
    """

    is_async = False
    is_pool = False
    """True if each block gets its own connection."""
    has_begun = False
    """True if this block began the transaction, so that a rollback undoes no earlier work."""
    has_outer_transaction = False
    """True if the caller's transaction stays open even after ``commit``."""

    def __init__(self, given: Any) -> None:
        self.identity = given
        """A nested block with an equal identity joins the transaction."""
        self.value = given
        """The value that the body gets."""

    def check_block(self, name: str, is_async: bool) -> None:
        """Rejects ``with`` on an asynchronous target, and ``async with`` on a blocking one."""
        if is_async != self.is_async:
            kind, cure = ("asynchronous", "async with") if self.is_async else ("blocking", "with")
            raise TypeError(f'lock "{name}": the target of its transaction is {kind}; use `{cure}`')

    def joins(self, outer: Block) -> bool:
        """Returns True if this target stands for the transaction of an enclosing block."""
        return self.identity in (outer.target.identity, outer.target.value)

    def join(self, outer: Target) -> None:
        """Prepares a nested block."""
        self.value = outer.value

    async def call(self, steps: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Runs steps that use the target's connections."""
        await steps()

    async def reopen(self, handle: Any) -> Connection | None:
        """Returns the connection of an earlier block, or None if it has no transaction."""
        return None

    async def connect(self, block: Block) -> None:
        """Waits for a connection."""

    async def begin(self, block: Block) -> None:
        """Begins or joins a transaction, and calls ``block.add`` for its connection."""

    async def before_body(self, block: Block) -> None:
        """Runs after the fence is written."""

    async def after_body(self, block: Block) -> None:
        """Sends pending writes, and raises if the library knows that the commit would fail."""

    async def set_savepoint(self, block: Block, connection: Connection) -> None:
        await connection.run(Statement(f"SAVEPOINT {block.savepoint}"))

    async def release_savepoint(self, block: Block, connection: Connection) -> None:
        await connection.run(Statement(f"RELEASE SAVEPOINT {block.savepoint}"))

    async def roll_back_to_savepoint(self, block: Block) -> None:
        for connection in block.scope.connections:
            await connection.run(Statement(f"ROLLBACK TO SAVEPOINT {block.savepoint}"))
            await self.release_savepoint(block, connection)

    async def commit(self) -> None:
        """Commits, and runs the library's callbacks."""

    async def roll_back(self, block: Block, error: BaseException) -> None:
        """Rolls back the whole transaction."""

    async def close(self) -> None:
        """Removes listeners, restores settings and returns the connection."""
