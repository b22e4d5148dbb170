"""Operates one lock in Python for the benchmark.

usage: driver.py URL LOCK

A driver reads commands as lines of JSON, and replies to each with one line. All times are
nanoseconds of the system's monotonic clock. The drivers in Node and Java only know `cycles`.

["cycles", N]    replies with the duration of each of N cycles of acquire and release
["acquire", 0]   replies with the times before and after the acquire
["release", MS]  sleeps for MS milliseconds, and replies with the time before the release
"""

import contextlib
import json
import sys
import time

import fencelock
import redis

TTL = 30
Lock = contextlib.AbstractContextManager[object]
now = time.monotonic_ns


def connect(url: str, kind: str) -> Lock:
    """Creates each lock as its manual shows, with the same ttl."""
    if kind == "fencelock":
        return fencelock.connect(url).lock("bench/python", ttl=TTL)
    if kind == "redis-py":
        lock: Lock = redis.Redis.from_url(url).lock("bench/redis-py", timeout=TTL)
        return lock
    sys.exit(f"unknown lock {kind}")


def cycles(lock: Lock, count: int) -> list[int]:
    times = []
    for _ in range(count):
        start = now()
        with lock:
            pass
        times.append(now() - start)
    return times


def main(url: str, kind: str) -> None:
    lock = connect(url, kind)
    held = contextlib.ExitStack()
    for line in sys.stdin:
        command, number = json.loads(line)
        reply: object
        if command == "acquire":
            requested = now()
            held.enter_context(lock)
            reply = [requested, now()]
        elif command == "release":
            time.sleep(number / 1e3)
            reply = now()
            held.close()
        else:
            reply = cycles(lock, number)
        print(json.dumps(reply), flush=True)


main(*sys.argv[1:])
