"""Measures the costs of the protection from Redis's restarts and evictions, on loopback.

usage: restarts.py ROUNDS
"""

import logging
import sys
import time
import timeit
from statistics import median

import fencelock
import redis
from rig import HANG, TARGET, Rig

MANY = 10_000
WINDOW = 5


class Server:
    """A Redis of its own."""

    def __init__(self, rig: Rig) -> None:
        self.kit = rig.start(TARGET / "debug/testkit", "serve", "redis")
        assert self.kit.stdout
        self.url = self.kit.stdout.readline().decode().strip()
        self.admin = rig.enter_context(redis.Redis.from_url(self.url))

    def restart(self) -> None:
        assert self.kit.stdin and self.kit.stdout
        self.kit.stdin.write(b"restart\n")
        self.kit.stdin.flush()
        self.kit.stdout.readline()

    def calls(self, *commands: str) -> int:
        stats = self.admin.info("commandstats")
        return sum(stats.get(f"cmdstat_{name}", {"calls": 0})["calls"] for name in commands)


def hold(rig: Rig, url: str, count: int) -> list[fencelock.Lease]:
    """Acquires leases whose ttl is so long that no renewal falls into a measurement."""
    client = fencelock.connect(url)
    rig.callback(client.close, force=True)
    leases = [client.lock(f"job/{number}", ttl=3600).acquire() for number in range(count)]
    time.sleep(1)
    return leases


def probes(count: int) -> tuple[float, ...]:
    """Returns the probes and the client's milliseconds of processor time per second."""
    with Rig() as rig:
        server = Server(rig)
        _leases = hold(rig, server.url, count)

        def read() -> tuple[float, ...]:
            return server.calls("ping", "eval", "evalsha"), time.process_time() * 1e3

        before = read()
        time.sleep(WINDOW)
        return tuple((new - old) / WINDOW for old, new in zip(before, read(), strict=True))


def first_lock() -> float:
    with Rig() as rig:
        server = Server(rig)
        server.restart()
        began = time.monotonic()
        with fencelock.connect(server.url) as client, client.lock("first"):
            return time.monotonic() - began


def restore() -> float:
    """Returns the time from the start of a new run until it has all leases."""
    with Rig() as rig:
        server = Server(rig)
        _leases = hold(rig, server.url, MANY)
        server.restart()
        end = time.monotonic() + HANG
        # Each lease has its lock and its token record.
        while server.admin.dbsize() <= 2 * MANY:
            assert time.monotonic() < end, "a lease wasn't restored"
            time.sleep(0.01)
        start = server.admin.get("fencelock:~fl1:r")
        assert start
        return time.time() - int(start.split()[1]) / 1e6


def free_locks() -> list[float]:
    """Returns the microseconds of a free lock, and its ratios for the checks and the deadlines."""
    with Rig() as rig:
        plain, evicting = Server(rig), Server(rig)
        evicting.admin.config_set("maxmemory", "1gb", "maxmemory-policy", "volatile-lru")
        urls = f"{plain.url}?fl.restart_grace_ms=0", plain.url, evicting.url
        locks = [rig.enter_context(fencelock.connect(url)).lock("a") for url in urls]

        def measure(lock: fencelock.Lock) -> float:
            return timeit.timeit(lambda: lock.acquire().release(), number=500) / 500 * 1e6

        # The machine's speed varies, so each ratio stays within one short round.
        rounds = (map(measure, locks) for _ in range(30))
        figures = [(usual, usual / bare, guarded / usual) for bare, usual, guarded in rounds]
        return [median(column) for column in zip(*figures, strict=True)]


def main(rounds: range) -> None:
    print("| Measurement | Result |\n|---|--:|")
    for count in 1, MANY:
        sent, processor = map(median, zip(*(probes(count) for _ in rounds), strict=True))
        costs = f"{sent:.0f} probes, {processor:.1f} ms of processor time"
        print(f"| Each second with {count:,} lease{'s' * (count > 1)} | {costs} |")
    print(f"| The first lock on a new server | {median(first_lock() for _ in rounds):.2f} s |")
    print(f"| Restoring {MANY:,} leases | {median(restore() for _ in rounds):.2f} s |")
    plain, checks, deadlines = map(median, zip(*(free_locks() for _ in rounds), strict=True))
    print(f"| A free lock, acquired and released | {plain:.0f} µs |")
    print(f"| The same, with `restart_grace=0` as 1 | {checks:.2f} |")
    print(f"| The same under `volatile-lru`, with `noeviction` as 1 | {deadlines:.2f} |")


if __name__ == "__main__":
    logging.disable()
    main(range(int(sys.argv[1])))
