"""Blocks of one object overlap, and end in any order and on any thread or task."""

import asyncio
import gc
import itertools
import random
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, suppress
from contextvars import Context
from typing import Any
from unittest import mock

import pytest

from fencelock import Client, InvalidArgument, Lease, Lock, LockLost, current_lease
from support import HANG_TIMEOUT

pytestmark = pytest.mark.parametrize("url", ["memory"], indirect=True)


def lease_of(value: object) -> Lease:
    return value if isinstance(value, Lease) else current_lease()


def statement(manager: Any, body: Callable[[], object] = list) -> Iterator[Lease]:
    with manager as value:
        body()
        yield lease_of(value)


def stack(manager: Any, body: Callable[[], object] = list) -> Iterator[Lease]:
    with ExitStack() as exits:
        value = exits.enter_context(manager)
        body()
        yield lease_of(value)


async def async_statement(manager: Any, body: Callable[[], object]) -> AsyncIterator[Lease]:
    async with manager as value:
        body()
        yield lease_of(value)


async def async_stack(manager: Any, body: Callable[[], object]) -> AsyncIterator[Lease]:
    async with AsyncExitStack() as exits:
        value = await exits.enter_async_context(manager)
        body()
        yield lease_of(value)


class Worker:
    """A thread and a task that advance any generator, as a framework's pool does."""

    def __init__(self, thread: ThreadPoolExecutor) -> None:
        self._thread = thread
        self._jobs: asyncio.Queue[Any] = asyncio.Queue()
        self._task = asyncio.create_task(self._serve())

    async def _serve(self) -> None:
        while True:
            block, result = await self._jobs.get()
            try:
                result.set_result(await anext(block, None))
            except Exception as error:
                result.set_exception(error)

    async def step(self, block: Any) -> Any:
        if isinstance(block, Iterator):
            return self._thread.submit(next, block, None).result()
        result: asyncio.Future[Any] = asyncio.Future()
        self._jobs.put_nowait((block, result))
        return await result


KINDS: dict[str, Callable[[Client], Lock]] = {
    "readers": lambda client: client.lock("a", shared=True),
    "reentrant readers": lambda client: client.rlock("a", shared=True),
    "permits": lambda client: client.lock("a", limit=4),
    "exclusive": lambda client: client.lock("a"),
    "exclusive lock_all": lambda client: client.lock_all(["a", "b"]),
    "exclusive transaction": lambda client: client.lock("a"),
}


@pytest.mark.parametrize("kind", KINDS)
def test_g6_each_block_ends_its_own_lease_and_no_other(client: Client, kind: str) -> None:
    lock, is_fenced = KINDS[kind](client), "transaction" in kind
    manager = lock.transaction(mock.MagicMock()) if is_fenced else lock
    forms: list[Any] = [statement, stack, async_statement, async_stack]

    async def history(seed: int, workers: list[Worker]) -> None:
        chance = random.Random(seed)
        is_early = [chance.random() < 0.25 for _ in range(4)]
        blocks = [chance.choice(forms)(manager, lock.release if e else list) for e in is_early]
        leases: dict[int, Lease] = {}
        held, lost = set[int](), set[int]()
        for number in chance.sample([0, 1, 2, 3] * 2, 8):
            step = chance.choice(workers).step(blocks[number])
            if number in leases:
                with pytest.raises(LockLost) if number in lost and not is_fenced else ExitStack():
                    await step
                held.discard(number)
            else:
                if "exclusive" in kind and held:  # the new block succeeds one that is still open
                    if isinstance(blocks[old := held.pop()], Iterator):
                        lose(client, leases[old])
                        lost.add(old)
                    else:  # a loss would cancel the worker's task
                        leases[old].release()
                leases[number] = await step
                held |= set() if is_early[number] else {number}
            assert {n for n, lease in leases.items() if lease.held} == held, f"seed {seed}"

    async def main() -> None:
        with ThreadPoolExecutor(1) as first, ThreadPoolExecutor(1) as second:
            workers = [Worker(first), Worker(second)]
            for seed in range(100):
                await history(seed, workers)

    asyncio.run(main())


def lose(client: Client, lease: Lease) -> None:
    for name in lease.tokens:
        client.force_release(name)
    with suppress(LockLost):
        lease.renew()


