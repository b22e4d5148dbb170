"""Runs the cases of tests/conformance, one test for each case and backend.

The README there describes the cases.
"""

import json
import os
import subprocess
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
import redis

from conformance_runner import Object, Space, run_case, with_query
from conftest import server_url

CASES = Path(__file__).parents[3] / "tests/conformance/cases.py"


# Backends.


def memory_space(directory: Path) -> Space:
    return Space(f"memory:conformance-{uuid.uuid4()}")


def file_space(directory: Path) -> Space:
    return Space(f"file://{directory / 'locks'}")


def redis_space(directory: Path) -> Space:
    server, prefix = server_url("redis"), f"conformance-{uuid.uuid4()}:"

    def send(*words: str) -> None:
        with redis.Redis.from_url(server) as connection:
            connection.execute_command(*words)

    return Space(with_query(server, f"fl.prefix={prefix}"), (send, prefix))


def mongodb_space(directory: Path) -> Space:
    return Space(with_query(server_url("mongodb"), f"fl.collection=fencelock.{uuid.uuid4()}"))


def zookeeper_space(directory: Path) -> Space:
    return Space(with_query(server_url("zookeeper"), f"fl.root=/conformance-{uuid.uuid4()}"))


SPACES: dict[str, Callable[[Path], Space]] = {
    "memory": memory_space,
    "file": file_space,
    "redis": redis_space,
    "mongodb": mongodb_space,
    "zookeeper": zookeeper_space,
}


# Tests.


def parameters() -> Iterator[Any]:
    environment = {"FENCELOCK_TEST_TIER": "quick", **os.environ}
    printed = subprocess.check_output([CASES, "python"], env=environment)
    for case in json.loads(printed):
        marks = [pytest.mark.skip(reason=case["skip"])] if case["skip"] else []
        yield pytest.param(case, id=case["name"], marks=marks)


@pytest.fixture(scope="module")
def start(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Callable[[Object], Future[None]]]:
    """Starts a case and those after it, because a case mostly waits and has its own space."""
    cases: list[Any] = [
        item.callspec.params["case"]
        for item in request.session.items
        if isinstance(item, pytest.Function) and item.function is test_case
    ]
    started: dict[str, Future[None]] = {}
    with ThreadPoolExecutor(max_workers=8) as threads:

        def start(case: Object) -> Future[None]:
            first = cases.index(case)
            for next_case in cases[first : first + 8]:
                if next_case["name"] not in started and not next_case["skip"]:
                    started[next_case["name"]] = threads.submit(
                        run, next_case, tmp_path_factory.mktemp("case")
                    )
            return started[case["name"]]

        yield start


@pytest.mark.parametrize("case", list(parameters()))
def test_case(case: Object, start: Callable[[Object], Future[None]]) -> None:
    start(case).result()


def run(case: Object, directory: Path) -> None:
    assert "FENCELOCK_URL" not in os.environ, "unset it for these tests"
    run_case(SPACES[case["backend"]](directory), case["steps"])
