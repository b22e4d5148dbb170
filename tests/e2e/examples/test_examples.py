"""Runs each example on each backend. An example checks its own result.

The Rust programs and the Spring shop have more tests in their own folders.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest
import together
from together import EXAMPLES, ROOT, TIMEOUT, Command

SOLD_OUT = "sold 100 of 100 units\n"


def run(command: Command, **variables: str) -> str:
    """Returns the output of the command, which must succeed."""
    env = os.environ | variables
    process = subprocess.run(command, env=env, capture_output=True, text=True, timeout=TIMEOUT)
    assert process.returncode == 0, process.stdout + process.stderr
    return process.stdout


@pytest.fixture(params=["memory", "file", "redis", "mongodb", "zookeeper"])
def url(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    local = {"memory": "memory:", "file": (tmp_path / "locks").as_uri()}
    return local.get(request.param) or os.environ[f"FENCELOCK_TEST_{request.param.upper()}_URL"]


def test_g1_all_counters_share_one_lock(url: str, tmp_path: Path) -> None:
    if url == "memory:":
        pytest.skip("the counters are processes, which share no memory")
    commands = together.four_languages(tmp_path)
    commands.append([sys.executable, EXAMPLES / "python/counter_async.py"])
    commands += [together.java("AsyncCounter.java"), [ROOT / "target/debug/counter"]]
    shares = together.count(commands, url, tmp_path)
    assert sum(shares.values()) == int((tmp_path / "counter.txt").read_text()) == together.TARGET
    assert len(shares) == len(commands) and min(shares.values()) > 0


def test_g1_python(url: str) -> None:
    assert run([sys.executable, EXAMPLES / "python/flash_sale.py"], FENCELOCK_URL=url) == SOLD_OUT


def test_g1_node(url: str, tmp_path: Path) -> None:
    database = os.environ["FENCELOCK_TEST_POSTGRESQL_URL"]
    assert (
        run(together.node("flash_sale.mjs", tmp_path), FENCELOCK_URL=url, DATABASE_URL=database)
        == SOLD_OUT
    )


def test_g1_java(url: str) -> None:
    """`make test-java` builds this example with its own pom."""
    libraries = (ROOT / "target/interop/classpath").read_text()
    assert run(together.java("FlashSale.java", libraries), FENCELOCK_URL=url) == SOLD_OUT


def test_g1_c(url: str, tmp_path: Path) -> None:
    assert run(together.c("flash_sale", tmp_path), FENCELOCK_URL=url) == SOLD_OUT


def test_g1_rust_flash_sale(url: str) -> None:
    if url == "memory:":
        pytest.skip("the workers are processes, which share no memory")
    output = run([ROOT / "target/debug/flash_sale", "--stock", "50"], FENCELOCK_URL=url)
    assert output.count(" 50 sold: every unit once\n") >= 2


def test_g1_rust_order_codes(url: str) -> None:
    output = run([ROOT / "target/debug/order_code"], FENCELOCK_URL=url)
    assert output.endswith("OK: every order has a code of its own\n")
