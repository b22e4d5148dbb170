"""Tests of the pages on replacing an old lock. Their code runs next to that lock.

Each release defines ``product_locked``. Under this lock, the tests increment a number that has no
other protection. Two holders at once would lose an increment.
"""

import re
import signal
import sys
import uuid
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from kazoo.client import KazooClient
from pymongo import MongoClient
from redis import Redis

import fencelock
from conftest import server_url
from support import Program, wait_until

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[3]
MONGODB = "A MongoDB counter"
ZOOKEEPER = "Curator and kazoo"
ROUNDS = 12

COUNT = """
import pathlib, sys, time
file, rounds = pathlib.Path(sys.argv[1]), int(sys.argv[2])
print("ready", flush=True)
sys.stdin.readline()
for _ in range(rounds):
    with product_locked():
        value = int(file.read_text())
        time.sleep(0.002)
        file.write_text(str(value + 1))
"""
# The code of the pages ends with a variable `lock`.
NEW = """
def product_locked():
    return lock
"""
# Old locks without a block of their own are a class `Old`.
OLD = """
old = Old()
@contextlib.contextmanager
def product_locked():
    old.acquire()
    try:
        yield
    finally:
        old.release()
"""


def code(heading: str, page: str = "libraries.md") -> str:
    """Returns the Python block below a heading."""
    text = (ROOT / "core/docs/migrate" / page).read_text(encoding="utf-8")
    section = text.split(f"\n## {heading}\n")[1].split("\n##")[0]
    (block,) = re.findall(r"(?ms)^```python\n(.*?)^```$", section)
    return str(block)


def redis_lock() -> str:
    """Returns the client and the lock that replace SET NX, for product 123 and without a timeout.

    tests/e2e/docs/test_sales.py calls the whole example.
    """
    client, function = code("From `SET NX`", "README.md").split("def buy")
    (lock,) = re.findall(r"(?s)lock = client\.lock\(.*?\n    \)\n", function)
    return client + re.sub(r" timeout=\d+,", "", lock.replace("{product_id}", "123"))


def both_locks() -> str:
    example = (ROOT / "examples/python/migrate/both_locks.py").read_text(encoding="utf-8")
    return example.replace("from yours import lock, old\n", "")


def replaced(code: str, values: dict[str, str]) -> str:
    """Returns the code with the servers and names of this test."""
    for old, new in values.items():
        code = code.replace(old, new)
    return code


def assert_none_is_lost(releases: list[str], folder: Path) -> None:
    """Runs two instances of each release, and checks that no increment is lost."""
    file = folder / "counter"
    file.write_text("0")
    with ExitStack() as stack:
        programs = [
            stack.enter_context(
                Program.of(sys.executable, "-c", code + COUNT, str(file), str(ROUNDS))
            )
            for code in releases * 2
        ]
        # All programs start together, so that none finishes before the last one begins.
        for program in programs:
            assert program.line() == "ready"
        for program in programs:
            program.say("go")
        for program in programs:
            assert program.end() == ""
    assert int(file.read_text()) == ROUNDS * len(programs)


REDIS_PY = """
import redis
server = redis.Redis.from_url("redis://127.0.0.1/0")
def product_locked():
    return server.lock("lock:product/123", timeout=10.0)
"""
SET_NX = """
import contextlib, redis, time, uuid
server = redis.Redis.from_url("redis://127.0.0.1/0")
drop = server.register_script(
    "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0"
)
@contextlib.contextmanager
def product_locked():
    value = str(uuid.uuid4())
    while not server.set("lock:product/123", value, nx=True, px=10_000):
        time.sleep(0.01)
    try:
        yield
    finally:
        drop(keys=["lock:product/123"], args=[value])
"""


@pytest.mark.parametrize("old", [REDIS_PY, SET_NX])
def test_g1_old_and_new_share_a_redis_key(tmp_path: Path, old: str) -> None:
    own = {
        "redis://127.0.0.1/0": server_url("redis").rstrip("/") + "/0",
        "product/123": f"product/{uuid.uuid4()}",
    }
    new = redis_lock() + NEW
    assert_none_is_lost([replaced(old, own), replaced(new, own)], tmp_path)


