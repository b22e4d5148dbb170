"""Memory stays flat, and no reference to a finished call remains."""

import asyncio
import contextlib
import gc
import itertools
import resource
import time
from pathlib import Path

import pytest

import fencelock
from fencelock import Client

pytestmark = pytest.mark.slow


def resident() -> int:
    gc.collect()
    pages = int(Path("/proc/self/statm").read_text().split()[1])
    return pages * resource.getpagesize()


def test_memory_is_flat(client: Client, name: str) -> None:
    numbers = itertools.count()

    async def tasks() -> None:
        for number in itertools.islice(numbers, 50):
            async with client.lock(f"{name}/{number}"):
                pass
            with contextlib.suppress(TimeoutError):
                lock = client.lock(f"{name}/x")
                lease = await asyncio.wait_for(lock.acquire_async(), 0.0002)
                await lease.release_async()

    def threads() -> None:
        # Each round uses new names, because no map of all names may grow.
        for number in itertools.islice(numbers, 50):
            with client.lock(f"{name}/t/{number}") as lease:
                lease.lost.is_set()
            client.rlock(f"{name}/r/{number}").acquire().release()
            client.inspect(f"{name}/r/{number}")

    sizes: list[int] = []
    # Pools and caches first fill up. A leak of 200 bytes for each of a round's 200 leases grows by
    # 120,000 bytes in three rounds, each time.
    while len(sizes) < 4 or sizes[-1] - sizes[-4] > 100_000:
        assert len(sizes) < 30, sizes
        threads()
        asyncio.run(tasks())
        sizes.append(resident())


def test_clients_leave_nothing(url: str, name: str) -> None:
    def work(count: int) -> None:
        for _ in range(count):
            with fencelock.connect(url) as client, client.lock(name):
                pass
            fencelock.connect(url).lock(name).acquire(timeout=30).release()

    def descriptors() -> int:
        return len(list(Path("/proc/self/fd").iterdir()))

    work(20)
    time.sleep(0.1)
    before, fds = resident(), descriptors()
    work(100)
    end = time.monotonic() + 10
    while descriptors() > fds + 5 and time.monotonic() < end:
        time.sleep(0.02)
    assert descriptors() <= fds + 5
    assert resident() - before < 3 << 20
