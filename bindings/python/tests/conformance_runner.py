"""Runs one conformance case. The tests of other platforms use this too, so it needs no library.

Steps make blocking calls. A wait in the background is a task of an event loop in another thread, so
each queue has waiters of both kinds.
"""

import asyncio
import json
import re
import sys
import threading
import time
from collections.abc import Callable, Coroutine, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from copy import copy
from dataclasses import dataclass, field
from typing import Any

import fencelock
from fencelock import FencelockError, Lease, LockInfo

STEP_TIMEOUT = 30.0
"""Seconds after which a step counts as hanging."""

Object = dict[str, Any]


@dataclass
class Space:
    """An empty space of a backend, shared by all clients of one run."""

    url: str
    server: tuple[Callable[..., None], str] | None = None
    """A function that sends a command to Redis, and the prefix of the keys."""


def with_query(url: str, query: str) -> str:
    return f"{url}{'&' if '?' in url else '?'}{query}"


# Values.


TIMES = {
    "nan": float("nan"),
    "inf": float("inf"),
    "-inf": float("-inf"),
    "-0": -0.0,
    "max": sys.float_info.max,
}


def seconds(value: Any) -> float:
    """Converts milliseconds to seconds, the unit of this package."""
    return TIMES[value] if isinstance(value, str) else value / 1000


def given(step: Object, **options: Callable[[Any], Any]) -> Object:
    """Returns the options of a step by their names in this package (without `_ms`)."""
    found = {key: convert(step[key]) for key, convert in options.items() if key in step}
    return {key.removesuffix("_ms"): value for key, value in found.items()}


def within(what: str, found_ms: float, bounds: Sequence[float]) -> None:
    least, most = bounds
    assert least <= found_ms <= most, f"{what} is {found_ms} ms, not {least} to {most}"


# Steps.


class EventLoop:
    """An event loop in a separate thread."""

    def __init__(self) -> None:
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()

    def start(self, work: Coroutine[Any, Any, Lease]) -> Future[Lease]:
        return asyncio.run_coroutine_threadsafe(work, self._loop)

    def stop(self) -> None:
        asyncio.run_coroutine_threadsafe(self._end_tasks(), self._loop).result(STEP_TIMEOUT)
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    async def _end_tasks(self) -> None:
        tasks = asyncio.all_tasks() - {asyncio.current_task()}
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


