"""With `evict_stale`, a frozen holder delays the next sale by its ttl and about a second.

The buyers are processes, SIGSTOP freezes them, and their database user has no special permissions.
"""

import math
import signal
import time
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import dataclass, field

import pytest
from shop import new_shop, offer, orders_and_stock, server_url
from sqlalchemy import URL, Engine, text
from steps import LIMIT, Buyer

pytestmark = pytest.mark.slow

TTL = 1.0
# A holder waits this long at the fence before it evicts.
GRACE = 1.0
# A busy machine may need this much longer.
MARGIN = 1.5


@dataclass
class Sale:
    """The sale of one product's last unit."""

    shop: Engine
    database: URL
    product: str = field(default_factory=lambda: f"product/{uuid.uuid4()}")
    buyers: list[Buyer] = field(default_factory=list)

    def buyer(self, way: str, until: str) -> Buyer:
        self.buyers.append(Buyer("python", self.database, self.product, way, TTL, until))
        return self.buyers[-1]

    def is_sold_once(self) -> bool:
        return orders_and_stock(self.shop, self.product) == (1, 0)


@pytest.fixture(params=["postgresql", "pgbouncer", "mysql", "mariadb"])
def sale(request: pytest.FixtureRequest) -> Iterator[Sale]:
    user = f"u_{uuid.uuid4().hex[:16]}"
    with new_shop(request.param.replace("pgbouncer", "postgresql")) as shop:
        is_postgresql = shop.dialect.name == "postgresql"
        tables = "ALL TABLES IN SCHEMA public" if is_postgresql else f"{shop.url.database}.*"
        with shop.begin() as connection:
            connection.execute(text(f"CREATE USER {user}"))
            connection.execute(text(f"GRANT SELECT, INSERT, UPDATE ON {tables} TO {user}"))
        sale = Sale(shop, server_url(request.param).set(username=user, database=shop.url.database))
        offer(shop, sale.product, 1)
        yield sale
        for buyer in sale.buyers:
            buyer.process.kill()
            buyer.process.communicate()
        with shop.begin() as connection:
            if is_postgresql:
                connection.execute(text(f"DROP OWNED BY {user}"))
            connection.execute(text(f"DROP USER {user}"))


def seconds_to_finish(buyer: Buyer, limit: float, other: Buyer) -> float:
    """Returns the time that a buyer needs while the other one stands still, or `inf`.

    The other buyer then continues until its purchase succeeds or fails.
    """
    with ThreadPoolExecutor() as threads:
        began = time.monotonic()
        buying = threads.submit(buyer.reach, "done")
        has_finished = wait([buying], timeout=limit).done
        seconds = time.monotonic() - began if has_finished else math.inf
        other.process.send_signal(signal.SIGCONT)
        other.reach("done", "lost", "disconnected")
        buying.result(LIMIT)
    return seconds


@pytest.mark.parametrize("way", ["evicting", "evicting in a second transaction"])
def test_a_frozen_holder_delays_the_next_sale_by_its_ttl_and_a_second(
    sale: Sale, way: str, request: pytest.FixtureRequest, capsys: pytest.CaptureFixture[str]
) -> None:
    second = sale.buyer("evicting", until="ready")
    frozen = sale.buyer(way, until="read")
    frozen.process.send_signal(signal.SIGSTOP)
    delay = seconds_to_finish(second, TTL + GRACE + MARGIN, frozen)
    with capsys.disabled():
        print(f"\n{request.node.callspec.id}: a delay of {delay:.2f} s with a ttl of {TTL} s")
    assert GRACE < delay < math.inf
    assert frozen.point == "disconnected"
    assert sale.is_sold_once()


def test_a_healthy_holder_works_for_five_ttls(sale: Sale) -> None:
    second = sale.buyer("evicting", until="ready")
    healthy = sale.buyer("evicting", until="read")
    assert seconds_to_finish(second, 5 * TTL, healthy) == math.inf
    assert healthy.point == "done"
    assert sale.is_sold_once()


def test_a_holder_that_wakes_up_does_not_evict_its_successor(sale: Sale) -> None:
    stale = sale.buyer("evicting", until="locked")
    stale.process.send_signal(signal.SIGSTOP)
    healthy = sale.buyer("evicting", until="read")
    stale.process.send_signal(signal.SIGCONT)
    assert seconds_to_finish(stale, GRACE + MARGIN, healthy) == math.inf
    assert healthy.point == "done"
    assert sale.is_sold_once()


@pytest.mark.parametrize("sale", ["postgresql"], indirect=True)
def test_without_the_option_a_frozen_holder_blocks_its_name(sale: Sale) -> None:
    second = sale.buyer("transaction", until="ready")
    frozen = sale.buyer("transaction", until="read")
    frozen.process.send_signal(signal.SIGSTOP)
    assert seconds_to_finish(second, TTL + GRACE + MARGIN, frozen) == math.inf
    assert frozen.point == "done"
    assert sale.is_sold_once()
