"""Measures the cells of one backend, and prints each as a line of JSON. `report.py` starts it.

usage: features.py BACKEND ROUNDS [WORD...]
"""

import json
import os
import resource
import sys
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from itertools import pairwise
from statistics import median
from typing import Any

import fencelock
import psycopg
from cases import BEFORE, DRIVERS, Case, Library, select
from fencelock import _native
from rig import Process, Rig, direct_url, family

# The seconds of each cell's warm-up, and of each of its rounds.
WARM_UP = 0.12
ROUND = 0.04
CARTS_ROUND = 0.3
# A new virtual machine warms up for longer, because it only compiles code that runs often.
VM_WARM_UP = 1.0
# An operation that takes this many seconds needs no second warm-up.
SLOW = 2.0
# A cell skips its remaining rounds once they have taken this many seconds.
ENOUGH = 0.8
# A cell is too short for the second compiler, and the first one must begin early.
JVM = "-XX:TieredStopAtLevel=1 -XX:CompileThresholdScaling=0.05 -XX:+UseSerialGC"
# The features that need held names. A peer holds its name itself.
ON_HELD_NAMES = ("try", "inspect", "list")


def processor_time(pids: list[int]) -> dict[int, int]:
    """Returns the nanoseconds that each living process has used."""
    times = {}
    for pid in pids:
        with suppress(OSError):
            times[pid] = time.clock_gettime_ns((~pid << 3) | 2)  # Linux's clock of a process
    return times


def used_since(before: dict[int, int]) -> int:
    return sum(used - before[pid] for pid, used in processor_time(list(before)).items())


class Client(Rig):
    """The drivers of one library, behind links of their own."""

    def __init__(self, library: Library, backend: str) -> None:
        super().__init__()
        self.library = library
        self.language = DRIVERS.get(library.interface, "Python")
        self.url, link = self.counting_link(backend)
        self.database, database_link = self.counting_link("PostgreSQL")
        self.links = [link, database_link]
        self.drivers: list[Process] = []

    def start_driver(self, rig: Rig, jvm: str = "") -> Process:
        library = self.library
        variables = {"PYTHONPATH": os.environ["BEFORE"]} if library is BEFORE else {}
        return rig.driver(self.language, self.url, library.name, self.database, jvm, **variables)

    def trips(self) -> int:
        return sum(link.ask() for link in self.links)


