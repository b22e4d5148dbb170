"""The example and the rows of the migration guide for kazoo, next to kazoo's own lock."""

import socket
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import Any

import fencelock
import pages
import pytest
from kazoo.client import KazooClient
from kazoo.exceptions import ConnectionClosedError
from kazoo.handlers.threading import KazooTimeoutError
from migration import LIBRARIES, own_server, replacement
from services import wait_until

pytestmark = pytest.mark.slow

KAZOO = "Curator and kazoo"
EXAMPLE = pages.code(LIBRARIES, "python", KAZOO)
SESSION_TIMEOUT = 10  # kazoo's default
Server = tuple[str, Callable[[str], None]]


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    """A ZooKeeper that deletes unused containers at once, and not after a minute."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("JAVA_TOOL_OPTIONS", "-Dznode.container.checkIntervalMs=100")
        with own_server("single", "zookeeper") as (url, request):
            yield url.split("/")[2], request


class Instances:
    """Starts instances of the old and the new code, which share one path."""

    def __init__(self, host: str, stack: ExitStack) -> None:
        self.host, self.stack, self.root = host, stack, f"/{uuid.uuid4()}"

    def old(self, name: str = "product-123") -> Any:
        client = KazooClient(self.host, timeout=SESSION_TIMEOUT)
        self.stack.callback(client.close)
        self.stack.callback(client.stop)
        client.start()
        return client.Lock(f"{self.root}/{name}")

    def new(self) -> dict[str, Any]:
        """Runs the example, and returns its variables."""
        variables: dict[str, Any] = {}
        exec(EXAMPLE.replace("127.0.0.1:2181", self.host).replace("/locks", self.root), variables)
        self.stack.callback(variables["client"].close, force=True)
        return variables


@pytest.fixture
def instances(server: Server) -> Iterator[Instances]:
    with ExitStack() as stack:
        yield Instances(server[0], stack)


def error_for(old: str) -> type[Exception]:
    error: type[Exception] = getattr(fencelock, replacement(KAZOO, old)[0])
    return error


def test_the_example_has_no_expiry_either() -> None:
    assert "max_hold" not in EXAMPLE


def test_the_example_keeps_kazoo_out_through_an_outage_beyond_its_session_timeout(
    server: Server, instances: Instances
) -> None:
    """kazoo's own lock survives a restart of that length, because its session's timer restarts."""
    lease = instances.new()["lock"].acquire()
    server[1]("freeze")
    time.sleep(SESSION_TIMEOUT + 1)
    server[1]("thaw")
    assert not instances.old().acquire(blocking=False)
    lease.renew()


def test_the_example_starts_without_zookeeper() -> None:
    with socket.socket() as unused, ExitStack() as stack:
        unused.bind(("127.0.0.1", 0))
        instances = Instances(f"127.0.0.1:{unused.getsockname()[1]}", stack)
        with pytest.raises(KazooTimeoutError):
            KazooClient(instances.host).start(timeout=1)
        lock = instances.new()["lock"]
        with pytest.raises(error_for("`KazooTimeoutError`")):
            lock.acquire(timeout=1)


def test_an_outage_fails_an_acquire_that_kazoo_completes_later(
    server: Server, instances: Instances
) -> None:
    lock, old = instances.new()["lock"], instances.old("other")
    # As the guide says. Otherwise, ZooKeeper can delete the root while kazoo creates its path.
    old.client.ensure_path(instances.root)
    lock.acquire().release()
    with ThreadPoolExecutor(1) as thread:
        server[1]("freeze")
        try:
            acquired = thread.submit(old.acquire)
            with pytest.raises(error_for("a wait during an outage")):
                lock.acquire(timeout=1)
        finally:
            server[1]("thaw")
        assert acquired.result()


def test_the_replacement_of_is_acquired(instances: Instances) -> None:
    here, elsewhere = replacement(KAZOO, "`is_acquired`")
    new, old = instances.new(), instances.old("other")
    assert eval(here, new) is old.is_acquired is False
    new["lease"] = new["lock"].acquire()
    with ThreadPoolExecutor(1) as thread:
        with old, new["lease"]:
            assert eval(here, new) is old.is_acquired is True
            assert thread.submit(eval, elsewhere, new).result() is True
        assert thread.submit(eval, elsewhere, new).result() is old.is_acquired is False


def test_the_replacement_of_stop_frees_the_lock_and_needs_a_new_client(
    instances: Instances,
) -> None:
    _, stop = replacement(KAZOO, "`stop()`")
    for _ in range(2):
        old = instances.old()
        assert old.acquire(blocking=False)
        old.client.stop()
        with pytest.raises(ConnectionClosedError):
            old.client.Lock(old.path).acquire()
        new = instances.new()
        assert new["lock"].acquire(timeout=5)
        exec(stop, new)
        with pytest.raises(error_for("`ConnectionClosedError`")):
            new["lock"].acquire()


def test_a_path_that_kazoo_has_created_stays(instances: Instances) -> None:
    old, new = instances.old(), instances.new()
    for lock in old, new["lock"], new["client"].lock("other"):
        with lock:
            pass
    wait_until(lambda: not old.client.exists(f"{instances.root}/other"))
    assert old.acquire(blocking=False)
