"""Runs each kind of job at its usual size and at ten times that size, and compares the costs.

usage: growth.py [BACKEND...] [JOB...]

Linear growth gives a ratio of 10, and quadratic growth 100. The command fails above 30. It counts
processor time instead of real time, so other work on the machine matters little.

`holding.py` describes four more jobs, which measure the cost of holding leases.
"""

import json
import subprocess
import sys
import tempfile
from urllib.parse import urlsplit

import holding
from rig import HERE, TARGET, Rig, family

FACTOR = 10
MAX_RATIO = 30
# A row only fails if all these runs are above the ratio.
RUNS = 2
JOB_TIMEOUT = 600
# A smaller cost is mostly noise, so it counts as this much.
FLOORS = (0.01, 0.05, 1.0)
UNITS = ("s", "s", "MiB")
SIZES = {"leases": 500, "waiters": 200, "readers": 100, "names": 500, "list": 500, "closing": 500}
# Here each request reads or rewrites the entries of all holders of its name, as api.md says. These
# rows only fail if they are worse than quadratic.
QUADRATIC = {("file", "readers"), ("mongodb", "readers"), ("zookeeper", "readers")}
# The usual sizes fit each backend's speed, so that a job is neither too quick to measure nor slow.
SCALES = {"memory": 4, "quorum": 0.5, "mongodb": 0.3, "zookeeper": 0.3}
# The arguments of `testkit serve` for each server of a backend.
SERVERS = {
    "memory": [],
    "file": [],
    "redis": ["redis"],
    "cluster": ["redis cluster"],
    "quorum": ["redis"] * 3,
    "mongodb": ["single mongodb"],
    "zookeeper": ["single zookeeper"],
}


def start(rig: Rig, backend: str) -> tuple[str, list[int]]:
    """Returns the URL of a new backend, and the processes of its servers."""
    kits = [rig.start(TARGET / "debug/testkit", "serve", *it.split()) for it in SERVERS[backend]]
    urls = [kit.stdout.readline().decode().strip() for kit in kits if kit.stdout]
    if backend == "memory":
        urls = ["memory:"]
    elif backend == "file":
        urls = [f"file://{rig.enter_context(tempfile.TemporaryDirectory())}/locks"]
    elif backend == "quorum":
        urls = [f"redis-quorum://{','.join(urlsplit(url).netloc for url in urls)}/"]
    return urls[0], [pid for kit in kits for pid in family(kit.pid)]


def measure(url: str, job: str, size: int, servers: list[int]) -> list[float]:
    command = map(str, [sys.executable, HERE / "growth_job.py", url, job, size, *servers])
    output = subprocess.check_output(list(command), timeout=JOB_TIMEOUT)
    return [max(cost, floor) for cost, floor in zip(json.loads(output), FLOORS, strict=True)]


def compare(backend: str, url: str, job: str, servers: list[int]) -> bool:
    """Prints the row of one job. Returns True if it has run, and no cost grows too fast."""
    size = round(SIZES[job] * SCALES.get(backend, 1))
    limit = MAX_RATIO * (FACTOR if (backend, job) in QUADRATIC else 1)
    for _ in range(RUNS):
        try:
            usual, large = [measure(url, job, count, servers) for count in (size, size * FACTOR)]
        except subprocess.SubprocessError:
            print(f"| {backend} | {job} | {size:,} | | | | **failed** |", flush=True)
            return False
        ratios = [more / less for less, more in zip(usual, large, strict=True)]
        if max(ratios) <= limit:
            break
    cells = [f"{r:.1f} ({c:.2f} {unit})" for r, c, unit in zip(ratios, large, UNITS, strict=True)]
    growth = "linear" if max(ratios) <= MAX_RATIO else "quadratic, as documented"
    growth = growth if max(ratios) <= limit else "**too fast**"
    print(f"| {backend} | {job} | {size:,} | {' | '.join(cells)} | {growth} |", flush=True)
    return max(ratios) <= limit


def compare_all(backends: list[str], jobs: list[str]) -> list[str]:
    """Prints the table of processor times and memory, and returns its faults."""
    if not jobs:
        return []
    print("Each cell has the ratio, and the cost at ten times the usual size.\n")
    print("| Backend | Job | Usual size | Client's time | Servers' time | Memory | Growth |")
    print("|---|---|--:|--:|--:|--:|---|", flush=True)
    failed = []
    for backend in backends:
        with Rig() as rig:
            url, servers = start(rig, backend)
            for job in jobs:
                if (backend, job) == ("quorum", "readers"):
                    continue  # a quorum has none
                if not compare(backend, url, job, servers):
                    failed.append(f"{job} on {backend}: it fails, or grows faster than its size")
    print()
    return failed


def main(words: list[str]) -> None:
    all_jobs = [*SIZES, *holding.JOBS]
    if set(words) - {*SERVERS, *all_jobs}:
        sys.exit(f"expected backends ({', '.join(SERVERS)}) or jobs ({', '.join(all_jobs)})")
    backends = [word for word in words if word in SERVERS] or list(SERVERS)
    jobs = [word for word in words if word in all_jobs] or all_jobs
    failed = compare_all(backends, [job for job in jobs if job in SIZES])
    failed += holding.run(backends, jobs)
    if failed:
        sys.exit("\n".join(["these jobs have failed:", *failed]))


if __name__ == "__main__":
    main(sys.argv[1:])