@dataclass
class CaseRunner:
    """The objects that the steps of one case have created, by name. Each kind of step has a
    method."""

    space: Space
    clients: dict[str, fencelock.Client] = field(default_factory=dict)
    all_clients: list[fencelock.Client] = field(default_factory=list)
    """All clients, including those with a reused name."""
    locks: dict[str, fencelock.Lock] = field(default_factory=dict)
    leases: dict[str, Lease] = field(default_factory=dict)
    all_tokens: dict[str, int] = field(default_factory=dict)
    """The tokens of all leases, including those that have ended."""
    waiting: dict[str, Future[Lease]] = field(default_factory=dict)
    detached: dict[str, str] = field(default_factory=dict)
    stopwatches: dict[str, float] = field(default_factory=dict)
    loop: EventLoop = field(default_factory=EventLoop)

    def end(self) -> None:
        self.leases.clear()
        for client in self.all_clients:
            client.close(force=True)
        self.loop.stop()

    def judged(self, step: Object) -> None:
        """Executes a step and checks its outcome."""
        code = step.get("error")
        try:
            getattr(self, step["do"])(step)
        except FencelockError as error:
            if code is None:
                raise
            check_error(step, error)
            # The traceback would keep the objects of the step alive.
            error.__traceback__ = None
        else:
            assert code is None, f"succeeded, not {code}"

    def connect(self, step: Object) -> None:
        url: str | None = step.get("url", self.space.url)
        if url is not None and "query" in step:
            url = with_query(url, step["query"])
        if url is not None and "credentials" in step:
            url = url.replace("://", f"://{step['credentials']}@", 1)
        times = dict.fromkeys(("connect_timeout_ms", "request_timeout_ms"), seconds)
        texts = dict.fromkeys(("prefix", "collection", "root", "node_layout"), str)
        options = given(step, **times, **texts)
        client = fencelock.connect(url, **options)
        self.all_clients.append(client)
        self.clients[step["as"]] = client

    def close(self, step: Object) -> None:
        self.clients[step["client"]].close()

    def force_close(self, step: Object) -> None:
        self.clients[step["client"]].close(force=True)

    def lock(self, step: Object) -> None:
        readers = {key: seconds if key.endswith("_ms") else copy for key in step["options"]}
        options = given(step, **readers)
        client = self.clients[step["client"]]
        self.locks[step["as"]] = client.lock(step["name"], **options)

    def lock_all(self, step: Object) -> None:
        options = given(step, timeout_ms=seconds)
        self.locks[step["as"]] = self.clients[step["client"]].lock_all(step["names"], **options)

    def keep(self, name: str, lease: Lease) -> None:
        self.all_tokens[name] = lease.token
        self.leases[name] = lease

    def acquire(self, step: Object) -> None:
        options = given(step, timeout_ms=seconds)
        self.keep(step["as"], self.locks[step["lock"]].acquire(**options))

    def try_acquire(self, step: Object) -> None:
        lease = self.locks[step["lock"]].try_acquire()
        if lease is not None:
            self.keep(step["as"], lease)
        expect(step, lease is not None)

    def start_acquire(self, step: Object) -> None:
        options = given(step, timeout_ms=seconds)
        work = self.locks[step["lock"]].acquire_async(**options)
        self.waiting[step["as"]] = self.loop.start(work)

    def await_acquire(self, step: Object) -> None:
        self.keep(step["lease"], self.waiting.pop(step["lease"]).result())

    def cancel_acquire(self, step: Object) -> None:
        assert self.waiting.pop(step["lease"]).cancel(), "it had ended"

    def release(self, step: Object) -> None:
        self.leases[step["lease"]].release()

    def renew(self, step: Object) -> None:
        self.leases[step["lease"]].renew()

    def detach(self, step: Object) -> None:
        self.detached[step["as"]] = self.leases[step["lease"]].detach()

    def resume(self, step: Object) -> None:
        text = step["text"] if "text" in step else self.detached[step["detached"]]
        self.keep(step["as"], self.clients[step["client"]].resume(text))

    def check(self, step: Object) -> None:
        self.leases[step["lease"]].check()

    def held(self, step: Object) -> None:
        expect(step, self.leases[step["lease"]].held)

    def is_lost(self, step: Object) -> None:
        expect(step, self.leases[step["lease"]].lost.is_set())

    def wait_lost(self, step: Object) -> None:
        limit = seconds(step["within_ms"]) if "within_ms" in step else STEP_TIMEOUT
        expect(step, self.leases[step["lease"]].lost.wait(limit))

    def remaining(self, step: Object) -> None:
        found = self.leases[step["lease"]].remaining * 1000
        within("remaining", found, (step["at_least_ms"], step["at_most_ms"]))

    def token(self, step: Object) -> None:
        ours = self.all_tokens[step["lease"]]
        for other in step["greater_than"]:
            assert ours > self.all_tokens[other], f"not greater than that of {other}"

    def tokens(self, step: Object) -> None:
        assert list(self.leases[step["lease"]].tokens) == step["names"]

    def lock_info(self, step: Object) -> LockInfo:
        info = self.clients[step["client"]].inspect(step["name"])
        assert info.name == step["name"]
        return info

    def inspect(self, step: Object) -> None:
        check_info(step.get("shows", {}), self.lock_info(step), self.all_tokens)

    def wait_until(self, step: Object) -> None:
        end = time.monotonic() + STEP_TIMEOUT * 2 / 3
        while True:
            info = self.lock_info(step)
            try:
                check_info(step["shows"], info, self.all_tokens)
                return
            except AssertionError:
                if time.monotonic() > end:
                    raise
            time.sleep(0.005)

    def list(self, step: Object) -> None:
        found = [info.name for info in self.clients[step["client"]].list()]
        assert sorted(found, key=str.encode) == step["names"]

    def force_release(self, step: Object) -> None:
        given = step.get("token")
        token = (
            [] if given is None else [self.all_tokens[given] if isinstance(given, str) else given]
        )
        expect(step, self.clients[step["client"]].force_release(step["name"], *token))

    def sleep(self, step: Object) -> None:
        time.sleep(seconds(step["ms"]))

    def stopwatch(self, step: Object) -> None:
        self.stopwatches[step["as"]] = time.monotonic()

    def elapsed(self, step: Object) -> None:
        found = (time.monotonic() - self.stopwatches[step["since"]]) * 1000
        within("elapsed", found, (step["at_least_ms"], step["at_most_ms"]))

    def redis(self, step: Object) -> None:
        assert self.space.server is not None, "no server with keys"
        send, prefix = self.space.server
        send(step["command"], prefix + step["name"], *step["arguments"])


