"""A primary, two replicas and three sentinels, whose processes a row can stop and start singly."""

import os
import signal
import socket
import subprocess
import tempfile
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from random import randrange
from typing import Any

import redis
from processes import wait_until

SERVICE = "orders"
REPLICAS = 2
SENTINELS = 3
# The manual recommends the first time. With the default for the second, the sentinels would wait
# for six minutes after a split vote.
TIMES = {"down-after-milliseconds": 5000, "failover-timeout": 10_000}


def reserve_port(stack: ExitStack) -> int:
    """Returns a port that stays free while its server is down, as the test kit's `Port` does."""
    reservation = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
    while True:
        address = "127.0.0.1", randrange(12_000, 22_000)
        with suppress(OSError), socket.create_server(address):
            reservation.bind(address)
            return address[1]


def wait_for_servers(what: str, condition: Callable[[], bool]) -> None:
    """Waits for a condition whose servers may still be down or loading."""

    def holds() -> bool:
        with suppress(redis.ConnectionError, redis.ResponseError):
            return condition()
        return False

    wait_until(what, holds)


class Server:
    """A Redis server or a sentinel."""

    def __init__(self, stack: ExitStack, lines: list[str], *arguments: str) -> None:
        self.port, self.arguments = reserve_port(stack), arguments
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        lines = [f"port {self.port}", "bind 127.0.0.1", "logfile log", *lines]
        (self.folder / "redis.conf").write_text("\n".join(lines))
        client = redis.Redis.from_url(f"redis://127.0.0.1:{self.port}", protocol=2)
        self.client: Any = stack.enter_context(closing(client))
        stack.callback(self.kill)
        self.start()

    def start(self) -> None:
        program = os.environ.get("FENCELOCK_TEST_REDIS_SERVER") or "redis-server"
        # The server dies with this thread, even if the test is killed.
        command = ["setpriv", "--pdeathsig", "KILL", program, "redis.conf", *self.arguments]
        self.process = subprocess.Popen(command, cwd=self.folder)
        wait_for_servers("a server's start", self.client.ping)

    def terminate(self) -> None:
        """Sends SIGTERM, after which a server saves its data and exits."""
        self.process.send_signal(signal.SIGTERM)

    def start_again(self) -> None:
        """Waits for the server's exit, and starts it on the same port."""
        wait_until("a server's exit", lambda: self.process.poll() is not None)
        self.start()

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def follows(self, primary: Server) -> bool:
        info = self.client.info("replication")
        return (info.get("master_port"), info.get("master_link_status")) == (primary.port, "up")


class Deployment:
    """The servers of one row. They only save their data when they exit normally."""

    def __init__(self, stack: ExitStack) -> None:
        config = ['save ""', "shutdown-on-sigterm save", "repl-diskless-sync-delay 0"]
        first = Server(stack, config)
        config.append(f"replicaof 127.0.0.1 {first.port}")
        self.servers = [first, *(Server(stack, config) for _ in range(REPLICAS))]
        # A sentinel that starts earlier only finds the replicas after 10 s.
        wait_for_servers("the replicas", lambda: all(s.follows(first) for s in self.servers[1:]))
        config = [f"sentinel monitor {SERVICE} 127.0.0.1 {first.port} {SENTINELS // 2 + 1}"]
        config += [f"sentinel {option} {SERVICE} {value}" for option, value in TIMES.items()]
        self.sentinels = [Server(stack, config, "--sentinel") for _ in range(SENTINELS)]
        hosts = ",".join(f"127.0.0.1:{sentinel.port}" for sentinel in self.sentinels)
        self.url = f"redis-sentinel://{hosts}/{SERVICE}"
        self.settle()

    def primary(self) -> Server:
        """Returns the primary according to the last sentinel, which no row stops."""
        _, port = self.sentinels[-1].client.sentinel_get_master_addr_by_name(SERVICE)
        return next(server for server in self.servers if server.port == int(port))

    def replicas(self) -> list[Server]:
        primary = self.primary()
        return [server for server in self.servers if server is not primary]

    def wait_for_successor(self, old: Server) -> None:
        wait_until("a new primary", lambda: self.primary() is not old)

    def fail_over(self) -> None:
        old = self.primary()
        self.sentinels[0].client.sentinel_failover(SERVICE)
        self.wait_for_successor(old)

    def settle(self) -> None:
        """Waits until the sentinels know all members, and both replicas follow their primary."""

        def is_settled() -> bool:
            primary = self.primary()
            views = [sentinel.client.sentinel_master(SERVICE) for sentinel in self.sentinels]
            known = {(it["port"], it["num-slaves"], it["num-other-sentinels"]) for it in views}
            is_known = known == {(primary.port, REPLICAS, SENTINELS - 1)}
            return is_known and all(replica.follows(primary) for replica in self.replicas())

        wait_for_servers("a complete deployment", is_settled)
