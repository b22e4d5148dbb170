"""The Python process of the test with all languages. See test_one_lock.py."""

import signal
import sys
import time
from pathlib import Path

import fencelock

url, name, rounds, file, limit, ttl_ms, work_ms = sys.argv[1:]
with fencelock.connect(url) as client, Path(file).open("a") as turns:
    signal.signal(signal.SIGTERM, lambda *_: client.close())
    lock = client.lock(name, limit=int(limit) or None, shared=limit == "0", ttl=int(ttl_ms) / 1000)
    print("ready", flush=True)
    sys.stdin.read()
    for _ in range(int(rounds)):
        with lock as lease:
            print("python", lease.token, file=turns, flush=True)
            time.sleep(int(work_ms) / 1000)
            print("python", "closed" if client.closed else "end", file=turns, flush=True)
