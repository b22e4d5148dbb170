"""The hand-written lock on MongoDB that the benchmark uses as a peer."""

import asyncio
import time
import uuid
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any

from pymongo.errors import DuplicateKeyError


class FindAndModify:
    """A lock in a collection of pymongo. `async with` needs a collection of its async client."""

    def __init__(self, locks: Any, name: str, ttl: float, poll: float = 0.1) -> None:
        self.locks, self.name, self.ttl, self.poll = locks, name, timedelta(seconds=ttl), poll
        self.owner = uuid.uuid4().hex

    def take(self) -> Any:
        date = datetime.now(UTC)
        is_free = {"_id": self.name, "until": {"$lt": date}}
        take = {"$set": {"owner": self.owner, "until": date + self.ttl}}
        return self.locks.find_one_and_update(is_free, take, upsert=True)

    def release(self) -> Any:
        return self.locks.delete_one({"_id": self.name, "owner": self.owner})

    def locked(self) -> Any:
        return self.locks.find_one({"_id": self.name})

    def acquire(self, blocking: bool = True) -> bool:
        while True:
            with suppress(DuplicateKeyError):
                self.take()
                return True
            if not blocking:
                return False
            time.sleep(self.poll)

    def __enter__(self) -> None:
        self.acquire()

    def __exit__(self, *_: object) -> None:
        self.release()

    async def acquire_async(self, blocking: bool = True) -> bool:
        while True:
            with suppress(DuplicateKeyError):
                await self.take()
                return True
            if not blocking:
                return False
            await asyncio.sleep(self.poll)

    async def __aenter__(self) -> None:
        await self.acquire_async()

    async def __aexit__(self, *_: object) -> None:
        await self.release()
