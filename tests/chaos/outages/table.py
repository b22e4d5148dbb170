"""Puts fencelock and another lock through the same outage, and fails if fencelock does worse.

usage: make outages [K=TEXT]

TEXT selects the rows that contain it. Without it, the run rewrites a table of core/docs/results.md.
"""

import os
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple
from urllib.parse import urlsplit

from history import Cost, Event, count
from worker import TTL

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
PEERS = {"Redis": "redis-py", "MongoDB": "findAndModify", "ZooKeeper": "Curator"}
WORKERS = 3
NAMES = ["a", "b", "c", "d"]
SLOW_NAMES = NAMES[:2]
HANG_TIMEOUT = 120
PARALLEL_ROWS = 2
# The seconds by which fencelock's standstill may exceed the other lock's.
STANDSTILL_MARGIN = 10
HEADER = """\
| Fault | Outage | Lock | Overlapping blocks | Lost leases | Failed calls | Longest standstill |
|---|--:|---|--:|--:|--:|--:|"""


class Program:
    """A process that takes requests as lines, and ends with its input."""

    def __init__(self, *command: str | Path) -> None:
        pipe = subprocess.PIPE
        self.process = subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True)
        assert self.process.stdin
        assert self.process.stdout
        self.input, self.output = self.process.stdin, self.process.stdout

    def send(self, request: str) -> None:
        print(request, file=self.input, flush=True)

    def close(self) -> None:
        self.input.close()
        try:
            assert self.process.wait(HANG_TIMEOUT) == 0, f"{self.process.args!r} failed"
        finally:
            self.process.kill()


class Servers(Program):
    """A deployment of the test kit."""

    def __init__(self, size: str, backend: str) -> None:
        super().__init__(os.environ["FENCELOCK_TEST_KIT"], "serve", size, backend.lower())
        self.url = self.output.readline().strip()
        assert self.url, f"can't start {backend}"

    def request(self, request: str) -> None:
        self.send(request)
        assert self.output.readline() == "ok\n", f"the request {request!r} failed"


class Worker(Program):
    """A connected worker, which adds its events to a list. See worker.py."""

    def __init__(self, library: str, url: str, events: list[Event]) -> None:
        if library == "Curator":
            built = ROOT / "target/interop"
            classpath = f"{built}/classes:{(built / 'classpath').read_text().strip()}"
            options = ["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp", classpath]
            super().__init__("java", *options, "CuratorWorker", urlsplit(url).netloc)
        else:
            super().__init__(sys.executable, HERE / "worker.py", library, url)
        self.pid, self.events = self.process.pid, events
        self.is_killed = False
        self.reader = threading.Thread(target=self.read, daemon=True)
        self.reader.start()

    def read(self) -> None:
        for line in self.output:
            microseconds, kind, name, error = line.rstrip("\n").split(" ", 3)
            self.events.append(Event(int(microseconds) / 1e6, kind, name, self.pid, error))

    def start(self, request: str, name: str) -> None:
        self.events.append(Event(time.time(), request, name, self.pid))
        self.send(f"{request} {name}")

    def has_reported(self, name: str, *kinds: str) -> bool:
        return any(e.pid == self.pid and e.name == name and e.kind in kinds for e in self.events)

    def close(self) -> None:
        if not self.is_killed:
            super().close()
        self.reader.join()

    def kill(self) -> None:
        self.is_killed = True
        self.process.kill()
        self.process.wait()


def wait_until(what: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + HANG_TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.1)


