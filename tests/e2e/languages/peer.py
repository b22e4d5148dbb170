"""The Python process of the test with all languages. See test_one_lock.py."""

import sys
import time
from pathlib import Path

import fencelock

url, name, rounds, file, limit = sys.argv[1:]
with fencelock.connect(url) as client, Path(file).open("a") as turns:
    lock = client.lock(name, limit=int(limit) or None, shared=limit == "0")
    print("ready", flush=True)
    sys.stdin.read()
    for _ in range(int(rounds)):
        with lock as lease:
            print("python", lease.token, file=turns, flush=True)
            time.sleep(0.001)
            print("python end", file=turns, flush=True)
