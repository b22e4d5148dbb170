"""Runs the scenarios of core/docs/databases.md on each Python target. The table gives the outcomes.

One unit is in stock. Buyer A follows the scenario, and buyer B runs in another thread.
"""

import asyncio
import importlib
import time
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

import fencelock
from fencelock import Client, FencelockError, LockTimeout
from fencelock._fence import run_blocking
from scenario_targets import Shop, Store
from support import HANG_TIMEOUT, MAX_LATENESS

HERE = Path(__file__).parent
PREFIX = "Python: "


def read_table() -> list[dict[str, str]]:
    """Returns the rows of Python's targets."""
    page = (HERE.parents[2] / "core/docs/databases.md").read_text()
    section = page.partition("## Scenarios")[2].partition("\n## ")[0]
    lines = [line for line in section.splitlines() if line.startswith("|")]
    head, _, *rows = ([c.strip().replace("`", "") for c in line.split("|")[1:-1]] for line in lines)
    return [dict(zip(head, row, strict=True)) for row in rows if row[0].startswith(PREFIX)]


def find_shops() -> dict[str, type[Shop]]:
    modules = [importlib.import_module(file.stem) for file in sorted(HERE.glob("scenario_*.py"))]
    classes = [item for module in modules for item in vars(module).values() if type(item) is type]
    return {PREFIX + c.name: c for c in classes if issubclass(c, Shop) and "name" in vars(c)}


ROWS = read_table()
SHOPS = find_shops()


class Sale:
    """The two buyers of one test."""

    def __init__(self, shop: type[Shop], store: Store, client: Client, name: str) -> None:
        self.shop, self.store, self.client, self.name = shop, store, client, name
        self.lock = client.lock(name, timeout=HANG_TIMEOUT)

    def run(self, steps: Callable[[Shop], Coroutine[Any, Any, None]]) -> None:
        """Runs a buyer with its own target."""

        async def main() -> None:
            async with self.shop(self.store).opened() as shop:
                await steps(shop)

        asyncio.run(main()) if self.shop.is_async else run_blocking(main())

    def b_buys(self, **options: Any) -> None:
        lock = self.client.lock(self.name, timeout=HANG_TIMEOUT)
        with ThreadPoolExecutor(1) as thread:
            thread.submit(self.run, lambda b: b.buy(lock, **options)).result()

    def end_the_lock(self) -> None:
        assert self.client.force_release(self.name)

    def b_tries(self) -> None:
        self.end_the_lock()
        with suppress(LockTimeout):
            self.b_buys(timeout=0)

    async def overtaken_before_the_fence(self, a: Shop) -> None:
        acquire = self.lock.acquire

        def overtaken(**options: Any) -> fencelock.Lease:
            vars(self.lock).clear()
            lease = acquire(**options)
            self.end_the_lock()
            self.b_buys()
            return lease

        async def overtaken_async(**options: Any) -> fencelock.Lease:
            return overtaken(**options)

        vars(self.lock).update(acquire=overtaken, acquire_async=overtaken_async)
        await a.buy(self.lock)
        assert not vars(self.lock), "A was not overtaken"

    async def paused_after_the_read(self, a: Shop) -> None:
        async with a.transaction(self.lock) as handle:
            stock = await a.read(handle)
            self.b_tries()
            await a.sell(handle, stock)

    async def commit_inside(self, a: Shop) -> None:
        async with a.transaction(self.lock) as handle:
            await a.commit(handle)
            stock = await a.read(handle)
            self.b_tries()
            await a.sell(handle, stock)

    async def caught_failure_inside(self, a: Shop) -> None:
        async with a.transaction(self.lock) as handle:
            await a.sell(handle, await a.read(handle))
            with pytest.raises(Exception, match=r"(?i)duplicate|unique"):
                await a.fail(handle)

    async def open_transaction(self, a: Shop) -> None:
        async with a.open_transaction():
            self.b_buys()
            await a.buy(self.lock)

    async def two_names(self, a: Shop) -> None:
        self.lock = self.client.lock_all([f"a/{self.name}", self.name], timeout=HANG_TIMEOUT)
        await self.paused_after_the_read(a)

    async def frozen_holder(self, a: Shop) -> None:
        async with a.transaction(self.lock) as handle:
            await a.read(handle)
            self.end_the_lock()
            started = time.monotonic()
            try:
                self.b_buys(timeout=1)
            finally:
                # MySQL waits at a row in whole seconds.
                assert 1 <= time.monotonic() - started < 2 + MAX_LATENESS

    async def evicted_holder(self, a: Shop) -> None:
        async with a.transaction(self.lock) as handle:
            stock = await a.read(handle)
            self.end_the_lock()
            self.b_buys(evict_stale=True)
            await a.sell(handle, stock)


@pytest.fixture(scope="module")
def client() -> Iterator[Client]:
    with fencelock.connect("memory:") as client:
        yield client


def kinds(row: dict[str, str]) -> list[str]:
    return row["Database"].lower().split(", ")


def cells() -> Iterator[Any]:
    for row in ROWS:
        for column, expected in list(row.items())[2:]:
            scenario = column.lower().replace(" ", "_")
            marks = [pytest.mark.slow] if scenario == "frozen_holder" else []
            for kind in kinds(row) if expected != "n/a" else ():
                yield pytest.param(row["Target"], kind, scenario, expected, marks=marks)


def test_each_target_has_a_row_and_each_row_a_target() -> None:
    assert {row["Target"] for row in ROWS} == set(SHOPS)


@pytest.mark.parametrize(("target", "kind", "scenario", "expected"), list(cells()))
def test_g11_scenario(
    stores: Any, client: Client, name: str, target: str, kind: str, scenario: str, expected: str
) -> None:
    sale = Sale(SHOPS[target], stores(kind), client, name)
    error = None
    try:
        sale.run(getattr(sale, scenario))
    except (AssertionError, AttributeError, TypeError):
        raise
    except Exception as raised:
        error = raised
    code = error.code if isinstance(error, FencelockError) else "driver's error"
    if ("sold once" if error is None else code) != expected:
        raise AssertionError(f"expected {expected}, but got {error!r}") from error
    if error is None:
        assert sale.store.sales() == 1
    elif not (scenario == "commit_inside" and sale.shop.writes_after_commit):
        assert sale.store.sales() <= 1
    assert not sale.lock.locked()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("target", "kind"),
    [(r["Target"], kinds(r)[-1]) for r in ROWS if kinds(r)[-1] not in ("sqlite", "mongodb")],
)
def test_evict_stale_lets_the_next_buyer_pass_a_frozen_holder(
    stores: Any, client: Client, name: str, target: str, kind: str
) -> None:
    sale = Sale(SHOPS[target], stores(kind), client, name)
    with pytest.raises(Exception) as raised:  # each driver has its own error
        sale.run(sale.evicted_holder)
    assert not isinstance(raised.value, AssertionError | LockTimeout)
    assert sale.store.sales() == 1