class Run:
    """The servers and the workers of one row. Each library has its own keys on those servers."""

    def __init__(self, size: str, backend: str, stack: ExitStack) -> None:
        self.stack = stack
        self.servers = stack.enter_context(closing(Servers(size, backend)))
        self.events: dict[str, list[Event]] = {"fencelock": [], PEERS[backend]: []}
        self.workers = [worker for _ in range(WORKERS) for worker in self.start_pair()]
        self.fault_start = self.outage = 0.0
        self.take_free_locks("acquire", "first")

    def start_pair(self) -> list[Worker]:
        """Starts one worker of each library."""
        pair = [Worker(name, self.servers.url, events) for name, events in self.events.items()]
        return [self.stack.enter_context(closing(worker)) for worker in pair]

    def take_free_locks(self, request: str, prefix: str) -> None:
        for worker in self.workers:
            worker.start(request, f"{prefix}-{worker.pid}")
        for worker in self.workers:
            name = f"{prefix}-{worker.pid}"
            wait_until(name, partial(worker.has_reported, name, "released", "lost", "failed"))

    def contend(self, workers: list[Worker]) -> None:
        for worker in workers:
            for name in NAMES:
                worker.start("loop", name)

    def wait_for_turns(self) -> None:
        """Waits until each busy lock has had enough new holders to go through its queue twice."""
        start = time.time()

        def has_turns(events: list[Event]) -> bool:
            turns = Counter(e.name for e in events if e.kind == "enter" and e.time > start)
            return all(turns[name] >= 2 * WORKERS for name in NAMES)

        for library, events in self.events.items():
            wait_until(f"new holders of {library}", partial(has_turns, events))

    def interrupt(self, outage: Callable[[], None]) -> None:
        """Runs an outage while all locks are busy, and some of their blocks take long."""
        self.contend(self.workers)
        self.wait_for_turns()
        for worker in self.workers:
            for name in SLOW_NAMES:
                worker.send(f"slow {name}")
        self.fault_start = time.time()
        outage()
        self.outage = time.time() - self.fault_start
        self.wait_for_turns()


def stall(run: Run) -> None:
    def outage() -> None:
        run.servers.request("freeze")
        time.sleep(7)
        run.servers.request("thaw")

    run.interrupt(outage)


def kill_leader(run: Run) -> None:
    run.interrupt(partial(run.servers.request, "kill"))


def freeze_leader(run: Run) -> None:
    run.interrupt(partial(run.servers.request, "freeze"))


def isolate_leader(run: Run) -> None:
    run.interrupt(partial(run.servers.request, "isolate"))


def slow_down(request: str, run: Run) -> None:
    run.interrupt(partial(run.servers.request, request))
    run.outage = 0


def kill_with_quick_sentinels(run: Run) -> None:
    run.servers.request("set down-after-milliseconds 5000")
    kill_leader(run)


def close_idle_connections(run: Run) -> None:
    run.fault_start = time.time()
    # MongoDB's drivers hear from the server every 10 s, so their monitor survives the first round.
    for number, (seconds, request) in enumerate([(11, "try"), (0, "try"), (0, "acquire")]):
        time.sleep(seconds + 0.5)
        run.servers.request(f"close {seconds}")
        time.sleep(1)
        run.take_free_locks(request, f"idle-{number}")


def replace_workers(stop: Callable[[Worker], None], run: Run) -> None:
    run.contend(run.workers)
    run.wait_for_turns()
    run.fault_start = time.time()
    for pair in zip(run.workers[::2], run.workers[1::2], strict=True):
        for worker in pair:
            stop(worker)
        successors = run.start_pair()
        run.contend(successors)
        for worker in successors:
            name = f"ready-{worker.pid}"
            worker.send(f"acquire {name}")
            wait_until(name, partial(worker.has_reported, name, "released", "lost", "failed"))
        time.sleep(4)
    run.wait_for_turns()


restart_workers = partial(replace_workers, Worker.close)
kill_workers = partial(replace_workers, Worker.kill)


class Row(NamedTuple):
    """A fault on one deployment."""

    backend: str
    title: str
    size: str
    fault: Callable[[Run], None]
    runs: int = 1

    def __str__(self) -> str:
        return f"{self.backend}: {self.title}"


