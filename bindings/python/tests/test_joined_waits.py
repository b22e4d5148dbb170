"""A block that joins an open transaction gives up its wait, because that wait can deadlock."""

import asyncio
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import AsyncExitStack, ExitStack
from typing import Any

import pytest
from django.db import transaction
from sqlalchemy import URL, NullPool, create_engine, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session, sessionmaker

from django_fixtures import *  # noqa: F403 - pytest finds fixtures by their names
from django_fixtures import only_on
from django_shop import Product, closing_connections, execute
from fencelock import Client, Lock, LockTimeout
from fencelock.django import atomic
from support import HANG_TIMEOUT, wait_until

pytestmark = [pytest.mark.slow, only_on("postgresql")]

LIMIT = 0.2
NOTE = f"Without a `timeout`, this block gives up after {LIMIT} s"
INSERT = "INSERT INTO shop_product (id, stock) VALUES ({}, 0)"
JOINING = [
    *("django atomic", "django nested"),
    *("blocking session", "blocking connection", "blocking bound", "blocking nested"),
    *("async session", "async connection", "async nested"),
]
Cart = dict[int, Lock]
"""The id of the row that each block inserts, and the lock of that block."""
Checkout = Callable[..., Future[None]]


def buy_in_django(form: str, cart: Cart, after_item: Callable[[], object]) -> None:
    with ExitStack() as request:
        if form == "atomic":
            request.enter_context(transaction.atomic())
        for row, lock in cart.items():
            with ExitStack() as item:
                (request if form == "nested" else item).enter_context(atomic(lock))
                execute(INSERT.format(row))
            after_item()


def buy_blocking(url: URL, form: str, cart: Cart, after_item: Callable[[], object]) -> None:
    target: Any = create_engine(url, poolclass=NullPool)
    with ExitStack() as request:
        if form in ("session", "idle"):
            target = request.enter_context(Session(target))
        if form == "session":
            request.enter_context(target.begin())
        if form in ("connection", "bound"):
            connection = request.enter_context(target.begin())
            target = sessionmaker(connection) if form == "bound" else connection
        for row, lock in cart.items():
            block = lock.transaction(target, commit=form not in ("session", "connection"))
            with ExitStack() as item:
                handle = (request if form == "nested" else item).enter_context(block)
                handle.execute(text(INSERT.format(row)))
            after_item()


async def buy_async(url: URL, form: str, cart: Cart, after_item: Callable[[], object]) -> None:
    target: Any = create_async_engine(url.set(drivername="postgresql+asyncpg"), poolclass=NullPool)
    async with AsyncExitStack() as request:
        if form in ("session", "idle"):
            target = await request.enter_async_context(AsyncSession(target))
        if form == "session":
            await request.enter_async_context(target.begin())
            await target.connection()  # or a slow connect would count towards the short limit
        if form == "connection":
            target = await request.enter_async_context(target.begin())
        for row, lock in cart.items():
            block = lock.transaction(target, commit=form not in ("session", "connection"))
            async with AsyncExitStack() as item:
                handle = await (request if form == "nested" else item).enter_async_context(block)
                await handle.execute(text(INSERT.format(row)))
            after_item()


@pytest.fixture
def checkout(
    style: str, lock: Lock, locks: Client, urls: list[URL], monkeypatch: pytest.MonkeyPatch
) -> Iterator[Checkout]:
    """Starts a request in a thread. The fixture ``lock`` checks that no name stays held."""
    monkeypatch.setattr("fencelock.fence.block.OPEN_TRANSACTION_TIMEOUT", LIMIT)
    library, form = style.split()
    requests: list[Future[None]] = []

    def start(cart: Cart, after_item: Callable[[], object] = lambda: None) -> Future[None]:
        buy = {
            "django": closing_connections(lambda: buy_in_django(form, cart, after_item)),
            "blocking": lambda: buy_blocking(urls[0], form, cart, after_item),
            "async": lambda: asyncio.run(buy_async(urls[0], form, cart, after_item)),
        }
        requests.append(threads.submit(buy[library]))
        return requests[-1]

    with ThreadPoolExecutor(2) as threads:
        yield start
        if not all(request.done() for request in requests):
            locks.close(force=True)  # ends the deadlock of a failed test


def stored() -> set[int]:
    return set(Product.objects.filter(stock=0).values_list("pk", flat=True))


def notes(error: BaseException) -> str:
    return " ".join(getattr(error, "__notes__", []))


@pytest.mark.parametrize("style", JOINING)
def test_g4_two_requests_with_opposite_carts_both_end(
    checkout: Checkout, locks: Client, name: str
) -> None:
    a, b = locks.lock(f"{name}/a"), locks.lock(f"{name}/b")
    both_have_one = threading.Event()
    barrier = threading.Barrier(2, both_have_one.set, HANG_TIMEOUT)
    carts = [{10: a, 11: b}, {20: b, 21: a}]
    requests = [checkout(cart, lambda: both_have_one.is_set() or barrier.wait()) for cart in carts]
    errors = [request.exception(HANG_TIMEOUT) for request in requests]
    assert any(errors)
    for cart, error in zip(carts, errors, strict=True):
        assert error is None or (isinstance(error, LockTimeout) and NOTE in notes(error))
        assert stored() & set(cart) == (set() if error else set(cart))


@pytest.mark.parametrize(
    ("style", "timeout"),
    [
        *((style, HANG_TIMEOUT) for style in JOINING),
        *((f"{library} idle", None) for library in ("django", "blocking", "async")),
        *((f"{library} engine", None) for library in ("blocking", "async")),
    ],
)
def test_a_block_with_a_timeout_or_its_own_transaction_outlasts_the_limit(
    checkout: Checkout, locks: Client, lock: Lock, name: str, timeout: float | None
) -> None:
    with lock:
        request = checkout({10: locks.lock(f"{name}/a"), 11: locks.lock(name, timeout=timeout)})
        wait_until(lambda: request.done() or locks.inspect(name).queue)
        assert not wait([request], 3 * LIMIT).done
    request.result(HANG_TIMEOUT)
    assert stored() == {10, 11}


@pytest.mark.parametrize("style", ["blocking session"])
def test_the_error_after_your_own_timeout_names_no_limit(
    checkout: Checkout, locks: Client, lock: Lock, name: str
) -> None:
    with lock, pytest.raises(LockTimeout) as raised:
        checkout({10: locks.lock(name, timeout=LIMIT)}).result(HANG_TIMEOUT)
    assert notes(raised.value) == ""
