"""Measures and prints one table of `make bench`. `run.sh` starts it.

usage: tables.py SECTION ROUNDS

A way is a list of words, such as "redis-py mutex", from which a worker builds its lock.
"""

import os
import random
import sys
import time
import uuid
from bisect import bisect
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from itertools import pairwise, product
from statistics import median
from typing import Any

import psycopg
from fencelock import _native
from rig import HERE, Process, Rig, direct_url

PROCESSES = 4
CALLERS = 12
WARM_UP = 0.4
SECONDS = 1.5
WORK = {"No work": 0.0, "5 ms of work": 0.005}
# The seconds of work, and of rest between two calls. A loop without pauses could hide the cost of
# asking the sentinels, because a client reuses their recent replies.
PAUSES = {"In a loop": 0.0, "With 150 ms of work and of rest": 0.15}

FENCELOCK = {"fencelock": "fencelock", "fair": "fencelock, `fair=True`"}
PEERS = {
    "Redis": ["redis-py", "Redisson"],
    "MongoDB": ["findAndModify"],
    "ZooKeeper": ["Curator"],
}
IN_JAVA = ("Redisson", "Curator")
SALES = {
    "row": "`SELECT … FOR UPDATE`",
    "row mutex": "`FOR UPDATE` behind a mutex",
    "advisory": "`pg_advisory_xact_lock`",
    "redis-py": "redis-py, without a fence",
    "redis-py mutex": "redis-py behind a mutex, without a fence",
    "fence": "`lock.transaction`",
    "fence fair": "`lock.transaction`, `fair=True`",
    "fence group": "group commit on `lock.transaction`",
    "row group": "group commit on `FOR UPDATE`",
}
# The clients, the callers, their timeout, and the callers of a held asyncio.Lock; see crowd.py.
CROWDS = {
    "8 callers": (4, 8, 0, 0),
    "10,000, patient": (4, 10_000, 0, 0),
    "10,000, for 1 s each": (4, 10_000, 1, 0),
    "Control: `asyncio.Lock`": (4, 8, 0, 10_000),
    "200 clients": (200, 200, 0, 0),
}
# The titles of the peers, by their names in the drivers.
PEER_LOCKS = {
    "redis-py": "redis-py's Lock",
    "redis-semaphore": "redis-semaphore's Mutex",
    "redlock": "redlock",
    "redisson": "Redisson's RLock",
    "curator": "Curator's InterProcessMutex",
}
# The title of each row, its language, and the two locks that the row compares.
ON_REDIS = [
    ("Python, with lock", "Python", "fencelock", "redis-py"),
    ("Node, acquire", "Node", "fencelock", "redis-semaphore"),
    ("Node, acquire", "Node", "fencelock", "redlock"),
    ("Node, acquireSync", "Node", "fencelock-sync", "redis-semaphore"),
    ("Java, lock", "Java", "fencelock", "redisson"),
]
ON_ZOOKEEPER = [("ZooKeeper, Java, lock", "Java", "fencelock", "curator")]

Rows = Iterator[list[str]]
# The nanoseconds that one lock took, round by round.
Times = list[list[int]]


@dataclass
class Run:
    """The outcome of one lock in one round."""

    replies: list[Any]
    calls: list[list[float]]
    start: float
    rate: float
    longest: float


def contend(
    workers: list[Process],
    way: str,
    callers: int,
    work: float = 0,
    seconds: float = SECONDS,
    name: str = "",
    warm_up: float = WARM_UP,
) -> Run:
    """Runs this many callers in each worker, and checks the exclusion."""
    name = name or f"bench/{uuid.uuid4()}"
    start = time.monotonic() + warm_up
    for worker in workers:
        worker.send(way, name, callers, work, start + seconds)
    replies = [worker.receive() for worker in workers]
    calls = [call for reply in replies for call in reply["calls"]]
    blocks = sorted(call[1:3] for call in calls)
    assert all(left <= entered for (_, left), (entered, _) in pairwise(blocks)), f"{way}: overlap"
    rate = sum(start <= entered < start + seconds for entered, _ in blocks) / seconds
    return Run(replies, calls, start, rate, max(call[3] - call[0] for call in calls))


