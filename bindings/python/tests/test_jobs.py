"""A scheduled job that meets a stalled server runs late, and only once."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import Any

import pytest

import fencelock
from support import RedisServer

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("instances", "options"), [(3, {"min_hold": 30}), (1, {})])
def test_a_job_runs_once_after_a_stall(
    own_redis: RedisServer, instances: int, options: dict[str, Any]
) -> None:
    runs: list[int] = []
    with ExitStack() as stack, ThreadPoolExecutor() as pool:
        clients = [stack.enter_context(fencelock.connect(own_redis.url)) for _ in range(instances)]
        jobs = [client.lock("job/{day}", **options).skip_if_locked for client in clients]
        with own_redis.frozen():
            ticks = [pool.submit(job(lambda day: runs.append(day)), 1) for job in jobs]
            time.sleep(3)
        for tick in ticks:
            tick.result()
    assert runs == [1]
