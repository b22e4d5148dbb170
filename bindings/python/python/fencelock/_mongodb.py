"""pymongo, blocking or asynchronous. The fence is a document in the user's transaction."""

import inspect
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from typing import Any

from ._entry import Entry, Target
from ._errors import Unfenced
from ._fence import Executor, Statement, enter, maybe_await
from ._lenders import borrowing


class MongoTarget(Target):
    """A database of pymongo. The body gets the session."""

    is_pool = True

    def __init__(self, target: Any) -> None:
        if not hasattr(type(target), "list_collection_names"):
            # All holders must agree on the database of the fence, so it can't be guessed.
            raise TypeError(
                f"no fenced transaction can begin on this {type(target).__name__}; pass the "
                "database, as in `lock.transaction(client.shop)`. The block gets a session"
            )
        self.identity = self._database = target
        self.lender = target.client
        self.is_async = inspect.iscoroutinefunction(target.command)

    @asynccontextmanager
    async def begin(self, entry: Entry) -> AsyncIterator[Any]:
        from pymongo import ReadPreference
        from pymongo.errors import PyMongoError

        primary = ReadPreference.PRIMARY
        with borrowing(self.lender, "start_session"):
            started = self._database.client.start_session()
        # The end of the session aborts an open transaction.
        async with enter(started) as session:
            await maybe_await(session.start_transaction(read_preference=primary))

            async def execute(statement: Statement) -> Any:
                command = self._database.command(json.loads(statement.sql), session=session)
                document = (await maybe_await(command)).get("value")
                return document and [document.get("fencelock")]

            fenced = await entry.fence(Executor("mongodb", execute), "own")
            transaction = session._transaction_id
            # An operation without `session=` uses the bound session, where pymongo has `bind`.
            bound = session.bind(end_session=False) if hasattr(session, "bind") else nullcontext()
            async with enter(bound):
                yield session
            entry.check()
            if session._transaction_id != transaction:
                raise entry.error("ended")
            if not session.in_transaction:
                try:
                    await maybe_await(session.commit_transaction())  # only succeeds after a commit
                except PyMongoError as error:
                    raise entry.error("ended") from error
                await maybe_await(session.start_transaction(read_preference=primary))
            await fenced.verify()
            await maybe_await(session.commit_transaction())

    @asynccontextmanager
    async def nest(self, entry: Entry) -> AsyncIterator[Any]:
        try:
            async with entry.join_outer() as session:
                yield session
        except Exception as error:
            failure = Unfenced(
                f'lock "{entry.name}": its nested block failed, and MongoDB can\'t undo a part of '
                "a transaction. Catch the error outside the outermost block"
            )
            failure.__cause__ = error
            entry.fail(failure)
            raise
