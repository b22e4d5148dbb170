"""The last unit of a product is sold once, even if the lock fails.

The last tests leave out a part of the protocol and must sell a unit twice, so these tests can fail.
"""

import os
import signal
import time
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait

import fencelock
import pytest
import redis
from shop import LONG_TIMEOUTS, new_shop, offer, orders_and_stock
from sqlalchemy import Engine, text
from steps import LIMIT, Buyer

# With this ttl, no renewal tells a buyer that its lock is lost.
NO_RENEWAL = 3600.0


@pytest.fixture(params=["postgresql", pytest.param("mariadb", marks=pytest.mark.slow)])
def shop(request: pytest.FixtureRequest) -> Iterator[Engine]:
    with new_shop(request.param) as engine:
        yield engine


def sold(shop: Engine, language: str, way: str, *points: str, is_alone: bool = True) -> int:
    """Stops a buyer of the last unit after these points, and lets a second one in.

    Returns the number of orders. ``is_alone`` means that the second buyer can finish while the
    first one is stopped.
    """
    product = f"{language}/{uuid.uuid4()}"
    offer(shop, product, 1)
    first = Buyer(language, shop.url, product, way)
    for point in points:
        first.reach(point)
    first.process.send_signal(signal.SIGSTOP)
    second = Buyer(language, shop.url, product, way)
    with ThreadPoolExecutor() as threads:
        ending = threads.submit(second.end)
        wait([ending], timeout=LIMIT if is_alone else 2)
        first.process.send_signal(signal.SIGCONT)
        first.end()
        ending.result(LIMIT)
    orders, stock = orders_and_stock(shop, product)
    assert stock == 0
    return orders


LANGUAGES = pytest.mark.parametrize("language", ["python", "node", "java"])
WAITING_AT_THE_FENCE = {
    "postgresql": "SELECT count(*) FROM pg_stat_activity "
    "WHERE datname = current_database() AND wait_event_type = 'Lock'",
    "mysql": "SELECT count(*) FROM information_schema.processlist "
    "WHERE db = database() AND id <> connection_id() AND instr(info, 'fencelock_fence')",
}


def url_without_notice() -> str:
    """Returns the URL of a user whom the server tells nothing about a dropped lease."""
    url = os.environ["FENCELOCK_TEST_REDIS_URL"]
    with redis.Redis.from_url(url) as server:
        commands = ["+@all", "-client|tracking"]
        server.acl_setuser(
            "untold", True, passwords="+secret", commands=commands, keys=["*"], channels=["*"]
        )
    return url.replace("://", "://untold:secret@", 1)


def sold_after_force_release(shop: Engine, language: str, way: str) -> tuple[int, int]:
    """Breaks the lock of a buyer that has read the last unit, and lets a second one in.

    Returns the orders and the stock. No step depends on the speed of the machine.
    """
    product = f"{language}/{uuid.uuid4()}"
    offer(shop, product, 1)
    first = Buyer(language, shop.url, product, way, ttl=NO_RENEWAL, locks=url_without_notice())
    first.reach("read")
    with fencelock.connect(os.environ["FENCELOCK_TEST_REDIS_URL"] + LONG_TIMEOUTS) as client:
        assert client.force_release(product)
    second = Buyer(language, shop.url, product, way, ttl=NO_RENEWAL)
    with ThreadPoolExecutor() as threads:
        ending = threads.submit(second.end)
        while wait([ending], timeout=0.02).not_done:
            with shop.connect() as connection:
                if connection.scalar(text(WAITING_AT_THE_FENCE[shop.dialect.name])):
                    break
        first.end()
        ending.result(LIMIT)
    return orders_and_stock(shop, product)


@LANGUAGES
def test_a_fenced_sale_survives_a_lost_lock(shop: Engine, language: str) -> None:
    assert sold_after_force_release(shop, language, "transaction") == (1, 0)


@pytest.mark.slow
@LANGUAGES
def test_a_buyer_that_is_overtaken_before_its_first_statement(shop: Engine, language: str) -> None:
    assert sold(shop, language, "transaction", "locked") == 1


@pytest.mark.slow
@LANGUAGES
def test_a_buyer_whose_lock_ends_in_its_transaction(shop: Engine, language: str) -> None:
    assert sold(shop, language, "transaction", "read", is_alone=False) == 1


@pytest.mark.slow
@LANGUAGES
def test_a_buyer_that_is_overtaken_between_two_transactions(shop: Engine, language: str) -> None:
    assert sold(shop, language, "two transactions", "read", "locked") == 1


@pytest.mark.slow
@LANGUAGES
def test_the_database_rejects_a_lease_that_seems_valid(shop: Engine, language: str) -> None:
    assert sold_after_force_release(shop, language, "two transactions") == (1, 0)


@pytest.mark.slow
@LANGUAGES
def test_the_fence_needs_no_constraint_on_its_table(shop: Engine, language: str) -> None:
    drop = "ALTER TABLE fencelock_fence DROP CONSTRAINT fencelock_lock_lost"
    with shop.begin() as connection:
        connection.execute(text(drop))
    assert sold_after_force_release(shop, language, "two transactions") == (1, 0)


@pytest.mark.slow
def test_redisson_competes_with_its_watchdog_on() -> None:
    product = f"java/{uuid.uuid4()}"
    server = redis.Redis.from_url(os.environ["FENCELOCK_TEST_REDIS_URL"])
    with new_shop("postgresql") as shop, server:
        offer(shop, product, 1)
        buyer = Buyer("java", shop.url, product, "redisson", ttl=15)
        expiry = server.pexpiretime(product)
        while server.pexpiretime(product) == expiry and server.exists(product):
            time.sleep(0.05)
        assert server.exists(product)
        buyer.end()


# These tests leave out a part of the protocol, so the unit is sold twice.


def test_a_plain_lock_that_is_lost_oversells(shop: Engine) -> None:
    assert sold_after_force_release(shop, "python", "plain lock") == (2, 0)


@pytest.mark.slow
def test_a_fence_that_was_committed_before_keeps_nobody_out(shop: Engine) -> None:
    assert sold(shop, "python", "fence apart", "read") == 2
