"""A primary, two replicas and three sentinels that a test can restart one by one."""

import itertools
import os
import select
import socket
import socketserver
import subprocess
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry
from services import wait_until

NAME = "mymaster"
PASSWORD = "for redis"
SENTINEL_PASSWORD = "for sentinels"


def reserve_port(stack: ExitStack) -> int:
    """Reserves a port as the test kit does, so that it stays free while its server is down."""
    for port in range(12_000 + os.getpid() % 9_000, 22_000):
        with suppress(OSError), ExitStack() as attempt:
            attempt.enter_context(socket.socket(type=socket.SOCK_DGRAM)).bind(("127.0.0.1", port))
            socket.create_server(("127.0.0.1", port)).close()
            stack.push(attempt.pop_all())
            return port
    raise AssertionError("no port is free")


class Server:
    """Redis without persistence, or a sentinel."""

    def __init__(self, stack: ExitStack, folder: Path, password: str, *lines: str) -> None:
        self.port = reserve_port(stack)
        self.address = f"127.0.0.1:{self.port}"
        self.config = folder / str(self.port) / "redis.conf"
        self.config.parent.mkdir()
        own = [f"port {self.port}", "bind 127.0.0.1", "logfile log", f'requirepass "{password}"']
        self.config.write_text("\n".join([*own, *lines, ""]))
        self.flags = ["--sentinel"] if lines[0].startswith("sentinel") else []
        once = Retry(NoBackoff(), 0)
        self.admin: Any = redis.Redis("127.0.0.1", self.port, password=password, retry=once)
        stack.callback(self.admin.close)
        stack.callback(self.kill)
        self.start()

    def start(self) -> None:
        # setpriv ends the server if the test is killed.
        command = ["setpriv", "--pdeathsig", "KILL", os.environ["FENCELOCK_TEST_REDIS_SERVER"]]
        self.process = subprocess.Popen(
            [*command, self.config, *self.flags], cwd=self.config.parent
        )
        wait_until(self.run)

    def run(self) -> str | None:
        with suppress(redis.ConnectionError):
            return str(self.admin.info("server")["run_id"])
        return None

    def restart(self) -> None:
        self.process.terminate()
        self.process.wait()
        self.start()

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def is_primary(self) -> bool:
        return bool(self.admin.info("replication")["role"] == "master")


@contextmanager
def load_balancer(ports: list[int]) -> Iterator[str]:
    """Yields one address that leads each connection to the next port, as a Service does."""
    turns = itertools.cycle(ports)

    class Forwarder(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with suppress(OSError), socket.create_connection(("127.0.0.1", next(turns))) as server:
                peers = {server: self.request, self.request: server}
                while data := (ready := select.select(list(peers), [], [])[0][0]).recv(65536):
                    peers[ready].sendall(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Forwarder) as balancer:
        balancer.daemon_threads = True
        threading.Thread(target=balancer.serve_forever).start()
        try:
            yield f"127.0.0.1:{balancer.server_address[1]}"
        finally:
            balancer.shutdown()


@dataclass(frozen=True)
class Deployment:
    # The first server begins as the primary.
    servers: list[Server]
    sentinels: list[Server]
    # The one address of all sentinels.
    address: str


@contextmanager
def deployment(folder: Path) -> Iterator[Deployment]:
    with ExitStack() as stack:
        lines = ['save ""', "repl-diskless-sync-delay 0", f'masterauth "{PASSWORD}"']
        primary = Server(stack, folder, PASSWORD, *lines)
        lines.append(f"replicaof 127.0.0.1 {primary.port}")
        replicas = [Server(stack, folder, PASSWORD, *lines) for _ in range(2)]
        wait_until(lambda: primary.admin.set("ready", 1) and primary.admin.wait(2, 100) == 2)
        lines = [
            f"sentinel monitor {NAME} 127.0.0.1 {primary.port} 2",
            f'sentinel auth-pass {NAME} "{PASSWORD}"',
            f"sentinel down-after-milliseconds {NAME} 5000",
        ]
        sentinels = [Server(stack, folder, SENTINEL_PASSWORD, *lines) for _ in range(3)]

        def knows_all(sentinel: Server) -> bool:
            known = sentinel.admin.sentinel_master(NAME)
            return bool(known["num-other-sentinels"] == known["num-slaves"] == 2)

        wait_until(lambda: all(map(knows_all, sentinels)))
        address = stack.enter_context(load_balancer([each.port for each in sentinels]))
        yield Deployment([primary, *replicas], sentinels, address)
