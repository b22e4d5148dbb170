"""A shop with threads that take two locks at a time, in the same order. See test_deadlocks.py."""

import random
import sys
from concurrent.futures import ThreadPoolExecutor

import fencelock

url, sales = sys.argv[1], int(sys.argv[2])
with fencelock.connect(url) as client, ThreadPoolExecutor(8) as threads:

    def sell(_: int) -> None:
        first, second = sorted(random.sample(range(20), 2))
        with client.lock(f"shop/{first:02}"), client.lock(f"shop/{second:02}"):
            pass

    for _ in threads.map(sell, range(sales)):
        pass
