"""The public adapter, which fences the transactions of any library."""

import inspect
from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager, AsyncExitStack
from typing import Any, Protocol

from .block import Block
from .connection import Connection, Statement
from .coroutines import enter, maybe_await
from .target import Target


class Adapter[Handle](Protocol):
    """A target of ``Lock.transaction`` for a library that fencelock has no built-in support for.

    A nested block joins the transaction if its adapter is equal to the outer block's.
    """

    @property
    def dialect(self) -> str:
        """``postgresql``, ``mysql``, ``mariadb`` or ``sqlite``."""

    def transaction(self) -> AbstractContextManager[Handle]:
        """Returns a block that begins a transaction, and commits or rolls back at its end.

        Your code gets the value of this block, and fencelock may call the method again before the
        body runs. If the library already has a transaction open, raise an error instead of making a
        savepoint. The ``timeout`` can't interrupt this call, so limit the wait in your pool.
        """

    def execute(self, connection: Handle, sql: str, values: Sequence[str], /) -> Any:
        """Executes SQL in that transaction, with ``?`` as the placeholder.

        Returns the first row as a sequence or a mapping, or None if there is no row.
        """


class AsyncAdapter[Handle](Protocol):
    """``Adapter`` for asyncio. The ``timeout`` also limits the wait for a connection."""

    @property
    def dialect(self) -> str:
        """``postgresql``, ``mysql``, ``mariadb`` or ``sqlite``."""

    def transaction(self) -> AbstractAsyncContextManager[Handle]:
        """``Adapter.transaction`` for ``async with``."""

    async def execute(self, connection: Handle, sql: str, values: Sequence[str], /) -> Any:
        """``Adapter.execute`` for asyncio."""


class AdapterConnection(Connection):
    """The value of the adapter's ``transaction()``."""

    def __init__(self, adapter: Any, handle: Any) -> None:
        super().__init__(adapter.dialect, handle)
        self._adapter = adapter

    async def execute(self, statement: Statement) -> Any:
        return await maybe_await(
            self._adapter.execute(self.handle, statement.sql, statement.values)
        )


class AdapterTarget(Target):
    """The user's adapter. Its library owns the transaction."""

    is_pool = True

    def __init__(self, adapter: Any) -> None:
        if adapter.dialect == "mongodb":
            raise TypeError("an adapter only runs SQL; for MongoDB, pass a database of pymongo")
        super().__init__(adapter)
        self.is_async = inspect.iscoroutinefunction(adapter.execute)
        self._stack = AsyncExitStack()

    async def begin(self, block: Block) -> None:
        self.has_begun = True
        async with block.waiting_for_pool():
            self.value = await self._stack.enter_async_context(enter(self.identity.transaction()))
        await block.add(AdapterConnection(self.identity, self.value), "unverified")

    async def commit(self) -> None:
        await self._stack.aclose()

    async def roll_back(self, block: Block, error: BaseException) -> None:
        await self._stack.__aexit__(type(error), error, error.__traceback__)
