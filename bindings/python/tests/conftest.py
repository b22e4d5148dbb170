"""Fixtures: every contract test runs on each backend."""

import gc
import os
import re
import signal
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Any, NoReturn

import pytest

try:
    import pytest_timeout  # noqa: F401
    import sqlalchemy  # noqa: F401

    import fencelock
except ModuleNotFoundError as error:
    cure = f"pip install '{Path(__file__).parents[1]}[test]'"
    raise pytest.UsageError(f"the tests need {error.name}: run `{cure}`") from None

pytest.register_assert_rewrite("support")

from support import QUICK, RedisServer, redis_server  # noqa: E402 - after the line above

if TYPE_CHECKING:
    from scenario_targets import Store

# A shell starts background jobs with SIGINT ignored. The tests' programs would inherit that, and
# Ctrl-C would never reach them. A signal with a handler has its default action in these programs.
signal.signal(signal.SIGINT, signal.default_int_handler)

SERVERS = ["redis", "mongodb", "zookeeper"]
SLOW_ON_SERVERS = ["memory", "file", *(pytest.param(s, marks=pytest.mark.slow) for s in SERVERS)]
"""The backends of a test that needs prompt replies."""
SLOW_STORES = ["file", "mongodb", "zookeeper", "mariadb", "mysql", "pgbouncer"]
"""The backends and databases that the quick tier lacks."""


def pytest_configure(config: pytest.Config) -> None:
    if QUICK and not config.option.markexpr:
        config.option.markexpr = "not slow"


def pytest_itemcollected(item: pytest.Function) -> None:
    parameters = item.callspec.params.values() if hasattr(item, "callspec") else ()
    if any(store in parameters for store in SLOW_STORES):
        item.add_marker(pytest.mark.slow)


def pytest_collection_finish() -> None:
    # Many tests call the collector, which would otherwise visit all imported libraries each time.
    gc.freeze()


def skip_or_fail(reason: str) -> NoReturn:
    """Skips the test, or fails it under make, which must run the whole tier."""
    end = pytest.fail if "FENCELOCK_TEST_TIER" in os.environ else pytest.skip
    end(f"{reason}: run `make test-python`")


def required(variable: str) -> str:
    """Returns a variable that the test kit sets."""
    if os.environ.get(variable) == "":
        pytest.skip(f"make couldn't get the server of {variable}")
    return os.environ.get(variable) or skip_or_fail(f"{variable} is not set")


def server_url(service: str) -> str:
    """Returns the URL of a shared server."""
    return required(f"FENCELOCK_TEST_{service.upper()}_URL")


def native_hook(name: str) -> Any:
    """Returns a function that only unoptimised builds have."""
    return getattr(fencelock._native, name, None) or skip_or_fail(f"optimised builds lack {name}")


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
    with redis_server(required("FENCELOCK_TEST_KIT")) as server:
        yield server


@pytest.fixture(scope="session")
def stores(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[str], Store]]:
    """Returns a store with one unit. The tests of one worker share the store of each kind."""
    from scenario_targets import open_store  # imports the drivers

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
    client = fencelock.connect(url)
    yield client
    client.close(force=True)


@pytest.fixture
def other(url: str) -> Iterator[fencelock.Client]:
    """A second client of the same backend."""
    client = fencelock.connect(url)
    yield client
    client.close(force=True)