def in_rounds[Key](keys: list[Key], rounds: int, run: Callable[[Key], Run]) -> dict[Key, list[Run]]:
    """Runs all keys in each round. Every other round has the reverse order."""
    runs: dict[Key, list[Run]] = {key: [] for key in keys}
    for number in range(rounds):
        for key in reversed(keys) if number % 2 else keys:
            runs[key].append(run(key))
            print(f"round {number + 1}, {key}: {runs[key][-1].rate:.0f}/s", file=sys.stderr)
    return runs


def rate(runs: list[Run]) -> float:
    return median(run.rate for run in runs)


def median_times[Key](rounds: dict[Key, list[Run]]) -> dict[Key, float]:
    """Returns the seconds of an acquire and its release, without the work between them."""

    def seconds(requested: float, entered: float, left: float, returned: float) -> float:
        return entered - requested + returned - left

    return {
        key: median(seconds(*call) for one in runs for call in one.calls)
        for key, runs in rounds.items()
    }


def cells(runs: list[Run], base: list[Run]) -> list[str]:
    longest = max(run.longest for run in runs)
    return [f"{rate(runs) / rate(base):.2f} ({rate(runs):,.0f}/s)", f"{longest:.2f} s"]


def start_locks(rig: Rig, server: str) -> dict[str, list[Process]]:
    """Returns warm workers for each lock of a server."""
    url = rig.link(server)
    workers = dict.fromkeys(FENCELOCK, rig.workers(PROCESSES, "callers.py", url))
    for peer in PEERS[server]:
        program = "Callers.java" if peer in IN_JAVA else "callers.py"
        workers[peer] = rig.workers(PROCESSES, program, url)
    for way in workers:
        contend(workers[way], way, CALLERS, seconds=0.1)
    return workers


def hot(server: str, rig: Rig, rounds: int) -> Rows:
    workers = start_locks(rig, server)
    peers: dict[str, str] = {}
    for peer in PEERS[server]:
        peers |= {peer: peer, f"{peer} mutex": f"{peer} behind a mutex"}
        if peer not in IN_JAVA:
            peers[f"{peer} mutex eager"] = f"{peer} behind a mutex, polling every 1 ms"

    def run(key: tuple[int, float, str]) -> Run:
        callers, work, way = key
        return contend(workers[way.split()[0]], way, callers, work)

    loads = {title: (CALLERS, work) for title, work in WORK.items()}
    loads["5 ms, one caller in each process"] = (1, 0.005)
    keys = [(*load, way) for load in loads.values() for way in FENCELOCK | peers]
    runs = in_rounds(keys, rounds, run)
    best = {load: max((runs[(*load, way)] for way in peers), key=rate) for load in loads.values()}
    yield [f"On {server}", *(cell for title in loads for cell in (title, "Longest wait"))]
    for way, title in (FENCELOCK | peers).items():
        yield [title, *(cell for load in best for cell in cells(runs[(*load, way)], best[load]))]


def processes(rig: Rig, rounds: int) -> Rows:
    """Compares fencelock with the best peer, with one caller in each process."""
    loads = list(product((2, 16), (0.0005, 0.05)))

    def row(server: str, own: Rig) -> list[str]:
        url = own.link(server)
        in_python = own.workers(16, "callers.py", url)
        workers = {"fencelock": in_python}
        for peer in PEERS[server]:
            if peer in IN_JAVA:
                workers[peer] = own.workers(16, "Callers.java", url)
            else:
                workers[peer] = workers[f"{peer} eager"] = in_python
        for way in workers:
            contend(workers[way], way, 1, seconds=3 if way in IN_JAVA else 0.1)  # warms up

        def run(key: tuple[int, float, str]) -> Run:
            count, work, way = key
            return contend(workers[way][:count], way, 1, work)

        runs = in_rounds([(*load, way) for load in loads for way in workers], rounds, run)
        figures = [server]
        for load in loads:
            ours, *peers = (runs[(*load, way)] for way in workers)
            figures.append(cells(ours, max(peers, key=rate))[0])
        return figures

    yield ["fencelock", *(f"{count} processes, {work * 1e3:g} ms" for count, work in loads)]
    for server in PEERS:
        with Rig() as own:
            yield row(server, own)


