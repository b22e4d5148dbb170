"""A lock decorates functions. Each call runs in its own block."""

import asyncio
import inspect
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

import fencelock
from fencelock import Client


def test_g1_a_decorated_function_runs_under_the_lock(client: Client, name: str) -> None:
    inside = 0

    @client.lock(name)
    def add(first: int, *, second: int) -> int:
        """Adds."""
        nonlocal inside
        inside += 1
        assert inside == 1 and client.inspect(name).state == "held"
        inside -= 1
        return first + second

    with ThreadPoolExecutor(4) as pool:
        sums = pool.map(lambda number: add(number, second=1), range(12))
        assert list(sums) == list(range(1, 13))
    assert (add.__name__, add.__doc__) == ("add", "Adds.")
    assert client.inspect(name).state == "free"


def test_g1_a_decorated_coroutine_function_runs_under_the_lock(client: Client, name: str) -> None:
    inside = 0

    @client.lock(name)
    async def add(first: int, *, second: int) -> int:
        nonlocal inside
        inside += 1
        assert inside == 1
        await asyncio.sleep(0)
        inside -= 1
        return first + second

    async def main() -> None:
        sums = await asyncio.gather(*(add(number, second=1) for number in range(12)))
        assert sums == list(range(1, 13))

    assert inspect.iscoroutinefunction(add)
    asyncio.run(main())


def test_a_decorated_function_may_call_itself_under_an_rlock(client: Client, name: str) -> None:
    @client.rlock(name)
    def factorial(number: int) -> int:
        return number * factorial(number - 1) if number else 1

    assert factorial(5) == 120


def test_a_decorated_function_does_not_run_without_the_lock(client: Client, name: str) -> None:
    @client.lock(name, timeout=0)
    def never() -> None:
        raise AssertionError("it must not run")

    with client.lock(name), pytest.raises(fencelock.LockTimeout):
        never()


def test_functions_that_would_run_after_the_release_are_rejected(client: Client, name: str) -> None:
    def numbers() -> Iterator[int]:
        yield 1

    async def numbers_async() -> AsyncIterator[int]:
        yield 1

    async def work() -> None:
        raise AssertionError("it must not run")

    def wrapped() -> Awaitable[None]:
        return work()

    generators: list[Callable[[], object]] = [numbers, numbers_async]
    for function in generators:
        with pytest.raises(TypeError, match="generator"):
            client.lock(name)(function)
    with pytest.raises(TypeError, match="decorate the `async def` itself"):
        client.lock(name)(wrapped)()
