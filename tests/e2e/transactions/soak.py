"""Python, Node and Java sell the same products for a long time, under random faults.

usage: testkit run redis,postgresql python tests/e2e/transactions/soak.py [MINUTES]

Fails if a unit is sold twice, or if the memory or the descriptors of a buyer keep growing.
"""

import os
import sys
import time
from collections import Counter
from contextlib import closing
from pathlib import Path
from statistics import median

from crowd import UNITS, Crowd, Round
from shop import LANGUAGES, ROOT, new_shop, table

MAX_MEMORY_GROWTH = 1.1
MAX_NEW_DESCRIPTORS = 2
# A heap that grows until its first collection would hide a leak, or look like one.
FIXED_HEAPS = {
    "JAVA_TOOL_OPTIONS": "-Xms64m -Xmx64m -XX:+AlwaysPreTouch -XX:+UseSerialGC",
    # V8 only collects its old generation after thousands of sales, which can be the whole run.
    "NODE_OPTIONS": "--max-semi-space-size=1 --expose-gc "
    "--import=data:text/javascript,setInterval(gc,5000).unref()",
}


def usage(pid: int) -> tuple[float, int]:
    """Returns the anonymous memory of a process in MiB, and the number of its descriptors."""
    process = Path(f"/proc/{pid}")
    # The kernel may drop the pages of files, which would hide a leak.
    resident, of_files = (process / "statm").read_text().split()[1:3]
    pages = int(resident) - int(of_files)
    return pages * os.sysconf("SC_PAGESIZE") / 2**20, len(list((process / "fd").iterdir()))


def quarter(samples: list[tuple[float, int]], number: int) -> tuple[float, float]:
    """Returns the medians of one quarter of the samples. The first has the number 1."""
    memory, descriptors = zip(
        *samples[(number - 1) * len(samples) // 4 : number * len(samples) // 4], strict=True
    )
    return median(memory), median(descriptors)


def main(minutes: float) -> None:
    os.environ.update(FIXED_HEAPS)
    locks, folder = os.environ["FENCELOCK_TEST_REDIS_URL"], ROOT / "target" / "chaos"
    folder.mkdir(parents=True, exist_ok=True)
    rounds: list[Round] = []
    samples: dict[str, list[tuple[float, int]]] = {language: [] for language in LANGUAGES}
    with (
        (folder / "soak.log").open("w") as log,
        new_shop("postgresql") as shop,
        closing(Crowd(LANGUAGES, shop, locks, log, size=6, spared=len(LANGUAGES))) as crowd,
    ):
        end = time.monotonic() + 60 * minutes
        while len(rounds) < 4 or time.monotonic() < end:
            rounds.append(crowd.sell_out("transaction", has_faults=True))
            if complaint := rounds[-1].complaint(is_safe=True):
                sys.exit(f"round {len(rounds)}: {complaint}")
            for language, buyer in zip(LANGUAGES, crowd.buyers, strict=False):
                samples[language].append(usage(buyer.pid))

    rows, leaks = [], []
    for language, own in samples.items():
        (memory, descriptors), (last_memory, last_descriptors) = quarter(own, 2), quarter(own, 4)
        in_mib = f"{memory:.1f} MiB, then {last_memory:.1f} MiB"
        rows.append([language.title(), in_mib, f"{descriptors:.0f}, then {last_descriptors:.0f}"])
        if (
            last_memory > memory * MAX_MEMORY_GROWTH
            or last_descriptors > descriptors + MAX_NEW_DESCRIPTORS
        ):
            leaks.append(language)
    faults = sum((one.faults for one in rounds), Counter[str]())
    errors = sum(one.errors.total() for one in rounds)
    report = (
        f"In {minutes:g} minutes, {len(rounds) * UNITS:,} units were sold once each, with "
        f"{errors:,} errors. The test paused {faults['pause']:,} workers,\nkilled "
        f"{faults['kill']:,}, emptied Redis {faults['flush']:,} times, and cut its connections "
        f"{faults['cut']:,} times.\n\n{table(['Worker', 'Memory', 'Descriptors'], rows)}"
    )
    print(report)
    if leaks:
        sys.exit(f"memory or descriptors grow in {', '.join(leaks)}")


if __name__ == "__main__":
    main(float(sys.argv[1]) if len(sys.argv) > 1 else 30)