@dataclass
class Cell:
    """One case through one library."""

    case: Case
    client: Client
    name: str
    count: int = 1
    seconds: float = 0
    error: str = ""
    drivers: list[Process] = field(default_factory=list)
    # The figures of one operation in each round, in nanoseconds except for the trips.
    rounds: list[dict[str, float]] = field(default_factory=list)

    @contextmanager
    def catching(self) -> Iterator[None]:
        """Records a failure, and ends the library's drivers, so that its next cell has new ones."""
        try:
            yield
        except (AssertionError, OSError, ValueError) as error:
            self.error = str(error) or repr(error)
            while self.client.drivers:
                self.client.drivers.pop().kill()

    def warm_up(self) -> None:
        case, client = self.case, self.client
        if case.feature == "first":
            return
        seconds = (
            VM_WARM_UP if client.language in ("Java", "Node") and not client.drivers else WARM_UP
        )
        while len(client.drivers) < case.processes:
            client.drivers.append(client.start_driver(client, JVM))
        self.drivers = client.drivers[: case.processes]
        for driver in self.drivers:
            driver.ask("prepare", "lock" if case.cart else case.feature, self.name, case.names)
        if case.cart:
            self.carts(WARM_UP)
            return
        # The first operation may connect, load code and create the names.
        [once] = self.drivers[0].ask("cycles", 1)
        times: list[int] = []
        while once < SLOW * 1e9 and sum(times) < seconds * 1e9:
            times += self.drivers[0].ask("cycles", 1 + len(times) // 4)
        self.count = max(1, round(ROUND * 1e9 / median(times or [once])))

    def first_lock(self) -> list[float]:
        with Rig() as rig:
            start = time.monotonic_ns()
            driver = self.client.start_driver(rig)
            driver.ask("prepare", "lock", self.name, 1)
            driver.ask("cycles", 1)
            return [time.monotonic_ns() - start]

    def carts(self, seconds: float) -> list[float]:
        """Checks the exclusion, and gives each cart an equal share of the time."""
        start = time.monotonic_ns()
        for driver in self.drivers:
            driver.send("carts", self.case.cart, self.case.threads, start + seconds * 1e9)
        carts = [cart for driver in self.drivers for cart in driver.receive()]
        share = (time.monotonic_ns() - start) / len(carts)
        blocks = defaultdict(list)
        for names, entered, left in carts:
            for name in names:
                blocks[name].append((entered, left))
        for name, times in blocks.items():
            assert all(a[1] <= b[0] for a, b in pairwise(sorted(times))), f"{name}: overlap"
        return [share] * len(carts)

    def operate(self) -> list[float]:
        if self.case.feature == "first":
            return self.first_lock()
        if self.case.cart:
            return self.carts(CARTS_ROUND)
        times: list[float] = self.drivers[0].ask("cycles", self.count)
        return times

    def client_time(self) -> float:
        """Returns the processor time of the drivers, and of the processes that have ended."""
        if self.client.library.interface == "cli":
            return float(self.drivers[0].ask("children"))
        usage = resource.getrusage(resource.RUSAGE_CHILDREN)
        living = processor_time([driver.pid for driver in self.drivers])
        return (usage.ru_utime + usage.ru_stime) * 1e9 + sum(living.values())

    def run_round(self, servers: list[int]) -> None:
        trips, client, server = self.client.trips(), self.client_time(), processor_time(servers)
        times = self.operate()
        totals = {
            "server": used_since(server),
            "client": self.client_time() - client,
            "trips": self.client.trips() - trips,
        }
        figures = {key: total / len(times) for key, total in totals.items()}
        self.rounds.append(figures | {"time": median(times)})
        self.seconds += sum(times) / 1e9

    def result(self) -> dict[str, Any]:
        library = self.client.library
        result: dict[str, Any] = {"case": self.case.title, "interface": library.interface}
        result |= {"library": library.name, "is_peer": library.is_peer, "error": self.error}
        if not self.error:
            for key in ("time", "client", "server"):
                result[key] = median(one[key] for one in self.rounds) / 1e6
            # Heartbeats only add trips, and the trips of contending callers overlap.
            result["trips"] = None if self.case.cart else min(one["trips"] for one in self.rounds)
        return result


def measure(cells: list[Cell], rounds: int) -> None:
    """Runs all cells in each round. Every other round has the reverse order."""
    for cell in cells:
        with cell.catching():
            cell.warm_up()
    # The test kit has started both this program and the servers.
    servers = sorted(set(family(os.getppid())) - set(family(os.getpid())))
    for number in range(rounds):
        for cell in reversed(cells) if number % 2 else cells:
            if not cell.error and cell.seconds < ENOUGH:
                with cell.catching():
                    cell.run_round(servers)


def main(backend: str, rounds: str, *words: str) -> None:
    selection = select(list(words))
    libraries = [*selection.libraries, *([BEFORE] if os.environ.get("BEFORE") else [])]
    with Rig() as rig:
        holder = fencelock.connect(direct_url(backend))
        db = rig.enter_context(psycopg.connect(direct_url("PostgreSQL"), autocommit=True))
        db.execute(_native.fence_table("postgresql"))
        db.execute("CREATE TABLE stock (name text PRIMARY KEY)")
        clients = [rig.enter_context(Client(library, backend)) for library in libraries]
        for number, case in enumerate(selection.cases):
            start, shared = time.monotonic(), f"bench/{number}"
            cells = []
            for index, client in enumerate(clients):
                is_own = client.library is BEFORE or not client.library.is_peer
                # fencelock's interfaces share their names, so that only one has to create them.
                name = shared if is_own and case.feature != "tick" else f"{shared}-peer{index}"
                if client.library.has(case, backend):
                    cells.append(Cell(case, client, name))
            if all(cell.client.library.is_peer for cell in cells):
                continue
            with Rig() as held:
                if case.feature in ON_HELD_NAMES:
                    names = [f"{shared}-{index}" for index in range(case.names)]
                    held.enter_context(holder.lock_all(names, ttl=600))
                if case.feature == "fence":
                    rows = {f"{cell.name}-{index}" for cell in cells for index in range(case.names)}
                    db.execute("INSERT INTO stock SELECT unnest(%s::text[])", [list(rows)])
                measure(cells, int(rounds))
            for cell in cells:
                print(json.dumps({"backend": backend} | cell.result()), flush=True)
            print(f"{backend}: {case.title} took {time.monotonic() - start:.1f} s", file=sys.stderr)


if __name__ == "__main__":
    main(*sys.argv[1:])
