"""The audit of the published sale passes a correct sale, and fails every other kind."""

import os
from contextlib import closing

import pytest
from crowd import ATTEMPTS, UNITS, Crowd, Round
from shop import LANGUAGES, new_shop
from sqlalchemy import text

pytestmark = pytest.mark.slow


def sale(language: str, damage: str = "SELECT 1", way: str = "transaction") -> Round:
    locks = os.environ["FENCELOCK_TEST_REDIS_URL"]
    with new_shop("postgresql") as shop, closing(Crowd((language,), shop, locks, size=2)) as crowd:
        with shop.begin() as connection:
            connection.execute(text(damage))
        return crowd.sell_out(way, has_faults=False)


@pytest.mark.parametrize("language", LANGUAGES)
def test_a_correct_sale_passes(language: str) -> None:
    outcome = sale(language)
    assert outcome == Round(orders=UNITS, stock=0)
    assert outcome.complaint(is_safe=True) is None


def test_a_sale_in_spring_passes() -> None:
    assert sale("java", way="spring") == Round(orders=UNITS, stock=0)


@pytest.mark.parametrize(
    ("language", "way"),
    [
        ("python", "turns"),
        ("python", "fair"),
        ("java", "turns"),
        ("java", "fair"),
        ("python", "group commit"),
        ("java", "spring group commit"),
    ],
)
def test_a_sale_in_threads_passes(language: str, way: str) -> None:
    assert sale(language, way=f"{way} in threads") == Round(orders=UNITS, stock=0)


@pytest.mark.parametrize("language", LANGUAGES)
def test_buyers_that_sell_nothing_fail_and_their_errors_count(language: str) -> None:
    outcome = sale(language, "ALTER TABLE orders ADD CHECK (false)")
    assert outcome.errors.total() == 2 * ATTEMPTS
    for is_safe in (True, False):
        assert "not sold out: 0 orders" in str(outcome.complaint(is_safe))


def test_a_buyer_that_crashes_fails() -> None:
    with pytest.raises(AssertionError, match="crashed"):
        sale("python", way="unknown")


@pytest.mark.parametrize(
    ("orders", "stock"),
    [(UNITS + 1, 0), (UNITS, 1), (UNITS - 1, 0), (UNITS - 1, 1), (UNITS + 1, -1)],
)
def test_one_wrong_unit_fails(orders: int, stock: int) -> None:
    assert Round(orders, stock).complaint(is_safe=True)