def test_g1_inspect_shows_the_old_holder_as_foreign(name: str) -> None:
    """The page recommends this check for the first instance."""
    url = server_url("redis")
    old = Redis.from_url(url).lock(f"lock:{name}", timeout=10.0)
    with fencelock.connect(url, prefix="lock:") as client:
        new = client.lock(name, ttl=10.0)
        with old:
            assert client.inspect(name).state == "foreign"
            assert new.try_acquire() is None
        with new:
            assert not old.acquire(blocking=False)


@pytest.mark.parametrize("backend", ["redis", "mongodb"])
def test_a_missed_release_ends_as_with_the_old_expiry(name: str, backend: str) -> None:
    own = {
        "redis://127.0.0.1/0": server_url("redis").rstrip("/") + "/0",
        "mongodb://127.0.0.1/?replicaSet=rs0": server_url("mongodb"),
        "product/123": name,
    }
    example = code(MONGODB) if backend == "mongodb" else redis_lock()
    example = re.sub(r"max_hold=[\d.]+", "max_hold=1.0", example)
    missed = "lock.acquire()\nprint(lock.acquire(timeout=30).name, flush=True)"
    with Program(replaced(example, own) + missed) as program:
        assert program.line().endswith(name)


UNTIL_TERM = """
import signal, sys, time
signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
with product_locked():
    print("working", flush=True)
    while True:  # a signal just before a sleep is only handled after it
        time.sleep(0.05)
"""
RELEASE_1 = """
import redis
old = redis.Redis.from_url("redis://127.0.0.1/0").lock("lock:product/123/old", timeout=300)
"""


@pytest.mark.parametrize("is_waiting", [False, True], ids=["working", "waiting"])
@pytest.mark.parametrize("takes_both", [False, True], ids=["one", "both"])
def test_g7_an_exit_at_term_leaves_no_lock(name: str, takes_both: bool, is_waiting: bool) -> None:
    url = server_url("redis")
    both = RELEASE_1 + redis_lock() + both_locks()
    own = {"redis://127.0.0.1/0": url.rstrip("/") + "/0", "product/123": name}
    source = replaced(both if takes_both else redis_lock() + NEW, own) + UNTIL_TERM
    name = f"lock:{name}"
    with fencelock.connect(url, prefix="") as client, ExitStack() as rival:
        client.lock(name).acquire().release()  # outlasts the grace period of a new server
        if is_waiting:
            rival.enter_context(client.lock(name))
        with Program(source) as program:
            if is_waiting:
                wait_until(lambda: client.inspect(name).queue)
            else:
                assert program.line() == "working"
            program.send(signal.SIGTERM)
            program.end(143)
        assert not client.inspect(name).queue
        rival.close()
        assert {client.inspect(each).state for each in (name, f"{name}/old")} == {"free"}


KAZOO = """
from kazoo.client import KazooClient
client = KazooClient("127.0.0.1:2181")
client.start()
def product_locked():
    return client.Lock("/locks/product-123", "this-instance")
"""
# A lock that many services have written themselves. Its nodes have bare sequence numbers or a
# prefix.
BY_HAND = """
import contextlib, threading
from kazoo.client import KazooClient
kazoo = KazooClient("127.0.0.1:2181")
kazoo.start()
class Old:
    path = "/locks/product-123"
    def __init__(self):
        kazoo.ensure_path(self.path)
    def acquire(self):
        node = kazoo.create(f"{self.path}/PREFIX", ephemeral=True, sequence=True)
        name = node.rpartition("/")[2]
        while (names := sorted(kazoo.get_children(self.path)))[0] != name:
            gone = threading.Event()
            before = f"{self.path}/{names[names.index(name) - 1]}"
            if kazoo.exists(before, watch=lambda event, gone=gone: gone.set()):
                gone.wait()
        self.node = node
    def release(self):
        kazoo.delete(self.node)
"""


@pytest.fixture
def zookeeper() -> Iterator[dict[str, str]]:
    """The address of the server, and a root that already exists."""
    root = f"/migrate-{uuid.uuid4()}"
    hosts = server_url("zookeeper").removeprefix("zookeeper://").split("/")[0]
    client = KazooClient(hosts)
    client.start()
    client.ensure_path(f"{root}/product-123")
    yield {"127.0.0.1:2181": hosts, "/locks": root}
    client.delete(root, recursive=True)
    client.stop()
    client.close()


