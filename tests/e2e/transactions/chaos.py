"""Sells out products while buyers are paused and killed, and while Redis loses its data.

usage: testkit run redis,postgresql,mariadb python tests/e2e/transactions/chaos.py [MINUTES]

Fails unless every round sells out, and each safe way sells every unit exactly once. A run that
passes rewrites the tables in results.md. The buyers' errors are in target/chaos/buyers.log.
"""

import os
import sys
import time
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import dataclass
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


CONTROL = Row("a plain fencelock lock around the transaction", ("plain lock",))
ROWS = [
    Row("`lock.transaction` in Python, Node and Java", ("transaction",), LANGUAGES, is_safe=True),
    Row("`@Locked(fence = true) @Transactional` in Spring", ("spring",), ("java",), is_safe=True),
    Row("`SELECT … FOR UPDATE`", ("for update",), is_safe=True),
    Row("the database's advisory lock", ("advisory lock",), is_safe=True),
    CONTROL,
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
DATABASES = ["postgresql", "mariadb"]
Sales = dict[Row, list[Round]]


def play(kind: str, end: float, log: IO[str]) -> tuple[str, Sales]:
    """Runs all ways in turn on one database, so that they meet the same load."""
    # Each shop has its own Redis database, or its faults would hit the other shop too.
    server = urlsplit(os.environ["FENCELOCK_TEST_REDIS_URL"])
    locks = server._replace(path=f"/{1 + DATABASES.index(kind)}").geturl()
    turn = [(row, way, language) for row in ROWS for way in row.ways for language in row.languages]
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
            print(f"{kind}: {sum(map(len, sales.values()))} rounds", flush=True)
        return version(shop), sales


def figures(sales: Sales) -> str:
    lines = []
    for row in ROWS:
        rounds = sales[row]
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


def main(minutes: float) -> None:
    java_buyer()  # compiles before two threads need the class
    folder = ROOT / "target" / "chaos"
    folder.mkdir(parents=True, exist_ok=True)
    end = time.monotonic() + 60 * minutes
    with (folder / "buyers.log").open("w") as log, ThreadPoolExecutor() as threads:
        shops = dict(threads.map(lambda kind: play(kind, end, log), DATABASES))
    report = "\n\n".join(details(database, sales) for database, sales in shops.items())
    print(report)
    total = {row: [one for sales in shops.values() for one in sales[row]] for row in ROWS}
    if broken := [
        row.title for row in ROWS if any(one.complaint(row.is_safe) for one in total[row])
    ]:
        sys.exit(f"these ways failed the audit: {'; '.join(broken)}")
    if not any(one.is_oversold for one in total[CONTROL]):
        sys.exit("even the plain lock never oversold, so the faults prove nothing; run for longer")
    publish("sales", report)


if __name__ == "__main__":
    main(float(sys.argv[1]) if len(sys.argv) > 1 else 10)