@pytest.mark.parametrize("kind", ["lock", "lease", "transaction"])
def test_g6_a_dropped_pop_all_releases_nothing(client: Client, kind: str) -> None:
    def manager(name: str) -> Any:
        lock = client.lock(name)
        if kind == "lease":
            return lock.acquire()
        return lock if kind == "lock" else lock.transaction(mock.MagicMock())

    async def main() -> None:
        with ExitStack() as exits:
            first = lease_of(exits.enter_context(manager("a")))
            exits.pop_all()
        async with AsyncExitStack() as async_exits:
            second = lease_of(await async_exits.enter_async_context(manager("b")))
            async_exits.pop_all()
        assert first.held and second.held
        first.release()
        second.release()

    asyncio.run(main())


@pytest.mark.parametrize("kind", ["lock", "lease", "transaction"])
@pytest.mark.parametrize("is_async", [False, True])
def test_g1_a_dropped_exit_method_releases_nothing(
    client: Client, kind: str, is_async: bool
) -> None:
    async def main() -> None:
        manager: Any = lock.acquire() if kind == "lease" else lock
        manager = lock.transaction(mock.MagicMock()) if kind == "transaction" else manager
        saved = manager.__aexit__ if is_async else manager.__exit__
        lease = lease_of(await manager.__aenter__() if is_async else manager.__enter__())
        del saved
        gc.collect()
        assert lease.held
        if is_async:
            leaving = manager.__aexit__(None, None, None)
            assert lease.held, "an exit by hand begins at its `await`"
            await leaving
        else:
            manager.__exit__(None, None, None)

    lock = client.lock("a")
    asyncio.run(main())
    assert not lock.locked()


@pytest.mark.parametrize("successor", ["acquire", "transaction"])
def test_g6_an_early_release_leaves_the_next_caller_of_the_thread_alone(
    client: Client, successor: str
) -> None:
    lock = client.lock("a")
    early, fenced = statement(lock, lock.release), statement(lock.transaction(mock.MagicMock()))
    next(early)
    lease = lock.acquire() if successor == "acquire" else next(fenced)
    list(early)
    assert lease.held


@pytest.mark.parametrize("order", list(itertools.permutations(range(3))))
def test_g6_a_lease_that_a_body_acquires_again_ends_with_that_block(
    client: Client, order: tuple[int, ...]
) -> None:
    def acquire_again() -> None:
        lock.release()
        with lock:
            pass
        again.append(lock.acquire())

    lock, again = client.lock("a", limit=3), list[Lease]()
    blocks = [statement(lock, body) for body in (list, lock.release, acquire_again)]
    first, _, _ = map(next, blocks)
    for ended, number in enumerate(order, 1):
        list(blocks[number])
        assert (first.held, again[0].held) == (0 in order[ended:], 2 in order[ended:])


@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
def test_g6_a_generator_may_release_around_its_yield(
    client: Client, order: tuple[int, int]
) -> None:
    def rows() -> Iterator[Any]:
        with lock:
            lock.release()
            yield
            yield lock.acquire()

    lock, blocks = client.lock("a", limit=2), [rows(), rows()]
    for _ in range(2):  # Starlette gives each step of a stream a new context
        leases = [Context().run(next, block) for block in blocks]
    for ended, number in enumerate(order, 1):
        list(blocks[number])
        assert [lease.held for lease in leases] == [n in order[ended:] for n in range(2)]


def test_g6_another_task_may_await_the_second_acquire_of_a_generator(client: Client) -> None:
    async def rows() -> AsyncIterator[Lease]:
        async with lock:
            await lock.release_async()
            yield await asyncio.create_task(lock.acquire_async())

    async def main() -> None:
        assert [lease.held async for lease in rows()] == [True]

    lock = client.lock("a")
    asyncio.run(main())
    assert not lock.locked()


def test_g6_a_block_keeps_its_lease_if_a_signal_handler_locks_during_the_entry(
    client: Client,
) -> None:
    def handler(*_: object) -> Any:
        with client.lock("b"):
            return handler

    lock, usual = client.lock("a", shared=True), sys.gettrace()
    first = statement(lock)
    sys.settrace(handler)
    try:
        lease = next(first)
    finally:
        sys.settrace(usual)
    with lock as second:
        list(first)
        assert (lease.held, second.held) == (False, True)


