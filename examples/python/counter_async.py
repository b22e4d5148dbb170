"""Works like counter.py, but with asyncio, so that the wait for the lock blocks no thread."""

import asyncio
from pathlib import Path

import fencelock

COUNTER = Path("counter.txt")


def read() -> int:
    return int(COUNTER.read_text()) if COUNTER.exists() else 0


def write(count: int) -> None:
    COUNTER.write_text(str(count))


async def main() -> None:
    share = 0
    async with await fencelock.connect_async() as client:
        lock = client.lock("counter", timeout=60)  # seconds
        while True:
            async with lock:  # a loss of the lock cancels this block
                if (count := read()) >= 1000:
                    break
                await asyncio.sleep(0.001)  # your work
                write(count + 1)
            share += 1
    print(f"Python with asyncio counted {share}")


asyncio.run(main())
