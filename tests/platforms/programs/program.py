"""The Python program of the platform tests. tests/README.md describes its commands."""

import asyncio
import json
import socket
import sys
import threading
import urllib.parse
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import fencelock
from conformance_runner import Space, run_case  # type: ignore[import-not-found]


def run(case: dict[str, Any]) -> str:
    def send(*words: object) -> None:
        address = urllib.parse.urlsplit(case["server"][0])
        with socket.create_connection((address.hostname, address.port or 6379)) as server:
            server.sendall(" ".join(json.dumps(str(word)) for word in words).encode() + b"\r\n")
            assert server.recv(1) != b"-"

    error = None
    try:
        run_case(Space(case["url"], case["server"] and (send, case["server"][1])), case["steps"])
    except AssertionError as difference:
        error = str(difference)
    return json.dumps({"name": case["name"], "error": error})


def cases() -> None:
    with ThreadPoolExecutor(4) as threads:
        print(*threads.map(run, json.load(sys.stdin)), sep="\n")


def exit_holding(url: str, name: str) -> None:
    global kept
    kept = fencelock.connect(url).lock(name).acquire()
    print(kept.token)


def buy(url: str, name: str) -> None:
    lock, stock = fencelock.connect(url).lock(name), 1
    input("ready\n")
    while stock:
        with lock as lease:
            stock = int(input(f"read {lease.token}\n"))
            if stock:
                input(f"write {stock - 1}\n")


def contend(url: str, name: str) -> None:
    """Adds to a counter from threads, and from the tasks of two event loops."""
    client, count, loops = fencelock.connect(url), [0], set()

    def add() -> None:
        for _ in range(25):
            with client.lock(name):
                seen = count[0]
                threading.Event().wait(0.001)
                count[0] = seen + 1

    async def add_async() -> None:
        async with client.lock(name):
            seen = count[0]
            await asyncio.sleep(0.001)
            count[0] = seen + 1

    async def tasks() -> None:
        loops.add(type(asyncio.get_running_loop()).__name__)
        await asyncio.gather(*(add_async() for _ in range(50)))

    with ThreadPoolExecutor(6) as threads:
        work = [threads.submit(add) for _ in range(4)]
        for future in work + [threads.submit(asyncio.run, tasks()) for _ in range(2)]:
            future.result()
    print(json.dumps({"count": count[0], "loops": sorted(loops), "gil": sys._is_gil_enabled()}))


def cancel(url: str, name: str) -> None:
    """Ends a block by a loss, and another one by the end of `asyncio.run`."""
    client = fencelock.connect(url)

    async def hold(is_held: asyncio.Event) -> None:
        async with client.lock(name, ttl=3):
            is_held.set()
            await asyncio.sleep(600)

    async def start() -> asyncio.Task[None]:
        is_held = asyncio.Event()
        task = asyncio.create_task(hold(is_held))
        await is_held.wait()
        return task

    async def main() -> None:
        task = await start()
        async with await fencelock.connect_async(url) as other:
            await other.force_release_async(name)
        (error,) = await asyncio.gather(task, return_exceptions=True)
        print(type(error).__name__)
        await start()

    asyncio.run(main())
    print(client.inspect(name).state)


kept: fencelock.Lease
COMMANDS: Any = {
    "cases": cases,
    "exit": exit_holding,
    "buy": buy,
    "contend": contend,
    "cancel": cancel,
}
COMMANDS[sys.argv[1]](*sys.argv[2:])