def by_hand(manager: Any) -> Iterator[Lease]:
    yield lease_of(manager.__enter__())
    manager.__exit__(None, None, None)


def shared_manager(client: Client, kind: str) -> Any:
    lock = KINDS[kind](client)
    return lock.transaction(mock.MagicMock()) if "transaction" in kind else lock


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("form", [statement, stack])
@pytest.mark.parametrize("other", ["this thread", "another thread", "another thread, by hand"])
def test_g6_a_block_that_was_ended_by_hand_ends_no_later_block(
    client: Client, kind: str, form: Any, other: str
) -> None:
    manager = shared_manager(client, kind)
    first = form(manager)
    second = by_hand(manager) if "by hand" in other else statement(manager)
    with ThreadPoolExecutor(1) as ours, ThreadPoolExecutor(1) as another:
        theirs = ours if other == "this thread" else another
        ours.submit(next, first).result()
        ours.submit(lambda: manager.__exit__(None, None, None)).result()
        lease = theirs.submit(next, second).result()
        with pytest.raises(InvalidArgument, match="an exit by hand has already ended this block"):
            ours.submit(list, first).result()
        assert lease.held
        theirs.submit(list, second).result()
    assert not lease.held


def test_g6_a_block_that_was_ended_by_hand_spares_the_outer_block(client: Client) -> None:
    lock = client.lock("a", shared=True)
    with lock as outer:
        with pytest.raises(InvalidArgument, match="an exit by hand has already ended"), lock:
            lock.__exit__(None, None, None)
        assert outer.held


@pytest.mark.parametrize("kind", KINDS)
def test_g6_an_async_block_that_was_ended_by_hand_spares_another_task(
    client: Client, kind: str
) -> None:
    manager = shared_manager(client, kind)

    async def main() -> None:
        with ThreadPoolExecutor(1) as thread:
            other, second = Worker(thread), async_statement(manager, list)
            with pytest.raises(InvalidArgument, match="an exit by hand has already ended"):
                async with manager:
                    await manager.__aexit__(None, None, None)
                    lease = await other.step(second)
            assert lease.held
            await other.step(second)
            assert not lease.held

    asyncio.run(main())


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("moves", ["never", "before the entry", "after the entry"])
def test_g7_a_block_that_exits_and_enters_by_hand_ends_that_entry(
    client: Client, kind: str, moves: str
) -> None:
    manager = shared_manager(client, kind)
    block = statement(manager)
    with ThreadPoolExecutor(1) as first, ThreadPoolExecutor(1) as second:
        first.submit(next, block).result()
        first.submit(lambda: manager.__exit__(None, None, None)).result()
        entering = second if moves == "before the entry" else first
        lease = entering.submit(lambda: lease_of(manager.__enter__())).result()
        (first if moves == "never" else second).submit(list, block).result()
    assert not lease.held


@pytest.mark.parametrize("kind", KINDS)
def test_g7_an_async_block_that_exits_and_enters_by_hand_ends_that_entry(
    client: Client, kind: str
) -> None:
    manager = shared_manager(client, kind)

    async def main() -> None:
        async with manager:
            await manager.__aexit__(None, None, None)
            lease = lease_of(await manager.__aenter__())
        assert not lease.held

    asyncio.run(main())


def test_g6_an_exit_that_a_task_has_saved_never_gets_the_lease_of_another(client: Client) -> None:
    async def main() -> None:
        lock = client.lock("a", shared=True)
        mine, leave = await lock.__aenter__(), lock.__aexit__
        theirs = await asyncio.create_task(lock.__aenter__())
        await leave(None, None, None)
        assert (mine.held, theirs.held) == (False, True)
        theirs.release()

    asyncio.run(main())