# Checks.


def expect(step: Object, found: bool) -> None:
    if "error" not in step:
        assert found is step["expect"]


def check_error(step: Object, error: FencelockError) -> None:
    message = str(error)
    assert error.code == step["error"], message
    for part in step.get("says", ()):
        assert part in message
    shown = " ".join([repr(error), repr(error.__cause__), *getattr(error, "__notes__", ())])
    for part in step.get("hides", ()):
        assert part not in message and part not in shown


ID = re.compile(r"[0-9a-f]{32}")


def check_info(shows: Object, info: LockInfo, tokens: dict[str, int]) -> None:
    for key, wanted in shows.items():
        if key == "owner" and wanted == "id":
            assert info.owner is not None and ID.fullmatch(info.owner)
        elif key in ("state", "owner"):
            assert getattr(info, key) == wanted, info
        elif key == "token":
            assert info.token == (None if wanted is None else tokens[wanted]), info
        elif key == "metadata":
            assert info.metadata == wanted, info
        elif key == "metadata_says":
            assert all(part in (info.metadata or "") for part in wanted), info
        elif key in ("held_ms", "ttl_left_ms"):
            found = getattr(info, key)
            assert (found is None) == (wanted is None), info
            if found is not None:
                within(key, found, wanted)
        elif key == "holders":
            found = [holder.token for holder in info.holders]
            assert found == [tokens[lease] for lease in wanted], info
        elif key == "limits":
            assert [holder.limit for holder in info.holders] == wanted, info
        elif key == "queue_length":
            assert len(info.queue) == wanted, info
        elif key == "queue_metadata":
            assert [waiter.metadata for waiter in info.queue] == wanted, info
        elif key == "queue_owners" and wanted == "ids":
            owners = [waiter.owner for waiter in info.queue]
            assert all(map(ID.fullmatch, owners)), info
            assert len({info.owner, *owners}) == len(owners) + 1, info
        elif key == "queue_waiting_ms":
            for waiter in info.queue:
                within(key, waiter.waiting_ms, wanted)
        else:
            raise AssertionError(f"unknown key {key!r} or value {wanted!r} in shows")


def run_case(space: Space, steps: list[Object]) -> None:
    runner = CaseRunner(space)
    # A step that hangs must fail its case, not stop the run. Closing the clients ends the step.
    with ThreadPoolExecutor(max_workers=1) as thread:
        try:
            for number, step in enumerate(steps, start=1):
                try:
                    thread.submit(runner.judged, step).result(STEP_TIMEOUT)
                except Exception as difference:
                    what = f"step {number}: {json.dumps(step)[:2000]}: {difference!r}"
                    raise AssertionError(what) from difference
        finally:
            runner.end()
