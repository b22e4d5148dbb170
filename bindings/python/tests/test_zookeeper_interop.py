"""fencelock and other locks that services use on ZooKeeper exclude each other.

The other locks are the programs in tests/e2e/interop. The README there describes their protocol.
"""

import os
import sys
import threading
import uuid
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import pytest
from kazoo.client import KazooClient

import fencelock
from conftest import server_url
from support import HANG_TIMEOUT, Program, wait_until

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[3]
INTEROP = ROOT / "tests" / "e2e" / "interop"
JAVA = ROOT / "target" / "interop"

FENCELOCK_PROGRAM = """
import pathlib, sys, time
import fencelock
url, name, rounds, file = sys.argv[1], sys.argv[2], int(sys.argv[3]), pathlib.Path(sys.argv[4])

with fencelock.connect(url) as client:
    lock = client.lock(name, ttl=10, timeout=60)
    for _ in range(rounds):
        with lock as lease:
            value = int(file.read_text())
            time.sleep(0.0001)
            file.write_text(str(value + 1))
            lease.check()
"""


def java(program: str) -> list[str]:
    libraries = JAVA / "classpath"
    if not libraries.exists():
        pytest.fail("the peers in Java are not built: run `make interop`")
    # The programs live for seconds, so these options make them start quickly.
    options = ["-Xmx128m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]
    path = f"{JAVA / 'classes'}:{libraries.read_text()}"
    return [os.environ.get("FENCELOCK_TEST_JAVA", "java"), *options, "-cp", path, program]


def python(program: str) -> list[str]:
    return [sys.executable, str(INTEROP / program)]


@dataclass
class LockPath:
    """The name of a lock for both sides."""

    root: str
    name: str

    @property
    def hosts(self) -> str:
        return server_url("zookeeper").removeprefix("zookeeper://").split("/")[0]

    @property
    def path(self) -> str:
        return f"{self.root}/{self.name}"

    def url(self, layout: str) -> str:
        url = server_url("zookeeper").split("?")[0]
        return f"{url}?fl.root={self.root}&fl.node_layout={layout}"


@dataclass
class OtherLibrary:
    """Instances of another lock, and the layout with which fencelock's locks exclude them."""

    layout: str
    command: list[str]
    arguments: list[str]

    def peer(self, lock_path: LockPath) -> Program:
        """Starts one instance and waits until it is ready."""
        peer = Program.of(*self.command, lock_path.hosts, lock_path.path, *self.arguments)
        assert peer.line() == "ready"
        return peer


@pytest.fixture(
    params=[
        *("curator", "curator-with-plain", "kazoo", "kazoo-with-pattern"),
        *("curator-writer", "kazoo-writer"),
        *("hand-written", "hand-written-zkclient"),
    ]
)
def library(request: pytest.FixtureRequest) -> OtherLibrary:
    match request.param:
        case "curator":
            return OtherLibrary("curator", java("CuratorPeer"), [])
        case "curator-with-plain":
            return OtherLibrary("plain", java("CuratorPeer"), [])
        case "kazoo":
            return OtherLibrary("kazoo", python("kazoo_peer.py"), ["Lock"])
        case "kazoo-with-pattern":
            return OtherLibrary("curator", python("kazoo_peer.py"), ["Lock", "-lock-"])
        case "curator-writer":
            return OtherLibrary("curator-rw", java("CuratorPeer"), ["write"])
        case "kazoo-writer":
            return OtherLibrary("kazoo-rw", python("kazoo_peer.py"), ["WriteLock"])
        case "hand-written":
            return OtherLibrary("plain", python("hand_written_peer.py"), [])
        case _:
            return OtherLibrary("plain", java("ZkClientPeer"), [])


@pytest.fixture
def lock_path() -> Iterator[LockPath]:
    """A path that exists before fencelock uses it, as if older services had created it."""
    lock_path = LockPath(f"/interop-{uuid.uuid4()}", "product-123")
    old = KazooClient(lock_path.hosts)
    old.start()
    old.ensure_path(lock_path.path)
    yield lock_path
    old.delete(lock_path.root, recursive=True)
    old.stop()
    old.close()


def ask(peer: Program, line: str) -> str:
    peer.say(line)
    return peer.line()


def test_g1_each_excludes_the_other(library: OtherLibrary, lock_path: LockPath) -> None:
    with (
        fencelock.connect(lock_path.url(library.layout)) as client,
        library.peer(lock_path) as peer,
    ):
        lock = client.lock(lock_path.name, ttl=10)

        assert ask(peer, "acquire 0") == "true"
        assert lock.try_acquire() is None
        with pytest.raises(fencelock.LockTimeout):
            lock.acquire(timeout=0.1)
        info = client.inspect(lock_path.name)
        assert (info.state, info.token, info.ttl_left_ms) == ("foreign", None, None)
        assert ask(peer, "release") == "released"

        with lock as lease:
            assert ask(peer, "acquire 0") == "false"
            assert ask(peer, "acquire 100") == "false"
            assert lease.held
        assert ask(peer, "acquire 0") == "true"


def test_g1_each_waits_for_the_other(library: OtherLibrary, lock_path: LockPath) -> None:
    with (
        fencelock.connect(lock_path.url(library.layout)) as client,
        library.peer(lock_path) as peer,
    ):
        lock = client.lock(lock_path.name, ttl=10, timeout=HANG_TIMEOUT)

        def queued() -> int:
            return len(client.inspect(lock_path.name).queue)

        with lock:
            peer.say(f"acquire {HANG_TIMEOUT * 1000:.0f}")
            wait_until(lambda: queued() == 1)
        assert peer.line() == "true"

        taken: list[fencelock.Lease] = []
        ours = threading.Thread(target=lambda: taken.append(lock.acquire()))
        ours.start()
        wait_until(lambda: queued() == 1)
        assert not taken
        assert ask(peer, "release") == "released"
        ours.join()
        assert taken[0].held
        taken[0].release()


def test_g1_both_libraries_together_lose_no_increment(
    library: OtherLibrary, lock_path: LockPath, tmp_path: Path
) -> None:
    file, rounds = tmp_path / "counter", 30
    file.write_text("0")
    with ExitStack() as stack:
        peers = [stack.enter_context(library.peer(lock_path)) for _ in range(2)]
        url = lock_path.url(library.layout)
        ours = [
            stack.enter_context(
                Program(FENCELOCK_PROGRAM, url, lock_path.name, str(rounds), str(file))
            )
            for _ in range(2)
        ]
        for peer in peers:
            peer.say(f"count {rounds} {file}")
        for peer in peers:
            assert peer.line() == "counted"
        for program in ours:
            assert program.end() == ""
    assert int(file.read_text()) == 4 * rounds


@pytest.mark.parametrize("library_name", ["curator", "kazoo"])
def test_g1_readers_of_both_share_and_writers_of_both_exclude(
    library_name: str, lock_path: LockPath
) -> None:
    if library_name == "curator":
        kinds = [
            OtherLibrary("curator-rw", java("CuratorPeer"), [kind]) for kind in ("read", "write")
        ]
    else:
        kinds = [
            OtherLibrary("kazoo-rw", python("kazoo_peer.py"), [kind])
            for kind in ("ReadLock", "WriteLock")
        ]
    with (
        fencelock.connect(lock_path.url(kinds[0].layout)) as client,
        kinds[0].peer(lock_path) as reader,
        kinds[1].peer(lock_path) as writer,
    ):
        ours = client.lock(lock_path.name, shared=True, timeout=HANG_TIMEOUT)
        assert ask(reader, "acquire 0") == "true"
        with ours as lease:
            assert client.lock(lock_path.name).try_acquire() is None
            assert ask(reader, "release") == "released"
            assert ask(writer, "acquire 100") == "false"
            assert ask(reader, "acquire 0") == "true"
            assert lease.held
        assert ask(reader, "release") == "released"
        assert ask(writer, "acquire 0") == "true"
        assert ours.try_acquire() is None
        assert ask(writer, "release") == "released"


@pytest.mark.parametrize("layout", ["curator", "plain"])
def test_kazoo_by_itself_ignores_other_layouts(lock_path: LockPath, layout: str) -> None:
    """The README warns of this. The test fails once the warning is out of date."""
    kazoo = OtherLibrary(layout, python("kazoo_peer.py"), ["Lock"])
    with fencelock.connect(lock_path.url(layout)) as client, kazoo.peer(lock_path) as peer:
        lock = client.lock(lock_path.name, ttl=10)
        with lock:
            assert ask(peer, "acquire 0") == "true"
        assert lock.try_acquire() is None


def test_curator_and_layout_kazoo_do_not_exclude_each_other(lock_path: LockPath) -> None:
    """Curator and kazoo don't exclude each other either. The README warns of both."""
    library = OtherLibrary("kazoo", java("CuratorPeer"), [])
    with (
        fencelock.connect(lock_path.url("kazoo")) as client,
        library.peer(lock_path) as peer,
        client.lock(lock_path.name, ttl=10),
    ):
        assert ask(peer, "acquire 0") == "true"
