"""Fixtures: every contract test runs on each backend."""

import os
import re
import signal
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

import fencelock

pytest.register_assert_rewrite("support")

from support import QUICK, RedisServer, redis_server  # noqa: E402 - after the line above

if TYPE_CHECKING:
    from scenario_targets import Store

# A shell starts background jobs with SIGINT ignored. The tests' programs would inherit that, and
# Ctrl-C would never reach them. A signal with a handler has its default action in these programs.
signal.signal(signal.SIGINT, signal.default_int_handler)

SLOW_FILES = [
    *(
        "busy",
        "cancel",
        "django",
        "django_databases",
        "eventlet",
        "exit",
        "fork",
        "gevent",
        "memory",
        "migration_docs",
    ),
    *("redis_interop", "app_servers", "shutdown", "signals", "zookeeper_interop"),
]
SLOW_PARAMETERS = ["file", "mongodb", "zookeeper", "mariadb", "mysql", "pgbouncer"]

collect_ignore = [f"test_{name}.py" for name in SLOW_FILES if QUICK]


def is_slow(test: pytest.Function) -> bool:
    """Returns whether a marker, a backend, a database or a separate server makes a test slow."""
    parameters = test.callspec.params.values() if hasattr(test, "callspec") else ()
    return bool(
        test.get_closest_marker("slow")
        or (test.get_closest_marker("slow_on_redis") and "redis" in parameters)
        or any(slow in parameters for slow in SLOW_PARAMETERS)
        or "own_redis" in test.fixturenames
    )


def pytest_collection_modifyitems(items: list[pytest.Function]) -> None:
    if QUICK:
        items[:] = [test for test in items if not is_slow(test)]


def server_url(backend: str) -> str:
    """Returns the URL of a backend's shared server."""
    variable = f"FENCELOCK_TEST_{backend.upper()}_URL"
    url = os.environ.get(variable)
    if url is None:
        if os.environ.get("FENCELOCK_TEST_WITHOUT_SERVERS") == "1":
            pytest.skip("FENCELOCK_TEST_WITHOUT_SERVERS=1")
        # The test fails instead of being skipped, because a run without servers must not look
        # successful.
        pytest.fail(f"{variable} is not set: run the tests with `testkit run`")
    return url


def backend_url(backend: str, tmp_path: Path) -> str:
    if backend == "memory":
        return f"memory:{uuid.uuid4()}"
    if backend == "file":
        return f"file://{tmp_path}/locks"
    url = server_url(backend)
    if QUICK:  # a stalled server must not fail a request
        url += "&" if "?" in url else "?"
        url += "fl.connect_timeout_ms=60000&fl.request_timeout_ms=60000"
    return url


SERVERS = ["redis", "mongodb", "zookeeper"]


@pytest.fixture(params=["memory", "file", *SERVERS])
def url(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    """A backend that several clients of this process share."""
    return backend_url(request.param, tmp_path)


@pytest.fixture(params=["file", *SERVERS])
def shared_url(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    """A backend that several processes share."""
    return backend_url(request.param, tmp_path)


@pytest.fixture(params=["file", "redis", "mongodb"])
def fork_url(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    """A backend to which a forked child can connect, even if its parent is connected."""
    return backend_url(request.param, tmp_path)


@pytest.fixture
def redis_url() -> str:
    """The shared Redis server."""
    return server_url("redis")


@pytest.fixture
def own_redis() -> Iterator[RedisServer]:
    """A Redis server that the test may stop."""
    with redis_server() as server:
        yield server


@pytest.fixture(scope="session")
def stores(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[str], "Store"]]:
    """Returns a store with one unit. The tests of one worker share the store of each kind."""
    from scenario_targets import Store, open_store  # imports the drivers

    made: dict[str, Store] = {}

    def store(kind: str) -> Store:
        if kind not in made:
            made[kind] = stack.enter_context(open_store(kind, tmp_path_factory.mktemp("shop")))
        made[kind].reset()
        return made[kind]

    with ExitStack() as stack:
        yield store


@pytest.fixture
def name(request: pytest.FixtureRequest) -> str:
    """A lock name that no other test uses."""
    return f"{re.sub(r'[^a-z0-9_]', '-', request.node.name)}/{uuid.uuid4()}"


@pytest.fixture
def client(url: str) -> Iterator[fencelock.Client]:
    with fencelock.connect(url) as client:
        yield client


@pytest.fixture
def other(url: str) -> Iterator[fencelock.Client]:
    """A second client of the same backend."""
    with fencelock.connect(url) as client:
        yield client
