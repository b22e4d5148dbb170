"""Starts a server for `holding.py`, and counts what its clients cost that server."""

import socket
import threading
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NamedTuple
from urllib.parse import urlsplit

import pymongo
import redis
from rig import TARGET, Rig

# The driver's monitor and the counting itself send other commands.
MONGODB_COMMANDS = "aggregate delete find findAndModify getMore insert killCursors update"
ZOOKEEPER_EVENTS = "created deleted changed children"


class Counts(NamedTuple):
    """The totals of commands and pushed messages, and what the server keeps at this moment."""

    commands: int
    messages: int
    cursors: int = 0
    nodes: int = 0
    watches: int = 0


class Server(NamedTuple):
    url: str
    counts: Callable[[], Counts]


class Tap:
    """A proxy that counts byte strings in the replies of a server that counts no messages."""

    def __init__(self, rig: Rig, url: str, *patterns: bytes) -> None:
        parts = urlsplit(url)
        listener = rig.enter_context(socket.create_server(("127.0.0.1", 0)))
        self.url = parts._replace(netloc=f"127.0.0.1:{listener.getsockname()[1]}").geturl()
        self.patterns = patterns
        self.found = Counter[bytes]()
        self.mutex = threading.Lock()
        threading.Thread(target=self.accept, args=(listener, parts.port), daemon=True).start()

    def counts(self) -> list[int]:
        with self.mutex:
            return [self.found[pattern] for pattern in self.patterns]

    def accept(self, listener: socket.socket, port: int) -> None:
        with suppress(OSError):
            while True:
                client, server = listener.accept()[0], socket.create_connection(("127.0.0.1", port))
                for way in (client, server, ()), (server, client, self.patterns):
                    threading.Thread(target=self.forward, args=way, daemon=True).start()

    def forward(self, source: socket.socket, sink: socket.socket, patterns: list[bytes]) -> None:
        tail = b""
        with suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(65536):
                # A pattern can begin in the previous data.
                text = tail + data
                with self.mutex:
                    self.found.update({it: text.count(it) - tail.count(it) for it in patterns})
                tail = text[-max(map(len, patterns), default=1) :]
                sink.sendall(data)
        with suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)


def serve(rig: Rig, *words: str) -> str:
    """Returns the URL of a new server."""
    kit = rig.start(TARGET / "debug/testkit", "serve", *words)
    assert kit.stdout
    return kit.stdout.readline().decode().strip()


def start_redis(rig: Rig) -> Server:
    url = serve(rig, "redis")
    admin: Any = rig.enter_context(redis.Redis.from_url(url, socket_timeout=None))
    tap = Tap(rig, url, b"$10\r\ninvalidate\r\n", b"$7\r\nmessage\r\n")
    own_commands = 0

    def count() -> Counts:
        nonlocal own_commands
        info = admin.info("all")
        own_commands += 1
        calls = sum(it["calls"] for name, it in info.items() if name.startswith("cmdstat_"))
        return Counts(calls - own_commands, sum(tap.counts()), watches=info["tracking_total_keys"])

    return Server(tap.url, count)


def start_mongodb(rig: Rig) -> Server:
    url = serve(rig, "single", "mongodb")
    admin = rig.enter_context(pymongo.MongoClient[Any](url)).admin

    def count() -> Counts:
        metrics = admin.command("serverStatus")["metrics"]
        calls = sum(metrics["commands"][name]["total"] for name in MONGODB_COMMANDS.split())
        return Counts(calls, 0, cursors=metrics["cursor"]["open"]["total"])

    return Server(url, count)


def start_zookeeper(rig: Rig) -> Server:
    url = serve(rig, "single", "zookeeper")
    own_commands = 0

    def monitor() -> dict[str, int]:
        nonlocal own_commands
        own_commands += 1
        with socket.create_connection(("127.0.0.1", urlsplit(url).port or 0)) as wire:
            wire.sendall(b"mntr")
            lines = [line.split("\t") for line in wire.makefile().read().splitlines()]
        return {name: int(value) for name, value in lines if value.isdigit()}

    own_nodes = monitor()["zk_znode_count"]

    def count() -> Counts:
        values = monitor()
        return Counts(
            values["zk_packets_received"] - own_commands,
            sum(values[f"zk_sum_node_{event}_watch_count"] for event in ZOOKEEPER_EVENTS.split()),
            nodes=values["zk_znode_count"] - own_nodes,
            watches=values["zk_watch_count"],
        )

    return Server(url, count)


BACKENDS = {"redis": start_redis, "mongodb": start_mongodb, "zookeeper": start_zookeeper}
