"""The table of "Outages and timeouts", on a Redis that is frozen for 20 s."""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import fencelock
import pytest
from migration import own_server
from services import wait_until

pytestmark = pytest.mark.slow


def timed(call: Callable[[], object]) -> tuple[str, float]:
    """Returns the type of the call's result or error, and its duration."""
    start = time.monotonic()
    try:
        result = call()
    except fencelock.FencelockError as error:
        result = error
    return type(result).__name__, time.monotonic() - start


def about(seconds: float) -> object:
    return pytest.approx(seconds + 0.7, abs=1)


def test_each_caller_gets_the_outcome_of_its_row() -> None:
    with (
        own_server("redis") as (url, request),
        fencelock.connect(url) as client,
        ThreadPoolExecutor() as pool,
    ):
        held = client.lock("held").acquire()
        with client.lock("left"):
            request("freeze")
            frozen = time.monotonic()
            waiting = pool.submit(timed, client.lock("request", timeout=5).acquire)
            patient = pool.submit(timed, client.lock("patient").acquire)
            job = pool.submit(timed, client.lock("job").try_acquire)
        assert time.monotonic() - frozen == about(2)
        assert job.result() == ("Unavailable", about(2))
        assert waiting.result() == ("Unavailable", about(5))
        time.sleep(frozen + 20 - time.monotonic())
        assert not patient.done()

        request("thaw")
        assert patient.result()[0] == "Lease"
        held.renew()
        wait_until(lambda: client.inspect("left").state == "free", limit=8)
        client.close(force=True)