@pytest.mark.parametrize(("old", "layout"), [(KAZOO, "kazoo"), (BY_HAND + OLD, "plain")])
def test_g1_old_and_new_share_a_zookeeper_path(
    zookeeper: dict[str, str], tmp_path: Path, old: str, layout: str
) -> None:
    new = code(ZOOKEEPER).replace("node_layout=kazoo", f"node_layout={layout}") + NEW
    old = old.replace("PREFIX", "")
    assert_none_is_lost([replaced(old, zookeeper), replaced(new, zookeeper)], tmp_path)


COUNTER = """
import contextlib, time
from pymongo import MongoClient, ReturnDocument
from pymongo.errors import DuplicateKeyError
locks = MongoClient("mongodb://127.0.0.1/?replicaSet=rs0")["shop"]["locks"]
class Old:
    def acquire(self):
        while not self.try_acquire():
            time.sleep(0.01)
    def try_acquire(self):
        locks.delete_one({"key": "product/123", "expire": {"$lt": time.time()}})
        if locks.find_one({"key": "product/123"}):
            return False
        try:
            counted = locks.find_one_and_update(
                {"key": "product/123"},
                {"$inc": {"value": 1}, "$set": {"expire": time.time() + 10}},
                upsert=True,
                return_document=ReturnDocument.AFTER,
            )
        except DuplicateKeyError:
            return False
        return counted["value"] == 1
    def release(self):
        locks.delete_one({"key": "product/123"})
"""


@pytest.fixture
def mongodb() -> Iterator[dict[str, str]]:
    """A collection with the index that the page asks for."""
    url = server_url("mongodb").partition("&fl.")[0]  # PyMongo doesn't know fencelock's options
    database = f"migrate-{uuid.uuid4()}"
    with MongoClient[dict[str, object]](url) as server:
        server[database]["locks"].create_index("key", unique=True, sparse=True)
        yield {
            "mongodb://127.0.0.1/?replicaSet=rs0": url,
            '"shop"': repr(database),
            "prod.fencelock": f"{database}.fencelock",
            "product/123": f"product/{database}",
        }
        server.drop_database(database)


def two_releases(old: str, heading: str, own: dict[str, str]) -> list[str]:
    """Returns the three releases of the method."""
    new, both = code(heading), both_locks()
    return [replaced(release, own) for release in (old, old + new + both, new + NEW)]


def test_g1_two_releases_replace_a_counter_in_mongodb(
    mongodb: dict[str, str], tmp_path: Path
) -> None:
    release0, release1, release2 = two_releases(COUNTER + OLD, MONGODB, mongodb)
    assert_none_is_lost([release0, release1], tmp_path)
    assert_none_is_lost([release1, release2], tmp_path)


def test_g1_two_releases_replace_nodes_with_a_prefix(
    zookeeper: dict[str, str], tmp_path: Path
) -> None:
    # fencelock's lock has its own root.
    own = zookeeper | {"fl.root=/locks": f"fl.root={zookeeper['/locks']}/new"}
    old = (BY_HAND + OLD).replace("PREFIX", "lock_")
    own = dict(sorted(own.items(), key=lambda pair: -len(pair[0])))
    release0, release1, release2 = two_releases(old, ZOOKEEPER, own)
    assert_none_is_lost([release0, release1], tmp_path)
    assert_none_is_lost([release1, release2], tmp_path)


@pytest.mark.parametrize(
    ("path", "root", "name"),
    [
        ("/locks/product-123", "/locks", "product-123"),
        ("/locks/stock/123", "/locks/stock", "123"),
        ("/product-lock", "/", "product-lock"),
    ],
)
def test_the_path_of_the_old_code_is_root_and_name(
    zookeeper: dict[str, str], path: str, root: str, name: str
) -> None:
    own = zookeeper["/locks"]
    if root == "/":
        path, name = f"{own}-lock", f"{own[1:]}-lock"
    else:
        path, root = path.replace("/locks", own), root.replace("/locks", own)
    url = server_url("zookeeper")
    client = KazooClient(url.removeprefix("zookeeper://").split("/")[0])
    client.start()
    with (
        fencelock.connect(f"{url}?fl.root={root}&fl.node_layout=plain") as ours,
        ours.lock(name, ttl=10),
    ):
        client.sync("/")  # this server may lag behind the one that created the node
        (node,) = client.get_children(path)
        assert re.fullmatch(r"\d{10}", node)
    client.stop()
    client.close()