ROWS = [
    *(Row(backend, "a stall of 7 s", "single", stall) for backend in PEERS),
    Row("Redis", "a Sentinel failover after the default 30 s", "replicated", kill_leader),
    Row("Redis", "a Sentinel failover after 5 s", "replicated", kill_with_quick_sentinels),
    Row("MongoDB", "an election, the primary is killed", "replicated", kill_leader),
    Row("MongoDB", "the primary is cut off, five runs", "replicated", isolate_leader, runs=5),
    Row("MongoDB", "each secondary lags by 3 s", "replicated", partial(slow_down, "lag 3000")),
    Row("Redis", "each reply takes 2.5 s", "single", partial(slow_down, "delay 2500")),
    Row("ZooKeeper", "an election, the leader is killed", "replicated", kill_leader),
    Row("ZooKeeper", "an election, the leader freezes", "replicated", freeze_leader),
    *(Row(name, "closed idle connections", "single", close_idle_connections) for name in PEERS),
    *(Row(name, "a rolling restart of the workers", "single", restart_workers) for name in PEERS),
    *(Row(name, "the workers are killed", "single", kill_workers) for name in PEERS),
]


def is_worse(row: Row, cost: Cost, peer: Cost, outage: float) -> bool:
    # An outage of a whole ttl ends every lease, so that count only shows how many locks were held.
    loses_more = cost.lost > peer.lost and outage < TTL
    # Chance decides whether a killed worker held a lock, which then blocks for a ttl.
    is_later = cost.standstill > peer.standstill + STANDSTILL_MARGIN and row.fault != kill_workers
    return cost.overlaps > peer.overlaps or loses_more or cost.failed > peer.failed or is_later


def run_once(row: Row) -> Run:
    with ExitStack() as stack:
        run = Run(row.size, row.backend, stack)
        row.fault(run)
    return run


def total_cost(runs: list[Run], library: str) -> Cost:
    """Adds up the counts of all runs, and takes the median of their standstills."""
    costs = [count(run.events[library], run.fault_start, run.outage) for run in runs]
    overlaps, lost, failed, standstills = zip(*costs, strict=True)
    return Cost(sum(overlaps), sum(lost), sum(failed), median(standstills))


def measure(row: Row) -> tuple[str, bool]:
    """Returns the row's lines, and whether fencelock did worse than its peer."""
    runs = [run_once(row) for _ in range(row.runs)]
    seconds = median(run.outage for run in runs)
    outage = f"{seconds:.1f} s" if seconds else "none"
    if seconds >= TTL / 2:
        outage += ", longer than the promise covers"
    lines: list[str] = []
    costs = []
    for library in runs[0].events:
        cost = total_cost(runs, library)
        heading = "| | |" if lines else f"| {row} | {outage} |"
        counts = f"{cost.overlaps} | {cost.lost} | {cost.failed}"
        lines.append(f"{heading} {library} | {counts} | {cost.standstill:.1f} s |")
        costs.append(cost)
        errors = Counter(e.error for run in runs for e in run.events[library] if e.error)
        for error, times in errors.most_common(3):
            print(f"{row}: {library} raised {times} of {error}", file=sys.stderr)
    print("\n".join(lines), flush=True)
    return "\n".join(lines), is_worse(row, costs[0], costs[1], seconds)


def main(text: str = "") -> None:
    rows = [row for row in ROWS if text.lower() in str(row).lower()]
    if not rows:
        sys.exit("\n".join([f"no row contains {text!r}; the rows are:", *map(str, ROWS)]))
    print(HEADER, flush=True)
    with ThreadPoolExecutor(PARALLEL_ROWS) as pool:
        results = list(pool.map(measure, rows))
    if not text:
        table = "\n".join([HEADER, *(lines for lines, _ in results)])
        publish = [str(ROOT / "tests/scripts/publish.py"), "outages"]
        subprocess.run(publish, input=table, text=True, check=True)
    if worse := [str(row) for row, (_, failed) in zip(rows, results, strict=True) if failed]:
        sys.exit("\n".join(["fencelock did worse than its peer in these rows:", *worse]))


if __name__ == "__main__":
    main(*sys.argv[1:])
