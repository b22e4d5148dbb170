"""Holds leases for `holding.py`, in a process of its own.

usage: holding_job.py URL

Each line of its input is a list in JSON, with the name of one of `Holder`'s methods and its
arguments. The process replies with the result.
"""

import asyncio
import json
import logging
import os
import sys
import time

import fencelock
from growth_job import hold, release


class Holder:
    def __init__(self, client: fencelock.Client) -> None:
        self.client = client
        self.locks: list[fencelock.Lock] = []
        self.leases: list[fencelock.Lease] = []

    async def acquire(self, count: int, is_shared: bool, ttl: float) -> None:
        """Takes this many names, or this many read locks of one name."""
        names = [f"held/{0 if is_shared else number}" for number in range(count)]
        self.locks = [self.client.lock(name, shared=is_shared, ttl=ttl) for name in names]
        self.leases = await hold(self.locks)

    async def replace(self, count: int, seconds: float) -> None:
        """Releases and acquires leases at an even pace. On a slow machine, it replaces fewer."""
        locks, start = {lock.name: lock for lock in self.locks}, time.monotonic()
        for number in range(count):
            if time.monotonic() > start + seconds:
                break
            await self.leases[number].release_async()
            self.leases[number] = await locks[self.leases[number].name].acquire_async()
            await asyncio.sleep(start + seconds * (number + 1) / count - time.monotonic())

    async def has_notice(self) -> bool:
        return not any(stats.unprotected["notice"] for stats in self.client.stats())

    async def processor_time(self) -> float:
        return time.process_time()

    async def release(self, exits: bool) -> None:
        """Releases all leases, and fails if one was lost. The exit skips all clean-up."""
        await release(self.leases)
        if exits:
            print("null", flush=True)
            os._exit(0)


async def main(url: str) -> None:
    # On a busy machine, a slow reply must not end the job.
    holder = Holder(await fencelock.connect_async(url, connect_timeout=60, request_timeout=60))
    while line := await asyncio.to_thread(sys.stdin.readline):
        method, *arguments = json.loads(line)
        print(json.dumps(await getattr(holder, method)(*arguments)), flush=True)


if __name__ == "__main__":
    logging.getLogger("fencelock").setLevel(logging.ERROR)
    asyncio.run(main(sys.argv[1]))
