"""Runs each example on each backend. An example checks its own result.

The Rust programs and the Spring shop have more tests in their own folders.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
EXAMPLES = ROOT / "examples"
JAR = ROOT / "bindings/java/fencelock/target/fencelock-0.1.0.jar"
TIMEOUT = 240
SOLD_OUT = "sold 100 of 100 units\n"

Command = list[str | Path]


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


def test_g1_python(url: str) -> None:
    assert run([sys.executable, EXAMPLES / "python/flash_sale.py"], FENCELOCK_URL=url) == SOLD_OUT


def test_g1_node(url: str, tmp_path: Path) -> None:
    # Links the two dependencies instead of installing them.
    modules = tmp_path / "node_modules"
    modules.mkdir()
    (modules / "fencelock").symlink_to(ROOT / "bindings/node")
    (modules / "pg").symlink_to(ROOT / "bindings/node/node_modules/pg")
    program = shutil.copy(EXAMPLES / "node/flash_sale.mjs", tmp_path)
    database = os.environ["FENCELOCK_TEST_POSTGRESQL_URL"]
    assert run(["node", program], FENCELOCK_URL=url, DATABASE_URL=database) == SOLD_OUT


def test_g1_java(url: str) -> None:
    """`make test-java` builds this example with its own pom."""
    libraries = (ROOT / "target/interop/classpath").read_text()
    source = EXAMPLES / "java/src/main/java/FlashSale.java"
    assert run(["java", "-cp", f"{JAR}:{libraries}", source], FENCELOCK_URL=url) == SOLD_OUT


@pytest.fixture(scope="session")
def c_program(tmp_path_factory: pytest.TempPathFactory) -> Path:
    build = tmp_path_factory.mktemp("c")
    run(
        ["cmake", "-S", EXAMPLES / "c", "-B", build],
        CMAKE_PREFIX_PATH=str(ROOT / "target/test-install"),
        CFLAGS="-Wall -Wextra -Wpedantic -Werror",
    )
    run(["cmake", "--build", build])
    return build / "flash_sale"


def test_g1_c(url: str, c_program: Path) -> None:
    assert run([c_program], FENCELOCK_URL=url) == SOLD_OUT


def test_g1_rust_flash_sale(url: str) -> None:
    if url == "memory:":
        pytest.skip("the workers are processes, which share no memory")
    output = run([ROOT / "target/debug/flash_sale", "--stock", "50"], FENCELOCK_URL=url)
    assert output.endswith("50 sold: every unit once, 0 left in stock\n")


def test_g1_rust_order_codes(url: str) -> None:
    output = run([ROOT / "target/debug/order_code"], FENCELOCK_URL=url)
    assert output.endswith("OK: every order has a code of its own\n")
