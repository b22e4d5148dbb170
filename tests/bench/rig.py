"""The processes and the links of `tables.py` and `features.py`."""

import json
import os
import select
import socket
import subprocess
import sys
import tempfile
import time
import timeit
from contextlib import ExitStack, suppress
from pathlib import Path
from statistics import median
from typing import Any
from urllib.parse import urlsplit

import pymongo
import redis

HERE = Path(__file__).resolve().parent
TARGET = HERE.parents[1] / "target"
HANG = 120
# The packages and drivers of `build.sh`.
BUILT = TARGET / "bench" / os.environ.get("PROFILE", "release")


class Process(subprocess.Popen[bytes]):
    """A child that replies to each line of JSON with another one."""

    reply_timeout = HANG

    def send(self, *request: object) -> None:
        assert self.stdin
        os.write(self.stdin.fileno(), f"{json.dumps(request)}\n".encode())

    def receive(self) -> Any:
        assert self.stdout
        assert select.select([self.stdout], [], [], self.reply_timeout)[0], f"{self} hangs"
        line = self.stdout.readline()
        assert line, f"{self} has failed"
        return json.loads(line)

    def ask(self, *request: object) -> Any:
        self.send(*request)
        return self.receive()


class Rig(ExitStack):
    """Starts processes, and kills them at the end of its block."""

    def start(self, *command: object, **variables: str) -> Process:
        pipe, environment = subprocess.PIPE, os.environ | variables
        process = Process(list(map(str, command)), stdin=pipe, stdout=pipe, env=environment)
        self.callback(self.enter_context(process).kill)
        return process

    def workers(self, count: int, file: str, *urls: str, **variables: str) -> list[Process]:
        """Starts workers, and waits until they are ready. `callers.py` describes them."""
        command = [sys.executable, HERE / file]
        if file.endswith(".java"):
            libraries = (TARGET / "interop/classpath").read_text()
            # The second compiler would still take most of a small machine during the measurement.
            command = ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{TARGET}/bench:{libraries}"]
            command.append(Path(file).stem)
        workers = [self.start(*command, *urls, **variables) for _ in range(count)]
        for worker in workers:
            worker.receive()
        return workers

    def driver(
        self,
        language: str,
        url: str,
        library: str,
        database: str = "",
        jvm: str = "",
        **variables: str,
    ) -> Process:
        """Starts a driver, which operates one library. `driver.py` describes its requests."""
        classes = f"{BUILT}/java/classes:{BUILT}/java/dependency/*"
        java = ["java", "--enable-native-access=ALL-UNNAMED", *jvm.split()]
        commands: dict[str, list[object]] = {
            "Python": [sys.executable, HERE / "driver.py"],
            "Node": ["node", HERE / "driver.mjs"],
            "Java": [*java, "-cp", classes, "Driver"],
            "Rust": [BUILT / "rust-driver"],
            "C": [BUILT / "c-driver"],
        }
        packages = {
            "PYTHONPATH": str(BUILT / "python"),
            "FENCELOCK_BENCH_NODE": (BUILT / "node/index.mjs").as_uri(),
            "FENCELOCK_BENCH_CLI": str(BUILT / "bin/fencelock"),
        }
        return self.start(*commands[language], url, library, database, **packages | variables)

    def counting_link(self, server: str) -> tuple[str, Process]:
        """Returns the URL of a server behind a new link, and the link, which counts round trips."""
        url = urlsplit(direct_url(server))
        link = self.start(TARGET / "bench/link", url.port)
        return url._replace(
            netloc=f"{url.netloc.partition(':')[0]}:{link.receive()}"
        ).geturl(), link

    def link(self, server: str) -> str:
        """Returns the URL of a server behind a new link."""
        return self.counting_link(server)[0]

    def add_replica(self) -> None:
        """Gives Redis a replica behind a link of its own, and waits until the replica follows."""
        kit = self.start(TARGET / "debug/testkit", "serve", "redis")
        assert kit.stdout
        replica = self.enter_context(redis.Redis.from_url(kit.stdout.readline().decode().strip()))
        url = self.link("Redis")
        primary = self.enter_context(redis.Redis.from_url(url, socket_timeout=None))
        primary.config_set("repl-diskless-sync-delay", 0)
        replica.replicaof("127.0.0.1", urlsplit(url).port)
        # WAIT can succeed while the replica's offset is still 0, at which `auto` ignores it.
        deadline = time.monotonic() + HANG
        while not any(int(offset) for *_, offset in primary.role()[2]):
            assert time.monotonic() < deadline, "the replica doesn't follow"
            primary.set("in sync", 1)
            primary.wait(1, 100)

    def add_sentinels(self) -> str:
        """Returns the URL of three new sentinels. They and their primary are behind links."""
        primary = urlsplit(self.link("Redis")).port
        sentinels = dict(self.start_sentinel() for _ in range(3))
        for sentinel in sentinels.values():
            sentinel.sentinel_monitor("bench", "127.0.0.1", primary, 2)
        deadline = time.monotonic() + HANG
        for sentinel in sentinels.values():
            while (
                not sentinel.sentinel_slaves("bench")
                or len(sentinel.sentinel_sentinels("bench")) < 2
            ):
                assert time.monotonic() < deadline, "a sentinel doesn't find all members"
                time.sleep(0.1)
        return f"redis-sentinel://{','.join(f'127.0.0.1:{port}' for port in sentinels)}/bench"

    def start_sentinel(self) -> tuple[int, Any]:
        """Starts a sentinel behind a link, and returns the link's port and a direct client."""
        with socket.create_server(("127.0.0.1", 0)) as probe:
            port = probe.getsockname()[1]
        config = Path(self.enter_context(tempfile.TemporaryDirectory()), "sentinel.conf")
        config.write_text(f"port {port}\nbind 127.0.0.1\nlogfile {os.devnull}\n")
        self.start("redis-server", config, "--sentinel")
        link = self.start(TARGET / "bench/link", port).receive()
        sentinel: Any = self.enter_context(redis.Redis("127.0.0.1", port))
        deadline = time.monotonic() + HANG
        while True:
            with suppress(redis.ConnectionError):
                # Clients discover the announced address, which would otherwise bypass the link.
                sentinel.execute_command("SENTINEL", "CONFIG", "SET", "announce-port", link)
                return link, sentinel
            assert time.monotonic() < deadline, "the sentinel doesn't start"
            time.sleep(0.1)

    def describe(self) -> str:
        """Measures the link and the disk."""
        port = urlsplit(self.link("Redis")).port or 0
        wire = self.enter_context(socket.create_connection(("127.0.0.1", port)))
        pings = timeit.repeat(lambda: (wire.send(b"PING\r\n"), wire.recv(64)), number=1, repeat=200)
        with tempfile.NamedTemporaryFile(dir=os.environ["FENCELOCK_TEST_DISK"]) as file:
            fd = os.open(file.name, os.O_WRONLY | os.O_DSYNC)
            self.callback(os.close, fd)
            writes = timeit.repeat(lambda: os.pwrite(fd, bytes(8192), 0), number=1, repeat=200)
        ping, write = median(pings) * 1e3, median(writes) * 1e3
        return f"A `PING` over the link took {ping:.2f} ms, and a durable write {write:.2f} ms."


