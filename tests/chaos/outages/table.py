"""Puts fencelock and another lock through the same outage, and fails if fencelock does worse.

usage: make outages [K=TEXT]

TEXT selects the rows that contain it. Without it, the run rewrites a table of core/docs/results.md.
"""

import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from statistics import median
from typing import Any, NamedTuple

from history import Cost, count
from processes import ROOT, ProcessWorker, wait_until
from runs import PEERS, KitRun, Run, SentinelRun
from worker import TTL

PARALLEL_ROWS = 2
# The seconds by which fencelock's standstill may exceed the other lock's.
STANDSTILL_MARGIN = 10
# Under Sentinel, it may only exceed Redisson's by the grace period, and by a busy machine's delays.
GRACE_PERIOD = 1.5
SENTINEL_MARGIN = GRACE_PERIOD + 1
# The seconds that Redisson gets after an outage, in place of a standstill for its whole ttl.
REDISSON_DELAY = 3
# The seconds of a block that outlasts Sentinel's default failover.
LONG_BLOCK = 45
HEADER = """\
| Fault | Outage | Lock | Overlapping blocks | Lost leases | Failed calls | Longest standstill |
|---|--:|---|--:|--:|--:|--:|"""


def stall(run: KitRun) -> None:
    def outage() -> None:
        run.servers.request("freeze")
        time.sleep(7)
        run.servers.request("thaw")

    run.interrupt(outage)


def kill_leader(run: KitRun) -> None:
    run.interrupt(partial(run.servers.request, "kill"))


def freeze_leader(run: KitRun) -> None:
    run.interrupt(partial(run.servers.request, "freeze"))


def isolate_leader(run: KitRun) -> None:
    run.interrupt(partial(run.servers.request, "isolate"))


def slow_down(request: str, run: KitRun) -> None:
    run.interrupt(partial(run.servers.request, request))
    run.outage = 0


def kill_with_quick_sentinels(run: KitRun) -> None:
    run.servers.request("set down-after-milliseconds 5000")
    kill_leader(run)


def kill_under_long_blocks(run: KitRun) -> None:
    for worker in run.workers:
        worker.send(f"extra {LONG_BLOCK}")
    kill_leader(run)


def close_idle_connections(run: KitRun) -> None:
    run.fault_start = time.time()
    # MongoDB's drivers hear from the server every 10 s, so their monitor survives the first round.
    for number, (seconds, request) in enumerate([(11, "try"), (0, "try"), (0, "acquire")]):
        time.sleep(seconds + 0.5)
        run.servers.request(f"close {seconds}")
        time.sleep(1)
        run.take_free_locks(request, f"idle-{number}")


def replace_workers(stop: Callable[[ProcessWorker], None], run: KitRun) -> None:
    run.contend(run.workers)
    run.wait_for_turns()
    run.fault_start = time.time()
    for pair in zip(run.workers[::2], run.workers[1::2], strict=True):
        for worker in pair:
            stop(worker)
        successors = run.start_pair()
        run.contend(successors)
        for worker in successors:
            name = f"ready-{worker.id}"
            worker.send(f"acquire {name}")
            wait_until(name, partial(worker.has_reported, name, "released", "lost", "failed"))
        time.sleep(4)
    run.wait_for_turns()


restart_workers = partial(replace_workers, ProcessWorker.close)
kill_workers = partial(replace_workers, ProcessWorker.kill)


def fail_over(run: SentinelRun) -> None:
    with run.under_load():
        run.servers.fail_over()


def kill_primary(run: SentinelRun) -> None:
    with run.under_load():
        old = run.servers.primary()
        old.kill()
        run.servers.wait_for_successor(old)
        run.end_outage()
        old.start_again()


def restart_replicas(run: SentinelRun) -> None:
    with run.under_load():
        for replica in 2 * run.servers.replicas():
            replica.terminate()
            replica.start_again()
            run.servers.settle()
            time.sleep(2)


