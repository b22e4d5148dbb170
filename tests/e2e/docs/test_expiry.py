"""The migration guide's replacement for a long expiry keeps the lock through an outage."""

import re
import time
from collections.abc import Callable
from contextlib import nullcontext
from typing import Any

import fencelock
import pages
import pytest
from migration import MIGRATE, own_server
from redis import Redis
from services import Service, with_ttl

pytestmark = pytest.mark.slow

TTL = 3
REMEDY = with_ttl(pages.code(MIGRATE, "python", "Replace the expiry"), TTL)
ONLY_MAX_HOLD = re.sub(r".*\.renew\(.*\n", "", REMEDY)


def run(code: str, url: str, work: Callable[[fencelock.Lease], None]) -> None:
    with fencelock.connect(url) as client:
        variables: dict[str, Any] = {"client": client}
        variables["import_products"] = lambda: work(variables["lease"])
        exec(code, variables)


def outlast_the_ttl(request: Callable[[str], None]) -> None:
    time.sleep(TTL / 2)  # the watchdog's next renewal must not shorten the lease
    request("freeze")
    time.sleep(TTL + 1)
    request("thaw")


@pytest.mark.parametrize(
    ("code", "rival_enters"), [(REMEDY, False), (ONLY_MAX_HOLD, True)], ids=["with", "without"]
)
def test_g1_only_the_renewal_keeps_a_rival_out_after_an_outage(
    code: str, rival_enters: bool
) -> None:
    with own_server("redis") as (url, request), Redis.from_url(url) as server:
        old = server.lock("old", timeout=600)
        old.acquire()

        def work(lease: fencelock.Lease) -> None:
            outlast_the_ttl(request)
            assert old.owned()
            with fencelock.connect(url) as rival:
                second = rival.lock(lease.name).try_acquire()
                with second or nullcontext():
                    assert (second is not None) == rival_enters

        with pytest.raises(fencelock.LockLost) if rival_enters else nullcontext():
            run(code, url, work)


@pytest.mark.parametrize("has_outage", [False, True], ids=["at once", "after an outage"])
def test_g2_the_holder_still_notices_a_deleted_key_within_the_ttl(has_outage: bool) -> None:
    with own_server("redis") as (url, request), Redis.from_url(url) as server:

        def work(lease: fencelock.Lease) -> None:
            if has_outage:
                outlast_the_ttl(request)
            assert lease.remaining > TTL
            assert server.delete(f"fencelock:{lease.name}") == 1
            assert lease.lost.wait(TTL)

        with pytest.raises(fencelock.LockLost):
            run(REMEDY, url, work)


@pytest.mark.parametrize("minutes", [1, 10])
def test_the_renewal_needs_a_max_hold_no_lower_than_the_old_expiry(
    service: Service, minutes: int
) -> None:
    def work(lease: fencelock.Lease) -> None:
        assert round(lease.remaining / 60) == minutes

    run(re.sub(r"max_hold=\d+", f"max_hold={minutes * 60}", REMEDY), service.url, work)
