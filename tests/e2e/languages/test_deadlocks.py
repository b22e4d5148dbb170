"""Deadlocks between processes of two languages are reported, and nothing else is."""

import json
import os
import subprocess
import sys
import threading
import time
from pathlib import Path
from typing import Any

import fencelock
import pytest

HERE = Path(__file__).parent
COMMAND = HERE.parents[2] / "target" / "test-install" / "bin" / "fencelock"
PLANTED = 100
# 100,000 sales took minutes. A false report appears at once or never.
SALES = int(os.environ.get("FENCELOCK_TEST_SALES", "4000"))


def url(backend: str, space: str) -> str:
    """Returns a URL with a space of its own, for a test that lists all locks."""
    server = os.environ[f"FENCELOCK_TEST_{backend.upper()}_URL"]
    option = {"redis": "prefix", "mongodb": "collection", "zookeeper": "root"}[backend]
    value = {"redis": f"{space}:", "mongodb": f"{space}.locks", "zookeeper": f"/{space}"}[backend]
    return f"{server}{'&' if '?' in server else '?'}fl.{option}={value}"


def deadlocks(at: str) -> list[Any]:
    found = subprocess.run(
        [COMMAND, "--url", at, "deadlocks", "--json"], capture_output=True, text=True, check=False
    )
    assert found.returncode == 0 or found.stdout != "[]\n", found.stderr
    listed: list[Any] = json.loads(found.stdout)
    return listed


@pytest.mark.parametrize("backend", ["redis", "mongodb", "zookeeper"])
def test_planted_deadlocks_of_two_languages_are_all_named(backend: str) -> None:
    at = url(backend, "deadlocks")
    other = subprocess.Popen(
        ["node", HERE / "deadlock.mjs", at, str(PLANTED)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    try:
        assert other.stdin is not None and other.stdout is not None
        with fencelock.connect(at) as client:
            all_hold = threading.Barrier(PLANTED + 1)

            def lock_both(number: int) -> None:
                with client.lock(f"a{number}"):
                    all_hold.wait()
                    with pytest.raises(fencelock.Closed):
                        client.lock(f"b{number}").acquire()

            threads = [threading.Thread(target=lock_both, args=[n]) for n in range(PLANTED)]
            for thread in threads:
                thread.start()
            assert other.stdout.readline() == "held\n"
            all_hold.wait()
            other.stdin.close()
            begun = time.monotonic()
            while len(found := deadlocks(at)) < PLANTED:
                assert time.monotonic() < begun + 60, f"{len(found)} of {PLANTED}"
            names = [{edge["name"] for edge in cycle} for cycle in found]
            assert sorted(names, key=sorted) == sorted(
                ({f"a{n}", f"b{n}"} for n in range(PLANTED)), key=sorted
            )
        for thread in threads:
            thread.join()
        # The lock of this process is free now, so the other process continues.
        assert other.wait(60) == 0
        assert deadlocks(at) == []
    finally:
        other.kill()
        other.wait()


def test_a_busy_shop_without_deadlocks_has_none() -> None:
    at = url("redis", "shop")
    program = [sys.executable, str(HERE / "shop.py"), at, str(SALES // 2)]
    shops = [subprocess.Popen(program) for _ in range(2)]
    searches = 0
    while any(shop.poll() is None for shop in shops):
        assert deadlocks(at) == []
        searches += 1
    assert [shop.returncode for shop in shops] == [0, 0]
    assert searches > 0