def mixed(rig: Rig, rounds: int) -> Rows:
    """Lets this build contend with an earlier one, and fails if either side starves."""
    yield ["Backend", "Callers in each process", "Grants", "Share of this build", "Longest wait"]
    for server in PEERS:
        url = rig.link(server)
        workers = rig.workers(2, "callers.py", url)
        workers += rig.workers(2, "callers.py", url, PYTHONPATH=os.environ["BEFORE"])
        for way, callers in [("fencelock", 1), ("fencelock", CALLERS), ("fair", CALLERS)]:
            run = contend(workers, f"{way} tokens", callers, 0.001, rounds * SECONDS)
            tokens = [token for _, token in sorted(t for r in run.replies for t in r["tokens"])]
            assert len(tokens) == len(run.calls), f"{server}: a lease has no token"
            assert all(a < b for a, b in pairwise(tokens)), f"{server}: a token hasn't risen"
            share = sum(len(reply["calls"]) for reply in run.replies[:2]) / len(tokens)
            assert 0.25 < share < 0.75, f"{server}: this build got {share:.0%} of the grants"
            load = f"{callers}, `fair=True`" if way == "fair" else str(callers)
            yield [server, load, f"{len(tokens):,}", f"{share * 100:.0f} %", f"{run.longest:.2f} s"]


def sale(rig: Rig, rounds: int) -> Rows:
    settings = {"psycopg": ("", 0.0), "SQLAlchemy": ("alchemy", 0.0), "5 ms of work": ("", 0.005)}
    url = rig.link("PostgreSQL")
    db = rig.enter_context(psycopg.connect(url, autocommit=True))
    for setting in ("fsync", "synchronous_commit"):
        assert db.execute(f"SHOW {setting}").fetchone() == ("on",), f"{setting} is off"
    db.execute(_native.fence_table("postgresql"))
    db.execute("CREATE TABLE product (name text PRIMARY KEY, stock int)")
    db.execute("CREATE TABLE orders (product text)")
    workers = rig.workers(PROCESSES, "sale.py", rig.link("Redis"), url)

    def run(key: tuple[str, str], seconds: float = SECONDS) -> Run:
        (driver, work), name, units = settings[key[0]], f"product/{uuid.uuid4()}", 10**7
        db.execute("TRUNCATE product, orders, fencelock_fence")
        db.execute("INSERT INTO product VALUES (%s, %s)", [name, units])
        sold = contend(workers, f"{key[1]} {driver}", CALLERS, work, seconds, name)
        [(orders, stock)] = db.execute("SELECT (SELECT count(*) FROM orders), stock FROM product")
        assert len(sold.calls) == orders == units - stock, f"{key}: the sales don't add up"
        return sold

    for key in product(["psycopg", "SQLAlchemy"], ["row", "redis-py mutex", "fence"]):
        run(key, 0.1)  # warms up
    runs = in_rounds(list(product(settings, SALES)), rounds, run)
    columns = [cell for title in settings for cell in (title, "Longest wait")]
    yield ["The buyers used", *columns, "Busy connections", "Bystander"]
    for way, title in SALES.items():
        figures = [cell for one in settings for cell in cells(runs[one, way], runs[one, "row"])]
        replies = [reply for one in runs["psycopg", way] for reply in one.replies]
        busy = sum(reply["busy"] for reply in replies) / rounds
        wait = median(reply["bystander"] for reply in replies)
        yield [title, *figures, f"{busy:.0f} of 16", f"{wait * 1e3:.0f} ms"]


