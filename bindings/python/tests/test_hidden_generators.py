"""Generators that a compiler or a framework hides from ``inspect``."""

import asyncio
import functools
import importlib
import subprocess
import sys
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import MagicMock

import pytest
from tornado import gen

import fencelock
from fencelock import Lock

COMPILED = """
from typing import Any, Iterator

def rows() -> Iterator[int]:
    yield 1

def load_later(count: int) -> Iterator[int]:
    yield count

def load() -> Iterator[int]:
    return load_later(1)

class Shop:
    def rows(self) -> Iterator[int]:
        yield 1

    def load_later(self) -> Iterator[int]:
        yield 1

    def load(self) -> Iterator[int]:
        return self.load_later()

class Branch(Shop):
    pass

def outer() -> Any:
    def inner() -> Iterator[int]:
        yield 1
    return inner
"""


@pytest.fixture
def lock() -> Iterator[Lock]:
    with fencelock.connect("memory:") as client:
        yield client.lock("a")


def decorators(lock: Lock) -> list[Any]:
    return [lock, lock.skip_if_locked, lock.transaction(MagicMock())]


@pytest.mark.slow
def test_g1_a_generator_of_mypyc_is_rejected(
    lock: Lock, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (source := tmp_path / "compiled_shop.py").write_text(COMPILED)
    monkeypatch.setenv("MYPYC_OPT_LEVEL", "0")
    subprocess.run([sys.executable, "-m", "mypyc", source.name], cwd=tmp_path, check=True)
    source.unlink()
    monkeypatch.syspath_prepend(tmp_path)
    shop = importlib.import_module("compiled_shop")
    wrapped = functools.partial(shop.load_later, 1), contextmanager(shop.rows)
    for decorate in decorators(lock):
        for function in shop.rows, shop.Shop().rows, shop.Branch().rows, shop.outer(), *wrapped:
            with pytest.raises(TypeError, match="generator"):
                decorate(function)()
    for eager in shop.load, shop.Shop().load:
        assert list(lock(eager)()) == [1]


class CythonFunction:
    """A function of Cython 0.29, which has no flag for a generator, but names the generator."""

    def __init__(self, name: str, generator: str) -> None:
        self.__name__, self._generator = name, generator

    def __call__(self) -> object:
        rows = (row for row in [1])
        methods = "__iter__", "__next__", "send", "throw", "close"
        result = type("generator", (), {it: staticmethod(getattr(rows, it)) for it in methods})()
        result.__name__ = self._generator
        return result


def test_g1_a_generator_of_cython_is_rejected(lock: Lock) -> None:
    for decorate in decorators(lock):
        with pytest.raises(TypeError, match="generator"):
            decorate(CythonFunction("rows", generator="rows"))()
    assert isinstance(lock(CythonFunction("rows", generator="genexpr"))(), Generator)


def passing_on(function: Callable[[], object]) -> Callable[[], object]:
    return functools.wraps(function)(lambda: function())


def test_g1_a_coroutine_of_tornado_is_rejected_before_it_starts(lock: Lock) -> None:
    @gen.coroutine
    def work() -> Generator[Any, Any, bool]:
        yield gen.sleep(0)
        return lock.locked()

    @functools.wraps(work)
    async def awaiting() -> Any:
        return await work()

    async def main() -> None:
        for decorate in decorators(lock):
            with pytest.raises(TypeError, match="make it an `async def`"):
                decorate(work)
            with pytest.raises(TypeError, match="generator"):
                decorate(passing_on(work))()
        assert await lock(awaiting)()
        assert await lock(gen.coroutine(lock.locked))()

    asyncio.run(main())


def test_g1_a_generator_behind_a_partial_or_an_object_is_rejected(lock: Lock) -> None:
    def rows() -> Generator[Any, Any]:
        pytest.fail("it ran")
        yield

    class Export:
        def __call__(self) -> Iterator[int]:
            yield 1

    hidden = functools.partial(gen.coroutine(rows)), functools.partial(contextmanager(rows))
    for decorate in decorators(lock):
        for function in *hidden, Export():
            with pytest.raises(TypeError, match="generator"):
                decorate(function)()
    assert isinstance(lock(Export)(), Export)
