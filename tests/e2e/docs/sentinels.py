"""A primary, two replicas and three sentinels that a test can restart one by one."""

import itertools
import select
import socket
import socketserver
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from typing import Any

import redis
from migration import own_server
from redis.backoff import NoBackoff
from redis.retry import Retry
from services import wait_until

NAME = "mymaster"
PASSWORD = "for redis"
SENTINEL_PASSWORD = "for sentinels"
SERVER_CONFIG = f"""
requirepass "{PASSWORD}"
masterauth "{PASSWORD}"
save ""
repl-diskless-sync-delay 0
"""
SENTINEL_CONFIG = f"""
requirepass "{SENTINEL_PASSWORD}"
sentinel auth-pass {NAME} "{PASSWORD}"
sentinel down-after-milliseconds {NAME} 5000
"""


class Server:
    """Redis without persistence, or a sentinel. `request` sends a line to the test kit."""

    def __init__(
        self, stack: ExitStack, request: Callable[[str], None], port: int, password: str
    ) -> None:
        self.request, self.port, self.address = request, port, f"127.0.0.1:{port}"
        once = Retry(NoBackoff(), 0)
        self.admin: Any = redis.Redis("127.0.0.1", port, password=password, retry=once)
        stack.callback(self.admin.close)

    def restart(self) -> None:
        self.request(f"stop {self.port}")
        self.request(f"start {self.port}")

    def kill(self) -> None:
        self.request(f"kill {self.port}")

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
def deployment() -> Iterator[Deployment]:
    arguments = "sentinel", NAME, SERVER_CONFIG, SENTINEL_CONFIG
    with own_server(*arguments) as (url_and_ports, request), ExitStack() as stack:
        ports = [int(port) for port in url_and_ports.split()[1:]]
        servers = [Server(stack, request, port, PASSWORD) for port in ports[:3]]
        sentinels = [Server(stack, request, port, SENTINEL_PASSWORD) for port in ports[3:]]
        primary = servers[0].admin
        wait_until(lambda: primary.set("ready", 1) and primary.wait(2, 100) == 2)
        yield Deployment(servers, sentinels, stack.enter_context(load_balancer(ports[3:])))
