"""pymongo, blocking or asynchronous. The fence is a document in the user's transaction."""

import inspect
import json
from contextlib import AsyncExitStack, suppress
from typing import Any

from pymongo import ReadPreference
from pymongo.errors import PyMongoError

from .. import _native
from .block import Block
from .connection import Connection, Statement
from .coroutines import clean_up, enter, maybe_await
from .target import Target


class MongoConnection(Connection):
    """A session, and the database that has the fence."""

    def __init__(self, session: Any, database: Any) -> None:
        super().__init__("mongodb", session)
        self._database = database

    async def execute(self, statement: Statement) -> Any:
        command = self._database.command(json.loads(statement.sql), session=self.handle)
        document = (await maybe_await(command)).get("value")
        return document and [document.get("fencelock")]

    async def verify(self, fence: _native.Fence, lease: Any) -> None:
        await super().verify(fence, lease)
        # pymongo doesn't show if the body began another transaction, and the core checks one name.
        if len(lease.tokens) > 1:
            await self.write(fence, lease, "joined")


class MongoTarget(Target):
    """A database of pymongo. The body gets the session."""

    is_pool = True

    def __init__(self, database: Any) -> None:
        if not hasattr(type(database), "list_collection_names"):
            # All holders must agree on the database of the fence, so it can't be guessed.
            raise TypeError(
                f"no fenced transaction can begin on this {type(database).__name__}; pass the "
                "database, as in `lock.transaction(client.shop)`. The block gets a session"
            )
        super().__init__(database)
        self.is_async = inspect.iscoroutinefunction(database.command)
        self._stack = AsyncExitStack()

    async def begin(self, block: Block) -> None:
        session = self.value = self.identity.client.start_session()
        self._stack.push_async_callback(clean_up, session.end_session, self.is_async)
        self.has_begun = True
        await self._start_transaction()
        await block.add(MongoConnection(session, self.identity), "own")
        if hasattr(session, "bind"):  # operations without `session=` then use this session
            await self._stack.enter_async_context(enter(session.bind(end_session=False)))

    async def _start_transaction(self) -> None:
        await maybe_await(self.value.start_transaction(read_preference=ReadPreference.PRIMARY))

    async def after_body(self, block: Block) -> None:
        if not self.value.in_transaction:
            if block.is_nested:
                raise block.error("ended")
            try:
                await self.commit()  # only succeeds after a commit
            except PyMongoError as error:
                raise block.error("ended") from error
            await self._start_transaction()

    async def commit(self) -> None:
        await maybe_await(self.value.commit_transaction())

    async def roll_back(self, block: Block, error: BaseException) -> None:
        await self.close()  # the end of the session aborts its transaction

    async def close(self) -> None:
        with suppress(Exception):
            await self._stack.aclose()
