"""Operates one library in Python for the benchmark.

usage: driver.py URL LIBRARY DATABASE

A driver reads requests as lines of JSON, and replies to each with one line. It exits at any error.
All times are nanoseconds of the system's monotonic clock. Every driver knows these requests:

["prepare", FEATURE, NAME, N]  chooses the operation, on the names NAME-0, NAME-1 and so on
["cycles", N]                  replies with the duration of each of N operations

`cases.py` describes the features. Only this driver also knows the following requests, of which the
first two need the feature `lock`:

["acquire"]                    replies with the times before and after the acquire
["release", MS]                sleeps for MS ms, and replies with the time before the release
["carts", N, THREADS, END]     locks N random names in each thread, again and again until END, and
                               replies with [names, entered, left] for each cart
["children"]                   replies with the processor time of the commands that it has run
"""

import json
import random
import resource
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import Any

import libraries

now = time.monotonic_ns
# Without any work, a cart could overlap another one unnoticed.
CART_WORK = 0.001


def cycles(operation: Callable[[], object], count: int) -> list[int]:
    times = []
    for _ in range(count):
        start = now()
        operation()
        times.append(now() - start)
    return times


async def cycles_async(operation: Callable[[], Any], count: int) -> list[int]:
    times = []
    for _ in range(count):
        start = now()
        await operation()
        times.append(now() - start)
    return times


def carts(client: Any, names: list[str], size: int, threads: int, end: int) -> list[object]:
    def repeat(_: int) -> list[object]:
        blocks: list[object] = []
        while now() < end or not blocks:
            cart = random.sample(names, size)
            with client.lock_all(cart):
                entered = now()
                time.sleep(CART_WORK)
                blocks.append([cart, entered, now()])
        return blocks

    with ThreadPoolExecutor(threads) as pool:
        return [block for blocks in pool.map(repeat, range(threads)) for block in blocks]


def main(url: str, title: str, database: str) -> None:
    library = libraries.BY_NAME[title.removesuffix("-async")](url, database)
    loop = None
    if title.endswith("-async"):
        import asyncio

        loop = asyncio.new_event_loop()
    held = ExitStack()
    for line in sys.stdin:
        reply: object = None
        match json.loads(line):
            case ["prepare", feature, name, size]:
                names = [f"{name}-{index}" for index in range(size)]
                if loop:
                    operation = loop.run_until_complete(library.prepare_async(feature, names))
                else:
                    operation = library.prepare(feature, names)
            case ["cycles", count] if loop:
                reply = loop.run_until_complete(cycles_async(operation, count))
            case ["cycles", count]:
                reply = cycles(operation, count)
            case ["acquire"]:
                requested = now()
                held.enter_context(library.lock(names[0]))
                reply = [requested, now()]
            case ["release", delay]:
                time.sleep(delay / 1e3)
                reply = now()
                held.close()
            case ["carts", size, threads, end]:
                reply = carts(library.client, names, size, threads, end)
            case ["children"]:
                usage = resource.getrusage(resource.RUSAGE_CHILDREN)
                reply = (usage.ru_utime + usage.ru_stime) * 1e9
            case _:
                sys.exit(f"unknown request {line}")
        print(json.dumps(reply), flush=True)


main(*sys.argv[1:])
