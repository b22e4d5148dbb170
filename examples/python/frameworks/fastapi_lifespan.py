"""A background task in FastAPI that releases its lock at a shutdown.

After a TERM, uvicorn waits for running requests, which keep their locks until they end. It then
ends the process by raising the signal again, so no exit function runs, and the lock of a task that
you started yourself would stay until its ttl expires. So the lifespan cancels and awaits the task.

Cancelling a task doesn't stop its `asyncio.to_thread` call, so take the lock for blocking work
inside the thread.
"""

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import fencelock
from fastapi import FastAPI
from yours import delete_old_carts


async def clean_up_forever(client: fencelock.Client) -> None:
    while True:
        try:
            async with client.lock("carts", max_hold=600):
                await delete_old_carts()
        except Exception:  # a cancellation isn't an Exception, so it ends the loop
            logging.exception("the clean-up failed")
        await asyncio.sleep(60)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    # The lifespan has its own client, because a closed client never works again, and your tests
    # start the app many times. Use the URL and prefix of your other client, or the two don't
    # exclude each other.
    async with fencelock.connect("redis://127.0.0.1/", lazy=True) as own_client:
        task = asyncio.create_task(clean_up_forever(own_client))
        yield
        task.cancel()
        await asyncio.wait([task])  # the block releases its lock


app = FastAPI(lifespan=lifespan)