def lone(rig: Rig, rounds: int) -> Rows:
    """Counts how many of another process's 5,000 tasks get the lock while a lone caller waits."""
    seconds = rounds * 2 / 3
    yield [
        "Lock",
        "Critical section",
        "Crowd",
        "Lone calls",
        "Median ahead",
        "Most ahead",
        "Longest wait",
    ]
    for server in PEERS:
        many, one = rig.workers(2, "callers.py", rig.link(server))
        # The first wait of a client opens more connections.
        contend([many, one], "fencelock", 2, seconds=0.1)
        for way, (body, work) in product(FENCELOCK, WORK.items()):
            name = f"bench/{uuid.uuid4()}"
            many.send(f"{way} tasks", name, 5000, work, 0)
            many.receive()
            run = contend([one], way, 1, work, seconds, name, warm_up=0.1)
            many.send()
            grants_until = partial(bisect, sorted(call[1] for call in many.receive()["calls"]))
            ahead = [grants_until(call[1]) - grants_until(call[0]) for call in run.calls]
            grants = grants_until(run.start + seconds) - grants_until(run.start)
            counts = [f"{count:.0f}" for count in (len(ahead), median(ahead), max(ahead))]
            title = f"{server}: {FENCELOCK[way]}"
            yield [title, body, f"{grants / seconds:,.0f}/s", *counts, f"{run.longest:.3f} s"]


def comparison(title: str, own: Times, peer: str, other: Times) -> list[str]:
    """Returns a row with the median of the rounds' ratios, which a slow round doesn't change."""
    ratio = median(median(a) / median(b) for a, b in zip(own, other, strict=True))
    micros = [median(one for part in times for one in part) / 1e3 for times in (own, other)]
    digits = 4 if ratio < 0.095 else 2
    medians = f"{micros[0]:.0f} against {micros[1]:.0f} µs"
    return [title, PEER_LOCKS[peer], f"{ratio:.{digits}f}", medians]


def start_driver(rig: Rig, url: str, language: str, lock: str) -> Process:
    driver = rig.driver(language, url, lock)
    driver.ask("prepare", "lock", f"bench/{language}-{lock}", 1)
    return driver


def cycles(url: str, pairs: list[tuple[str, str, str, str]], rounds: int) -> Rows:
    """Compares free locks. Rounds are short, so that all locks find the machine in one state."""
    keys = list(dict.fromkeys((language, lock) for _, language, *locks in pairs for lock in locks))
    times: dict[tuple[str, str], Times] = {key: [] for key in keys}
    with Rig() as rig:
        drivers = {key: start_driver(rig, url, *key) for key in keys}
        for driver in drivers.values():
            driver.ask("cycles", 3000)  # a virtual machine only compiles code that runs often
        for _ in range(rounds):
            for key in keys:
                times[key].append(drivers[key].ask("cycles", 60))
            keys.reverse()
    for title, language, own, peer in pairs:
        yield comparison(title, times[language, own], peer, times[language, peer])


def handovers(holder: Process, waiter: Process) -> list[int]:
    """Passes a lock back and forth, and returns the times from each release to the next grant."""
    times = []
    holder.ask("acquire")
    for _ in range(4):
        waiter.send("acquire")
        # redis-py polls every 100 ms, so a fixed delay would always end at the same point.
        released = holder.ask("release", random.randrange(20, 120))
        requested, acquired = waiter.receive()
        assert acquired > released, "both drivers held the lock"
        if requested < released:
            times.append(acquired - released)
        holder, waiter = waiter, holder
    holder.ask("release", 0)
    return times


def languages(rig: Rig, rounds: int) -> Rows:
    url = direct_url("Redis")
    yield ["fencelock", "The other lock", "Ratio", "Median times"]
    yield from cycles(url, ON_REDIS, 30 * rounds)
    locks = ("fencelock", "redis-py")
    pairs = [[start_driver(rig, url, "Python", lock) for _ in range(2)] for lock in locks]
    # The first round warms up.
    _, *measured = ([handovers(*pair) for pair in pairs] for _ in range(1 + 5 * rounds))
    own, other = map(list, zip(*measured, strict=True))
    yield comparison("Python, handover between 2 processes", own, "redis-py", other)


def curator(rig: Rig, rounds: int) -> Rows:
    """Yields the last row of `languages`, which needs other servers."""
    return cycles(direct_url("ZooKeeper"), ON_ZOOKEEPER, 10 * rounds)


