"""Measures what the holders of long leases cost the service's own writes on MongoDB.

Each round sends the same writes without a holder, and next to clients that each hold one lease. The
server's processor time varies less than the throughput if the machine has other work.
"""

import time
from contextlib import ExitStack
from statistics import median, quantiles
from typing import Any

import fencelock
import pymongo
from growth import start
from pymongo.collection import Collection
from rig import Rig

ROUNDS = 15
HOLDERS = (1, 8)
DOCUMENTS = 500
# By this age, a client reads its lease in each second.
WATCH_SECONDS = 1.5


def update_singly(stock: Collection[Any]) -> None:
    for number in range(DOCUMENTS):
        stock.update_one({"_id": number}, {"$inc": {"count": 1}})


def update_in_batches(stock: Collection[Any]) -> None:
    for _ in range(10):
        stock.update_many({}, {"$inc": {"count": 1}})


def processor_seconds(pids: list[int]) -> float:
    # This is Linux's id for the CPU clock of a process, which is finer than /proc/PID/stat.
    return sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)


def measure(url: str, pids: list[int], stock: Collection[Any], holders: int) -> list[float]:
    """Returns the server's processor time for each kind of write."""
    with ExitStack() as stack:
        for number in range(holders):
            client = stack.enter_context(fencelock.connect(url))
            stack.enter_context(client.lock(f"leader/{number}", timeout=30))
        time.sleep(WATCH_SECONDS)
        costs = []
        for writes in update_singly, update_in_batches:
            before = processor_seconds(pids)
            writes(stock)
            costs.append(processor_seconds(pids) - before)
        return costs


def main() -> None:
    with Rig() as rig:
        url, pids = start(rig, "mongodb")
        stock = rig.enter_context(pymongo.MongoClient[Any](url)).shop.stock
        stock.insert_many({"_id": number} for number in range(DOCUMENTS))
        rounds = [
            {it: measure(url, pids, stock, it) for it in (0, *HOLDERS)} for _ in range(ROUNDS)
        ]
    print("Each cell has the median ratio to no holder, and its quartiles.\n")
    print("| Holding clients | Single updates | Updates in batches |\n|--:|--:|--:|")
    for holders in HOLDERS:
        cells = []
        for kind in 0, 1:
            ratios = [costs[holders][kind] / costs[0][kind] for costs in rounds]
            low, _, high = quantiles(ratios)
            cells.append(f"{median(ratios):.2f} ({low:.2f} to {high:.2f})")
        print(f"| {holders} | {' | '.join(cells)} |")


if __name__ == "__main__":
    main()
