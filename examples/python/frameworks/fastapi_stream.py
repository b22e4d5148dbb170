"""A chat in FastAPI that streams its reply under a lock, and then saves the history.

The lock is in a dependency, because a generator, even an `async def` one, can keep its lock after
a disconnect. `scope="request"` needs FastAPI 0.121. The request's background tasks still run under
the lock, so they must not take it again.
"""

from collections.abc import AsyncIterator
from typing import Annotated

import fencelock
from fastapi import Depends
from fastapi.responses import StreamingResponse
from yours import app, async_engine, client, generate, load_history, save_history


async def locked(chat_id: int) -> AsyncIterator[fencelock.Lease]:
    # Without max_hold, a client that stops reading would keep the lock.
    async with client.lock(f"chat/{chat_id}", timeout=5, max_hold=600) as lease:
        yield lease


@app.post("/chats/{chat_id}")
async def chat(
    chat_id: int, lease: Annotated[fencelock.Lease, Depends(locked, scope="request")]
) -> StreamingResponse:
    # The fence doesn't cover this read, because it comes before the transaction.
    history = await load_history(chat_id)

    async def reply() -> AsyncIterator[str]:
        chunks = []
        async for chunk in generate(history):
            chunks.append(chunk)
            yield chunk
        # A disconnect can skip the save, which needs the fence's table. Don't move the save into a
        # `finally`, which can run after the release and overwrite the next reply.
        async with lease.transaction(async_engine) as connection:
            await save_history(connection, chat_id, history + chunks)
        # Send any end marker, such as [DONE], only here, because clients disconnect at that marker.

    return StreamingResponse(reply())