def family(pid: int) -> list[int]:
    """Returns a process and all its descendants."""
    children = []
    for status in Path("/proc").glob("[0-9]*/status"):
        with suppress(OSError):  # the process has ended
            if f"\nPPid:\t{pid}\n" in status.read_text(errors="replace"):
                children.append(int(status.parent.name))
    return [pid, *(member for child in children for member in family(child))]


def direct_url(server: str) -> str:
    """Returns the URL of one member of a server, without the options of the tests."""
    url = urlsplit(os.environ[f"FENCELOCK_TEST_{server.upper()}_URL"])
    ports = [int(host.rpartition(":")[2]) for host in url.netloc.split(",")]
    # Two of three ZooKeeper clients connect to a follower.
    port = next(filter({"MongoDB": is_primary, "ZooKeeper": is_follower}.get(server), ports))
    query = "directConnection=true" if server == "MongoDB" else ""
    return url._replace(netloc=f"{url.netloc.partition(':')[0]}:{port}", query=query).geturl()


def is_primary(port: int) -> bool:
    with pymongo.MongoClient[Any]("127.0.0.1", port, directConnection=True) as member:
        return member.is_primary


def is_follower(port: int) -> bool:
    with socket.create_connection(("127.0.0.1", port)) as wire:
        wire.sendall(b"srvr")
        return "Mode: follower" in wire.makefile().read()
