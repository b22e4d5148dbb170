"""Runs one crowd of asyncio tasks for `tables.py`.

usage: crowd.py URL LOCK CLIENTS CALLERS TIMEOUT CONTROLS

The callers take one name again and again, and pause after each TIMEOUT; 0 seconds mean none.
CONTROLS more tasks time out on a held asyncio.Lock. A bystander locks other names meanwhile.
Prints the grants per second, the longest wait for a grant, the bystander's median wait, the wait
for the name after the crowd, and the number of errors other than timeouts.
"""

import asyncio
import json
import random
import statistics
import sys
import time
import uuid
from collections import Counter
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, suppress

import fencelock

TTL = 30
WARM_UP = 2.0
SECONDS = 2.0
PAUSE = 1.0
MAX_RECOVERY = 5.0
TIMEOUTS = ("LockTimeout", "LockError")

Locks = Callable[[str, float | None], AbstractAsyncContextManager[object]]


async def connect(url: str, kind: str) -> Locks:
    """Returns a function that creates a lock from a name and a timeout, as its manual shows."""
    if kind == "fencelock":
        client = await fencelock.connect_async(url)
        return lambda name, timeout: client.lock(name, ttl=TTL, timeout=timeout)
    if kind == "redis-py":
        import redis.asyncio  # it loads OpenTelemetry, which fencelock would then use

        # The default pool opens a connection for each concurrent request.
        pool = redis.asyncio.BlockingConnectionPool.from_url(url, timeout=None)
        server = redis.asyncio.Redis(connection_pool=pool)
        return lambda name, timeout: server.lock(name, timeout=TTL, blocking_timeout=timeout)
    sys.exit(f"unknown lock {kind}")


async def main(
    url: str, kind: str, client_count: int, callers: int, patience: int, controls: int
) -> None:
    clients = [await connect(url, kind) for _ in range(client_count)]
    name = f"bench/{uuid.uuid4()}"
    counts: Counter[str] = Counter()
    waits: list[float] = []
    grant_waits = [0.0]
    is_over = False
    held = asyncio.Lock()
    await held.acquire()

    async def call(lock: Locks) -> None:
        await asyncio.sleep(random.uniform(0, PAUSE))
        while not is_over:
            began = time.monotonic()
            try:
                async with lock(name, patience or None):
                    counts["grants"] += 1
                    grant_waits.append(time.monotonic() - began)
            except Exception as error:
                counts["timeouts" if type(error).__name__ in TIMEOUTS else "errors"] += 1
                await asyncio.sleep(PAUSE)

    async def time_out() -> None:
        await asyncio.sleep(random.uniform(0, PAUSE))
        while not is_over:
            with suppress(TimeoutError):
                async with asyncio.timeout(1):
                    await held.acquire()
            await asyncio.sleep(PAUSE)

    async def use(name: str) -> float:
        began = time.monotonic()
        with suppress(Exception):
            async with clients[0](name, MAX_RECOVERY):
                return time.monotonic() - began
        return MAX_RECOVERY

    async def stand_by() -> None:
        while not is_over:
            waits.append(await use(f"{name}/{uuid.uuid4()}"))
            await asyncio.sleep(0.05)

    tasks = [asyncio.create_task(call(clients[i % client_count])) for i in range(callers)]
    tasks += [asyncio.create_task(time_out()) for _ in range(controls)]
    tasks.append(asyncio.create_task(stand_by()))
    await asyncio.sleep(WARM_UP)
    began, grants_before, waits_before = time.monotonic(), counts["grants"], len(waits)
    await asyncio.sleep(SECONDS)
    seconds = time.monotonic() - began
    rate = (counts["grants"] - grants_before) / seconds
    bystander = statistics.median(waits[waits_before:] or [seconds])
    is_over = True
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks, timeout=MAX_RECOVERY)
    figures = [rate, max(grant_waits), bystander, await use(name), counts["errors"]]
    print(json.dumps(figures), flush=True)


asyncio.run(main(sys.argv[1], sys.argv[2], *map(int, sys.argv[3:])))
