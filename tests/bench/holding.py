"""Counts what held leases cost their server. These are the last four jobs of `growth.py`.

  holding   One client holds 1,000 or 10,000 names, and replaces 20 or 200 of its leases.
  sharing   The same with 100 or 1,000 readers of one name.
  purge     A client holds 1 or 10 names while MongoDB deletes 1,000 others. After its release, it
            exits without any clean-up, as a forked job does.
  tracking  The processor time of renewals on Redis, as a ratio to a user without CLIENT TRACKING.

The first three fail if a count grows faster than the leases, if the server pushes messages that no
replaced lease explains, or if a count doesn't return to zero after the release. The last one fails
above a ratio of 1.2 for the client and Redis together. The variable SCALE multiplies the sizes of
all but `purge`.

MongoDB needs a quiet machine for the larger sizes, or it renews too slowly and leases are lost.
"""

import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from statistics import median
from typing import Any, NamedTuple

import pymongo
import redis
from counters import BACKENDS, Counts, Server, serve
from rig import HERE, Process, Rig

SCALE = float(os.environ.get("SCALE", "1"))
FACTOR = 10
# The timing of renewals and reads moves some commands into the counted time, or out of it.
MAX_RATIO = 15
# A smaller count is mostly noise, so it counts as this much.
FLOOR = 5
MAX_MESSAGES_PER_REPLACEMENT = 5
TTL = 30
# The count begins when all leases are watched, and lasts for one renewal of each.
WATCH_SECONDS = 4
COUNTED_SECONDS = TTL / 3
IDLE_SECONDS = 2
CLEANUP_SECONDS = 30
# On ZooKeeper, an idle client still sends heartbeats, and the root of all locks stays.
IDLE = {"zookeeper": Counts(commands=3, messages=0, nodes=1)}
PURGED_NAMES = 1000
# On a busy machine, MongoDB needs minutes to admit 1,000 readers.
REPLY_TIMEOUT = 600

TRACKED_LEASES = round(10_000 * SCALE)
# A short ttl gives enough renewals to measure.
TRACKED_TTL = 9
TRACKING_ROUNDS = 3
MAX_TRACKING_RATIO = 1.2


class Job(NamedTuple):
    title: str
    size: int
    replacements: int
    is_shared: bool = False
    has_purge: bool = False


COUNTED_JOBS = {
    "holding": Job("leases", round(1000 * SCALE), round(20 * SCALE)),
    "sharing": Job("readers", round(100 * SCALE), round(20 * SCALE), is_shared=True),
    "purge": Job("leases in a purge", 1, 0, has_purge=True),
}
JOBS = [*COUNTED_JOBS, "tracking"]


def start_holder(rig: Rig, url: str) -> Process:
    holder = rig.start(sys.executable, HERE / "holding_job.py", url)
    holder.reply_timeout = REPLY_TIMEOUT
    return holder


def purge(url: str) -> None:
    with pymongo.MongoClient[Any](url) as client:
        locks = client.fencelock.locks
        assert locks.find_one({"_id": "held/0"}), "the locks are in another collection"
        locks.insert_many({"_id": f"unused/{number}"} for number in range(PURGED_NAMES))
        locks.delete_many({"_id": {"$regex": "^unused/"}})


def count_since(server: Server, before: Counts) -> Counts:
    now = server.counts()
    return now._replace(
        commands=now.commands - before.commands, messages=now.messages - before.messages
    )


def count_leftovers(server: Server, idle: Counts) -> dict[str, int]:
    """Waits for the client's clean-up, and returns the counts that stay above an idle client's."""
    deadline = time.monotonic() + CLEANUP_SECONDS
    while True:
        before = server.counts()
        time.sleep(IDLE_SECONDS)
        counts = count_since(server, before)._asdict()
        left = {name: count for name, count in counts.items() if count > getattr(idle, name)}
        if not left or time.monotonic() > deadline:
            return left


def measure(backend: str, job: Job, factor: int) -> tuple[Counts, dict[str, int]]:
    """Returns the counts while a client holds its leases, and those that are left afterwards."""
    with Rig() as rig:
        server = BACKENDS[backend](rig)
        holder = start_holder(rig, server.url)
        holder.ask("acquire", job.size * factor, job.is_shared, TTL)
        time.sleep(WATCH_SECONDS)
        before = server.counts()
        if job.has_purge:
            time.sleep(COUNTED_SECONDS / 2)
            purge(server.url)
            time.sleep(COUNTED_SECONDS / 2)
        else:
            holder.ask("replace", job.replacements * factor, COUNTED_SECONDS)
        counts = count_since(server, before)
        assert counts.watches or backend == "mongodb", "the server watches no lease"
        holder.ask("release", job.has_purge)
        return counts, count_leftovers(server, IDLE.get(backend, Counts(0, 0)))