@pytest.mark.parametrize("form", [statement, stack])
@pytest.mark.parametrize("kind", ["lock", "lease", "transaction", "acquired again"])
def test_g1_an_rlock_is_not_re_entered_through_the_block_of_another_request(
    client: Client, form: Any, kind: str
) -> None:
    def acquire_again() -> None:
        lock.release()
        lock.acquire()

    async def main() -> None:
        manager = lock.transaction(mock.MagicMock()) if kind == "transaction" else lock
        body = acquire_again if kind == "acquired again" else list
        request, block = Context(), form(lock.acquire() if kind == "lease" else manager, body)
        request.run(next, block)
        for intruder in lock, client.rlock("a", shared=True):
            with pytest.raises(InvalidArgument, match=r'^lock "a": .*`client.lock`'):
                intruder.acquire()
            with pytest.raises(InvalidArgument, match=r"`client\.lock`"):
                await intruder.acquire_async()
            assert intruder.try_acquire() is await intruder.try_acquire_async() is None
        request.copy().run(lock(lambda: None))
        list(block)
        assert not lock.locked()

    lock = client.rlock("a")
    asyncio.run(main())


def test_the_readers_of_two_requests_share_an_rlock(client: Client) -> None:
    lock = client.rlock("a", shared=True)
    request = statement(lock)
    Context().run(next, request)
    with lock as lease:
        list(request)
        assert lease.held
    assert not lock.locked()


class Export:
    """A generator in a reference cycle, which notes whether its clean-up had the lock."""

    def __init__(self, manager: Any, was_held: list[bool], form: str) -> None:
        self._was_held = was_held
        self.rows = getattr(self, form)(manager)
        gc.collect(0)  # the collector then finalises the generator after the objects of its block

    def generator(self, manager: Any) -> Iterator[None]:
        with manager() as value:
            lease = lease_of(value)
            try:
                yield
            finally:
                self._was_held.append(lease.held)

    async def blocking(self, manager: Any) -> AsyncIterator[None]:
        with manager() as value:
            lease = lease_of(value)
            try:
                yield
            finally:
                self._was_held.append(lease.held)

    async def asynchronous(self, manager: Any) -> AsyncIterator[None]:
        async with manager() as value:
            lease = lease_of(value)
            try:
                yield
            finally:
                self._was_held.append(lease.held)


async def start_export(manager: Any, was_held: list[bool], form: str) -> Export:
    gc.collect(0)  # postpones the next automatic collection
    export = Export(manager, was_held, form)
    next(export.rows) if form == "generator" else await anext(export.rows)
    return export


async def collect() -> None:
    """Collects the garbage, and waits until asyncio has closed its generators."""
    gc.collect()
    await asyncio.sleep(0)
    await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})


each_export = pytest.mark.parametrize("form", ["generator", "blocking", "asynchronous"])


@each_export
@pytest.mark.parametrize("kind", ["permits", "reentrant readers", "exclusive transaction"])
def test_g6_a_collected_generator_ends_no_other_block(client: Client, kind: str, form: str) -> None:
    lock, is_fenced = KINDS[kind](client), "transaction" in kind
    manager: Any = lock.transaction(mock.MagicMock()) if is_fenced else lock

    async def main() -> None:
        exports = [await start_export(lambda: manager, [], form)]
        if is_fenced:
            lock.release()
        other = statement(manager)
        lease = Context().run(next, other)
        exports.clear()
        await collect()
        assert lease.held
        list(other)

    asyncio.run(main())
    assert not lock.locked()


@each_export
@pytest.mark.parametrize("kind", ["lock", "lease", "transaction"])
def test_g1_a_collected_generator_cleans_up_under_its_lock(
    client: Client, name: str, kind: str, form: str, caplog: pytest.LogCaptureFixture
) -> None:
    def manager() -> Any:
        lock = client.lock(name)
        if kind == "lease":
            return lock.acquire()
        return lock if kind == "lock" else lock.transaction(mock.MagicMock())

    async def main() -> None:
        await start_export(manager, was_held, form)
        await collect()

    was_held = list[bool]()
    asyncio.run(main())
    assert was_held == [True] and not client.lock(name).locked()
    assert name not in caplog.text


def test_g7_a_collected_generator_that_its_loop_never_closes_releases(client: Client) -> None:
    lock, loop = client.lock("a"), asyncio.new_event_loop()
    export = loop.run_until_complete(start_export(lambda: client.lock("a"), [], "blocking"))
    loop.close()
    del export
    gc.collect()
    gc.collect()
    lock.acquire(timeout=HANG_TIMEOUT).release()
