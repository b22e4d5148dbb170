"""The public adapter, which fences the transactions of any library."""

import inspect
from collections.abc import AsyncIterator, Sequence
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    AsyncExitStack,
    asynccontextmanager,
)
from typing import Any, Protocol, TypeVar

from ._entry import Entry, Target, open_entries
from ._fence import Executor, enter, savepoint

Connection = TypeVar("Connection")


class Adapter(Protocol[Connection]):
    """A target of ``Lock.transaction`` for a library that fencelock doesn't know.

    A nested block joins the transaction if its adapter is equal to the outer block's.
    """

    @property
    def dialect(self) -> str:
        """``postgresql``, ``mysql``, ``mariadb`` or ``sqlite``."""

    def transaction(self) -> AbstractContextManager[Connection]:
        """Returns a block that begins a transaction, and commits or rolls back at its end.

        Your body gets the value of this block. fencelock may call this again before the body runs.
        If the library already has a transaction open, raise an error instead of making a savepoint.
        The ``timeout`` can't interrupt this call, so limit the wait in your pool.
        """

    def execute(self, connection: Connection, sql: str, values: Sequence[str], /) -> Any:
        """Executes SQL in that transaction. Its placeholder is ``?``.

        Returns the first row as a sequence or a mapping, or None if there is no row.
        """


class AsyncAdapter(Protocol[Connection]):
    """``Adapter`` for asyncio. The ``timeout`` also limits the wait for a connection."""

    @property
    def dialect(self) -> str:
        """``postgresql``, ``mysql``, ``mariadb`` or ``sqlite``."""

    def transaction(self) -> AbstractAsyncContextManager[Connection]:
        """``Adapter.transaction`` for ``async with``."""

    async def execute(self, connection: Connection, sql: str, values: Sequence[str], /) -> Any:
        """``Adapter.execute`` for asyncio."""


class AdapterTarget(Target):
    """The user's adapter. Its library owns the transaction."""

    is_pool = True

    def __init__(self, adapter: Any) -> None:
        if adapter.dialect == "mongodb":
            raise TypeError("an adapter only runs SQL; for MongoDB, pass a database of pymongo")
        self.identity = self._adapter = adapter
        self.is_async = inspect.iscoroutinefunction(adapter.execute)

    @asynccontextmanager
    async def begin(self, entry: Entry) -> AsyncIterator[Any]:
        adapter = self._adapter
        async with AsyncExitStack() as stack:
            async with entry.waiting_for_pool():
                value = await stack.enter_async_context(enter(adapter.transaction()))
            self._executor = Executor(
                adapter.dialect, lambda step: adapter.execute(value, step.sql, step.values)
            )
            fenced = await entry.fence(self._executor, "foreign")
            yield value
            await fenced.verify()

    @asynccontextmanager
    async def nest(self, entry: Entry) -> AsyncIterator[Any]:
        async with (
            savepoint(self._executor, len(open_entries()), self.is_async),
            entry.join_outer() as value,
        ):
            yield value
