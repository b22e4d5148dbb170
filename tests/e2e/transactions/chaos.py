"""Sells out products while buyers are paused and killed, and while Redis loses its data.

usage: testkit run redis,postgresql,mariadb python tests/e2e/transactions/chaos.py [TABLE [MINUTES]]

TABLE is "sales" or "hot-sales". Without it, both run.
Fails unless every round sells out, and each safe way sells every unit exactly once. A run that
passes rewrites PostgreSQL's "sales" in results.md. The buyers' errors are in
target/chaos/TABLE.log.
"""

import os
import sys
import time
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path
from typing import IO
from urllib.parse import urlsplit

from crowd import UNITS, Crowd, Round
from shop import LANGUAGES, ROOT, java_buyer, new_shop, publish, table, version


@dataclass(frozen=True)
class Row:
    """A row of the published table."""

    title: str
    ways: tuple[str, ...]
    languages: tuple[str, ...] = ("python",)
    is_safe: bool = False
    has_faults: bool = True
    is_control: bool = False
    """True if the row must oversell, or the faults prove nothing."""


ROWS = [
    Row("`lock.transaction` in Python, Node and Java", ("transaction",), LANGUAGES, is_safe=True),
    Row("`@Locked(fence = true) @Transactional` in Spring", ("spring",), ("java",), is_safe=True),
    Row("`SELECT … FOR UPDATE`", ("for update",), is_safe=True),
    Row("the database's advisory lock", ("advisory lock",), is_safe=True),
    Row("a plain fencelock lock around the transaction", ("plain lock",), is_control=True),
    Row("Redisson's `RLock` with its watchdog, around the transaction", ("redisson",), ("java",)),
    Row("redis-py's `Lock` around the transaction", ("redis-py",)),
    Row(
        "`lease.transaction`, twice under one lease", ("two transactions",), LANGUAGES, is_safe=True
    ),
    Row(
        "`lock.transaction` and `lease.transaction` at random isolation levels",
        ("transaction at any level", "two transactions at any level"),
        is_safe=True,
    ),
    Row(
        "a plain fencelock lock inside the transaction, no faults",
        ("plain lock inside",),
        has_faults=False,
    ),
    Row(
        "redis-py's `Lock` inside the transaction, no faults",
        ("redis-py inside",),
        has_faults=False,
    ),
]
HOT_ROWS = [
    Row(
        "`lock.transaction` with turns, in Python and Java",
        ("turns in threads",),
        ("python", "java"),
        is_safe=True,
    ),
    Row(
        "`lock.transaction` with `fair=True`, in Python and Java",
        ("fair in threads",),
        ("python", "java"),
        is_safe=True,
    ),
    Row("group commit in Python", ("group commit in threads",), is_safe=True),
    Row("group commit in Spring", ("spring group commit in threads",), ("java",), is_safe=True),
    Row(
        "turns and group commit without the fence",
        ("plain turns in threads", "plain group commit in threads"),
        is_control=True,
    ),
]
# The rows and the default minutes of each table.
TABLES = {"sales": (ROWS, 10.0), "hot-sales": (HOT_ROWS, 3.5)}
PRINTED_LOG_LINES = 30
DATABASES = ["postgresql", "mariadb"]
Sales = dict[Row, list[Round]]


def print_end_of(log: IO[str]) -> None:
    lines = Path(log.name).read_text(errors="replace").splitlines()[-PRINTED_LOG_LINES:]
    print(f"The buyers' last errors, from {log.name}:", *lines, sep="\n  ", flush=True)


def play(kind: str, rows: list[Row], end: float, log: IO[str]) -> tuple[str, Sales]:
    """Runs all ways in turn on one database, so that they meet the same load."""
    # Each shop has its own Redis database, or its faults would hit the other shop too.
    server = urlsplit(os.environ["FENCELOCK_TEST_REDIS_URL"])
    locks = server._replace(path=f"/{1 + DATABASES.index(kind)}").geturl()
    turn = [(row, way, language) for row in rows for way in row.ways for language in row.languages]
    sales: Sales = defaultdict(list)
    with new_shop(kind) as shop, ExitStack() as stack:
        crowds = {
            one: stack.enter_context(closing(Crowd((one,), shop, locks, log))) for one in LANGUAGES
        }
        while not sales or time.monotonic() < end:
            for row, way, language in turn:
                outcome = crowds[language].sell_out(way, row.has_faults)
                sales[row].append(outcome)
                if complaint := outcome.complaint(row.is_safe):
                    print(f"BROKEN: {kind}, {language}, {way}: {complaint}", flush=True)
                    print(f"The errors of that round: {dict(outcome.errors)}", flush=True)
                    print_end_of(log)
            print(f"{kind}: {sum(map(len, sales.values()))} rounds", flush=True)
        return version(shop), sales


def figures(sales: Sales) -> str:
    lines = []
    for row, rounds in sales.items():
        errors = sum((one.errors for one in rounds), Counter[str]())
        kinds = ", ".join(f"{count} `{kind}`" for kind, count in errors.most_common())
        oversold = f"{sum(one.is_oversold for one in rounds)} of {len(rounds)}"
        sold = f"{sum(one.orders for one in rounds):,} of {UNITS * len(rounds):,}"
        lines.append([row.title, oversold, sold, kinds or "0"])
    return table(["The workers used", "Rounds that oversold", "Units sold", "Errors"], lines)


def details(database: str, sales: Sales) -> str:
    faults = sum((one.faults for rounds in sales.values() for one in rounds), Counter[str]())
    return (
        f"**{database}.** The test paused {faults['pause']:,} workers, killed {faults['kill']:,}, "
        f"and emptied Redis {faults['flush']:,} times.\n\n{figures(sales)}"
    )


def main(name: str, minutes: str = "") -> None:
    rows, default_minutes = TABLES[name]
    java_buyer()  # compiles before two threads need the class
    folder = ROOT / "target" / "chaos"
    folder.mkdir(parents=True, exist_ok=True)
    end = time.monotonic() + 60 * float(minutes or default_minutes)
    with (folder / f"{name}.log").open("w") as log, ThreadPoolExecutor() as threads:
        try:
            shops = dict(threads.map(lambda kind: play(kind, rows, end, log), DATABASES))
        except Exception:
            print_end_of(log)
            raise
    reports = [details(database, sales) for database, sales in shops.items()]
    print(*reports, sep="\n\n")
    total = {row: [one for sales in shops.values() for one in sales[row]] for row in rows}
    if broken := [
        row.title for row in rows if any(one.complaint(row.is_safe) for one in total[row])
    ]:
        sys.exit(f"these ways failed the audit: {'; '.join(broken)}")
    if not any(one.is_oversold for row in rows if row.is_control for one in total[row]):
        sys.exit("even the plain lock never oversold, so the faults prove nothing; run for longer")
    if name == "sales":
        publish(name, reports[0])


if __name__ == "__main__":
    for selected in sys.argv[1:2] or TABLES:
        main(selected, *sys.argv[2:])