def crowd(rig: Rig, rounds: int) -> Rows:
    """Shows the throughput and the longest successful wait of each crowd, from a single run.

    The bystander locks another name during the worst crowd. "Free after" is the time to get the
    lock once that crowd has left, capped at 5 s. Timeouts don't count as errors.
    """

    def run(*arguments: object) -> Any:
        with Rig() as own:
            return own.start(sys.executable, HERE / "crowd.py", *arguments).receive()

    yield ["Lock", *CROWDS, "Bystander", "Free after", "Errors"]
    for server, lock in [("Redis", "redis-py"), *product(PEERS, ["fencelock"])]:
        url = rig.link(server)
        runs = [run(url, lock, *sizes) for sizes in CROWDS.values()]
        rates, waits, bystanders, recoveries, errors = zip(*runs, strict=True)
        figures = [f"{one:,.0f}/s, {wait:.1f} s" for one, wait in zip(rates, waits, strict=True)]
        worst = [f"{max(bystanders) * 1e3:,.0f} ms", f"{max(recoveries):.1f} s", str(sum(errors))]
        yield [f"{server}: {lock}", *figures, *worst]


def replicas(rig: Rig, rounds: int) -> Rows:
    rig.add_replica()
    url = f"{rig.link('Redis')}?fl.replicas="
    workers = {value: rig.workers(PROCESSES, "callers.py", url + value) for value in ("0", "auto")}
    # The processes, the callers in each, and their work.
    loads = {
        "One caller, a free lock": (1, 1, 0.0),
        "48 callers, an empty critical section": (PROCESSES, CALLERS, 0.0),
        "48 callers, 5 ms of work": (PROCESSES, CALLERS, 0.005),
    }

    def run(key: tuple[str, str]) -> Run:
        processes, callers, work = loads[key[0]]
        return contend(workers[key[1]][:processes], "fencelock", callers, work)

    runs = in_rounds(list(product(loads, workers)), rounds, run)
    yield ["Load", "Throughput with `replicas=auto`, with `replicas=0` as 1"]
    for load in loads:
        yield [load, f"{rate(runs[load, 'auto']) / rate(runs[load, '0']):.2f}"]


def sentinel(rig: Rig, rounds: int) -> Rows:
    """Shows the median time of an acquire and its release, with Redisson as 1."""
    rig.add_replica()
    url = rig.add_sentinels()
    [peer] = rig.workers(1, "Callers.java", url)
    workers = {
        "fencelock": rig.workers(1, "callers.py", url)[0],
        "fencelock, `replicas=0`": rig.workers(1, "callers.py", f"{url}?fl.replicas=0")[0],
        "Redisson": peer,
    }

    def run(key: tuple[float, str]) -> Run:
        pause, title = key
        way = f"{title.partition(',')[0]} rests"
        return contend([workers[title]], way, 1, pause, 1.5 if pause else 0.5, warm_up=0.1)

    times = median_times(in_rounds(list(product(PAUSES.values(), workers)), 3 * rounds, run))
    yield ["A free lock under Sentinel", *workers]
    for load, pause in PAUSES.items():
        row, base = [times[pause, title] for title in workers], times[pause, "Redisson"]
        yield [load, *(f"{seconds / base:.2f} ({seconds * 1e3:.2f} ms)" for seconds in row)]


SECTIONS: dict[str, Callable[[Rig, int], Rows]] = {
    **{f"hot-{server.lower()}": partial(hot, server) for server in PEERS},
    "processes": processes,
    "mixed": mixed,
    "sale": sale,
    "lone": lone,
    "crowd": crowd,
    "replicas": replicas,
    "sentinel": sentinel,
    "languages": languages,
    "curator": curator,
}

with Rig() as rig:
    rows = list(SECTIONS[sys.argv[1]](rig, int(sys.argv[2])))
    lines = [f"| {' | '.join(row)} |" for row in rows]
    if len(rows) > 1:
        lines.insert(1, "|---|" + "--:|" * (len(rows[0]) - 1))
    if sys.argv[1] == "hot-redis":  # the first table over the link describes it for all
        lines += ["", rig.describe()]
    print("\n".join(lines))
