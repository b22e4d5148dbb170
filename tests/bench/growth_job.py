"""Runs one job for `growth.py`, in a process of its own.

usage: growth_job.py URL JOB SIZE [PID OF A SERVER...]

Prints the job's processor seconds in this process and in the servers, and its peak memory in MiB.
"""

import asyncio
import json
import logging
import os
import re
import sys
import time
import uuid
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

import fencelock

# A job for many leases has this many calls in flight, whatever its size.
CONCURRENCY = 50


def server_seconds() -> float:
    stats = [Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2] for pid in sys.argv[4:]]
    ticks = sum(int(field) for stat in stats for field in stat.split()[11:13])
    return ticks / os.sysconf("SC_CLK_TCK")


def peak_mib() -> float:
    return int(re.findall(r"VmHWM:\s*(\d+)", Path("/proc/self/status").read_text())[0]) / 1024


@contextmanager
def measured() -> Iterator[None]:
    Path("/proc/self/clear_refs").write_text("5")  # resets the peak
    before = time.process_time(), server_seconds(), peak_mib()
    yield
    after = time.process_time(), server_seconds(), peak_mib()
    print(json.dumps([end - start for start, end in zip(before, after, strict=True)]))


async def for_each[T](items: Iterable[T], call: Callable[[T], Awaitable[object]]) -> None:
    remaining = iter(items)

    async def work() -> None:
        for item in remaining:
            await call(item)

    await asyncio.gather(*(work() for _ in range(CONCURRENCY)))


async def hold(locks: Iterable[fencelock.Lock]) -> list[fencelock.Lease]:
    held: list[fencelock.Lease] = []

    async def acquire(lock: fencelock.Lock) -> None:
        held.append(await lock.acquire_async())

    await for_each(locks, acquire)
    return held


async def release(held: list[fencelock.Lease]) -> None:
    await for_each(held, fencelock.Lease.release_async)


async def enqueue(lock: fencelock.Lock, count: int) -> list[asyncio.Task[None]]:
    async def wait() -> None:
        await (await lock.acquire_async()).release_async()

    tasks = [asyncio.create_task(wait()) for _ in range(count)]
    await asyncio.sleep(0)
    return tasks


async def leases(client: fencelock.Client, names: list[str]) -> None:
    """Holds many names, and then renews and releases each lease."""
    with measured():
        held = await hold(map(client.lock, names))
        await for_each(held, fencelock.Lease.renew_async)
        await release(held)


async def waiters(client: fencelock.Client, names: list[str]) -> None:
    """Passes one name through a queue of waiters."""
    lock = client.lock(names[0])
    with measured():
        async with lock:
            tasks = await enqueue(lock, len(names))
        await asyncio.gather(*tasks)


async def readers(client: fencelock.Client, names: list[str]) -> None:
    """Lets many readers hold one name at the same time."""
    with measured():
        await release(await hold([client.lock(names[0], shared=True)] * len(names)))


async def lock_all(client: fencelock.Client, names: list[str]) -> None:
    """Holds all names under one lock, and checks the lease and a token before each name's work."""
    with measured():
        async with client.lock_all(names) as lease:
            for name in names:
                lease.check()
                assert lease.tokens[name] > 0


async def listing(client: fencelock.Client, names: list[str]) -> None:
    """Lists many held names."""
    held = await hold(map(client.lock, names))
    with measured():
        assert len(await client.list_async()) >= len(names)
    await release(held)


async def closing(client: fencelock.Client, names: list[str]) -> None:
    """Closes a client with many leases and as many waiters, first plainly and then by force."""
    held = await hold(map(client.lock, names))
    tasks = await enqueue(client.lock(names[0]), len(names))
    with measured():
        await client.close_async()
        ends = await asyncio.gather(*tasks, return_exceptions=True)
        await client.close_async(force=True)
    assert all(isinstance(end, fencelock.Closed) for end in ends)
    assert not any(lease.held for lease in held)


JOBS = {
    "leases": leases,
    "waiters": waiters,
    "readers": readers,
    "names": lock_all,
    "list": listing,
    "closing": closing,
}


async def main(url: str, job: str, size: int) -> None:
    # On a busy machine, a slow reply must not end the job.
    client = await fencelock.connect_async(url, connect_timeout=60, request_timeout=60)
    run = uuid.uuid4().hex[:8]
    await release(await hold([client.lock(f"{run}/warm-up")]))
    await JOBS[job](client, [f"{run}/{number:07}" for number in range(size)])


if __name__ == "__main__":
    logging.getLogger("fencelock").setLevel(logging.ERROR)
    asyncio.run(main(sys.argv[1], sys.argv[2], int(sys.argv[3])))