def crash_without_data(run: SentinelRun) -> None:
    """Restarts the primary before the sentinels replace it, so its replicas lose their data too."""
    with run.under_load():
        primary = run.servers.primary()
        primary.kill()
        time.sleep(1)
        primary.start_again()
        run.end_outage()


def drain_node(run: SentinelRun) -> None:
    with run.under_load(drains=True):
        old, sentinel = run.servers.primary(), run.servers.sentinels[0]
        old.terminate()
        sentinel.terminate()
        run.drain_workers()
        run.servers.wait_for_successor(old)
        run.end_outage()
        sentinel.start_again()
        old.start_again()


class Row(NamedTuple):
    """A fault on one deployment."""

    backend: str
    title: str
    size: str
    # It takes a SentinelRun if the backend is Sentinel, and otherwise a KitRun.
    fault: Callable[[Any], None]
    runs: int = 1

    def __str__(self) -> str:
        return f"{self.backend}: {self.title}"


ROWS = [
    *(Row(backend, "a stall of 7 s", "single", stall) for backend in PEERS),
    Row("Redis", "a Sentinel failover after the default 30 s", "replicated", kill_leader),
    Row(
        "Redis",
        f"that failover under blocks of {LONG_BLOCK} s",
        "replicated",
        kill_under_long_blocks,
    ),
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
    Row("Sentinel", "a planned failover", "replicated", fail_over),
    Row("Sentinel", "the primary is killed", "replicated", kill_primary),
    Row("Sentinel", "the replicas restart in turn", "replicated", restart_replicas),
    Row(
        "Sentinel",
        "the primary crashes, and returns without data",
        "replicated",
        crash_without_data,
    ),
    Row("Sentinel", "a node is drained", "replicated", drain_node),
]
# The page leaves out these rows, unless fencelock does worse in them.
ONLY_PRINTED = {
    "a stall of 7 s",
    "each secondary lags by 3 s",
    "each reply takes 2.5 s",
    "an election, the leader is killed",
    "closed idle connections",
    "a rolling restart of the workers",
}


def is_worse(row: Row, cost: Cost, peer: Cost, outage: float) -> bool:
    if row.backend == "Sentinel":
        # A lock that Redisson leaves for its ttl would otherwise excuse any standstill.
        usual = peer.standstill if peer.standstill < outage + TTL / 2 else outage + REDISSON_DELAY
        return cost.overlaps > 0 or cost.standstill > usual + SENTINEL_MARGIN
    if row.fault == kill_under_long_blocks and cost.overlaps:
        return True
    # An outage of a whole ttl ends every lease, so that count only shows how many locks were held.
    loses_more = cost.lost > peer.lost and outage < TTL
    # Chance decides whether a killed worker held a lock, which then blocks for a ttl.
    is_later = cost.standstill > peer.standstill + STANDSTILL_MARGIN and row.fault != kill_workers
    return cost.overlaps > peer.overlaps or loses_more or cost.failed > peer.failed or is_later


def run_once(row: Row) -> Run[Any]:
    with ExitStack() as stack:
        is_sentinel = row.backend == "Sentinel"
        run = SentinelRun(stack) if is_sentinel else KitRun(row.size, row.backend, stack)
        row.fault(run)
    return run


def total_cost(runs: list[Run[Any]], library: str) -> Cost:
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
        published = [
            lines
            for row, (lines, failed) in zip(rows, results, strict=True)
            if failed or row.title not in ONLY_PRINTED
        ]
        table = "\n".join([HEADER, *published])
        publish = [str(ROOT / "tests/scripts/publish.py"), "outages"]
        subprocess.run(publish, input=table, text=True, check=True)
    if worse := [str(row) for row, (_, failed) in zip(rows, results, strict=True) if failed]:
        sys.exit("\n".join(["fencelock did worse than its peer in these rows:", *worse]))


if __name__ == "__main__":
    main(*sys.argv[1:])
