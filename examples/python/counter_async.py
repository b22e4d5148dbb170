"""Does the same as counter.py with asyncio, so that the wait for the lock blocks no thread."""

import asyncio
from pathlib import Path

import fencelock

COUNTER = Path("counter.txt")


async def increment() -> bool:
    """Returns False once the count is complete. Without a lock, two programs would lose updates."""
    count = int(COUNTER.read_text()) if COUNTER.exists() else 0
    if count >= 1000:
        return False
    await asyncio.sleep(0.001)  # your work
    COUNTER.write_text(str(count + 1))
    return True


async def main() -> None:
    share = 0
    async with await fencelock.connect_async() as client:
        lock = client.lock("counter", timeout=60)  # seconds
        while True:
            async with lock:  # a loss of the lock cancels this block
                if not await increment():
                    break
            share += 1
    print(f"Python with asyncio counted {share}")


asyncio.run(main())