def compare(backend: str, job: Job) -> tuple[str, list[str]]:
    """Returns the row of one job, and its faults. Each size has its own server."""
    with ThreadPoolExecutor() as threads:
        runs = list(threads.map(lambda factor: measure(backend, job, factor), (1, FACTOR)))
    (usual, usual_left), (large, large_left) = runs
    cells, faults = [], []
    for name, less, more in zip(Counts._fields, usual, large, strict=True):
        cells.append(f"{less:,} / {more:,}")
        if more > max(less, FLOOR) * MAX_RATIO:
            faults.append(f"the {name} grow faster than the leases")
    allowed = job.replacements * MAX_MESSAGES_PER_REPLACEMENT
    if usual.messages > allowed or large.messages > allowed * FACTOR:
        faults.append("no replaced lease explains so many messages")
    left = ", ".join(f"{name}: {count:,}" for name, count in (usual_left | large_left).items())
    if left:
        faults.append(f"some counts don't return to zero ({left})")
    sizes = f"{job.size:,} / {job.size * FACTOR:,} {job.title}"
    return f"| {backend} | {sizes} | {' | '.join(cells)} | {left or 'nothing'} |", faults


def count_all(backends: list[str], jobs: list[str]) -> list[str]:
    """Prints the table of counts, and returns its faults."""
    selected = [
        (backend, name)
        for backend in BACKENDS
        for name, job in COUNTED_JOBS.items()
        if backend in backends and name in jobs and (backend == "mongodb" or not job.has_purge)
    ]
    if not selected:
        return []
    lines = [
        "| Backend | Held | Commands | Messages | Cursors | Nodes | Watches | Left afterwards |",
        "|---|---|--:|--:|--:|--:|--:|---|",
    ]
    print(f"Each cell has the counts of both sizes in {COUNTED_SECONDS:.0f} s.\n")
    print(*lines, sep="\n", flush=True)
    failed = []
    for backend, name in selected:
        try:
            line, faults = compare(backend, COUNTED_JOBS[name])
        except AssertionError as error:
            line, faults = f"| {backend} | {name} | | | | | | **failed** |", [str(error)]
        print(line, flush=True)
        failed += [f"{name} on {backend}: {fault}" for fault in faults]
    print()
    return failed


def time_renewals(is_tracked: bool) -> list[float]:
    """Returns the processor seconds of the client, of Redis and of both, for one ttl."""
    with Rig() as rig:
        url = serve(rig, "redis")
        admin: Any = rig.enter_context(redis.Redis.from_url(url, socket_timeout=None))
        if not is_tracked:
            admin.execute_command("ACL", "SETUSER", "default", "-client|tracking")
        holder = start_holder(rig, url)

        def used() -> list[float]:
            info = admin.info("cpu")
            client = holder.ask("processor_time")
            server = info["used_cpu_user"] + info["used_cpu_sys"]
            return [client, server, client + server]

        holder.ask("acquire", TRACKED_LEASES, False, TRACKED_TTL)
        time.sleep(WATCH_SECONDS)
        before = used()
        time.sleep(TRACKED_TTL)
        after = used()
        assert holder.ask("has_notice") == is_tracked, "the permission decides about tracking"
        holder.ask("release", False)
        return [end - start for start, end in zip(before, after, strict=True)]


def compare_tracking() -> list[str]:
    """Prints the table of processor times, and returns its faults."""
    # Both users run at the same time, so that other work on the machine slows them equally.
    with ThreadPoolExecutor() as threads:
        rounds = [list(threads.map(time_renewals, (True, False))) for _ in range(TRACKING_ROUNDS)]
    lines = [
        f"| One renewal of {TRACKED_LEASES:,} leases | With tracking | Without | Ratio |",
        "|---|--:|--:|--:|",
    ]
    for part, title in enumerate(["The client", "Redis", "Both"]):
        pairs = [(tracked[part], plain[part]) for tracked, plain in rounds]
        ratio = median(tracked / plain for tracked, plain in pairs)
        # A ttl has three renewals.
        cells = [f"{median(seconds) / 3 * 1e3:,.0f} ms" for seconds in zip(*pairs, strict=True)]
        lines.append(f"| {title} | {' | '.join(cells)} | {ratio:.2f} |")
    print(*lines, sep="\n", flush=True)
    if ratio > MAX_TRACKING_RATIO:
        return [f"tracking on redis: holding takes {ratio:.2f} times the processor time"]
    return []


def run(backends: list[str], jobs: list[str]) -> list[str]:
    """Runs those of the jobs that belong to this module, and returns their faults."""
    failed = count_all(backends, jobs)
    if "redis" in backends and "tracking" in jobs:
        failed += compare_tracking()
    return failed
