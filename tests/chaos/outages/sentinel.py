"""A primary, two replicas and three sentinels, whose processes a row can stop and start singly."""

from contextlib import ExitStack, closing, suppress
from typing import Any

import redis
from processes import Servers, wait_until

SERVICE = "orders"
REPLICAS = 2
SENTINELS = 3
# The manual recommends the first time. With the default for the second, the sentinels would wait
# for six minutes after a split vote.
TIMES = {"down-after-milliseconds": 5000, "failover-timeout": 10_000}


class Server:
    """A Redis server or a sentinel."""

    def __init__(self, stack: ExitStack, kit: Servers, port: int) -> None:
        self.kit, self.port = kit, port
        client = redis.Redis.from_url(f"redis://127.0.0.1:{port}", protocol=2)
        self.client: Any = stack.enter_context(closing(client))

    def terminate(self) -> None:
        """Sends SIGTERM, after which a server saves its data and exits."""
        self.kit.request(f"stop {self.port}")

    def start_again(self) -> None:
        """Waits for the server's exit, and starts it on the same port."""
        self.kit.request(f"start {self.port}")

    def kill(self) -> None:
        self.kit.request(f"kill {self.port}")

    def follows(self, primary: Server) -> bool:
        info = self.client.info("replication")
        return (info.get("master_port"), info.get("master_link_status")) == (primary.port, "up")


class Deployment:
    """The servers of one row. They only save their data when they exit normally."""

    def __init__(self, stack: ExitStack) -> None:
        config = 'save ""\nshutdown-on-sigterm save\nrepl-diskless-sync-delay 0'
        times = "\n".join(f"sentinel {option} {SERVICE} {value}" for option, value in TIMES.items())
        kit = stack.enter_context(closing(Servers("sentinel", SERVICE, config, times)))
        self.url, *ports = kit.url.split()
        members = [Server(stack, kit, int(port)) for port in ports]
        self.servers, self.sentinels = members[:-SENTINELS], members[-SENTINELS:]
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
            # A server may still be down or loading.
            with suppress(redis.ConnectionError, redis.ResponseError):
                primary = self.primary()
                views = [sentinel.client.sentinel_master(SERVICE) for sentinel in self.sentinels]
                known = {(it["port"], it["num-slaves"], it["num-other-sentinels"]) for it in views}
                is_known = known == {(primary.port, REPLICAS, SENTINELS - 1)}
                return is_known and all(replica.follows(primary) for replica in self.replicas())
            return False

        wait_until("a complete deployment", is_settled)
