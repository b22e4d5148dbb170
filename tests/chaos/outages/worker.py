"""A worker of the table of outages. OutageWorker.java does the same in Java.

usage: worker.py LIBRARY URL

Each input line is a request:
  loop NAME      a new thread takes the lock again and again
  acquire NAME   a new thread takes the lock once
  try NAME       the same without waiting; the name is free, so "busy" is a failure
  slow NAME      a block that is running now takes 10 s longer
  extra SECONDS  such a block takes this much longer instead
  linger SECONDS at the end of the input, the threads that wait get this time to finish

Each output line is an event: MICROSECONDS enter|exit|released|lost|failed NAME [ERROR].
At the end of its input, the worker finishes its running blocks. It then exits normally, although
some of its threads still wait for a lock.
"""

import logging
import os
import sys
import threading
import time
import uuid
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any
from urllib.parse import urlsplit

import fencelock

TTL = 30
WORK = 0.3
SLOW_WORK = 10
PAUSE = 0.05
PAUSE_AFTER_ERROR = 1
POLL_INTERVAL = 0.1

Release = Callable[[], object]
# Takes a name and whether to wait. Returns None if the lock is busy.
Acquire = Callable[[str, bool], Release | None]


class DocumentLostError(Exception):
    """The lock's document no longer names its holder."""


def connect_fencelock(url: str, ends_block: bool = False) -> Acquire:
    logging.getLogger("fencelock").setLevel(logging.ERROR)
    client = fencelock.connect(url)

    def acquire(name: str, waits: bool) -> Release | None:
        lease = client.lock(name).acquire() if waits else client.lock(name).try_acquire()
        if lease is None:
            return None
        # In an outage, `release` waits, whereas the end of a block leaves it to the background.
        return partial(lease.__exit__, None, None, None) if ends_block else lease.release

    return acquire


def connect_redis_py(url: str) -> Acquire:
    import redis

    parts = urlsplit(url)
    hosts = [("127.0.0.1", int(host.split(":")[1])) for host in parts.netloc.split(",")]
    if parts.scheme == "redis":
        client = redis.Redis(*hosts[0])
    else:
        client = redis.Sentinel(hosts).master_for(parts.path[1:])

    def acquire(name: str, waits: bool) -> Release | None:
        lock = client.lock(name, timeout=TTL)
        return lock.release if lock.acquire(blocking=waits) else None

    return acquire


def connect_pymongo(url: str) -> Acquire:
    import pymongo

    locks = pymongo.MongoClient[dict[str, Any]](url, w="majority").shop.locks

    def acquire(name: str, waits: bool) -> Release | None:
        owner = uuid.uuid4().hex

        def release() -> None:
            if not locks.delete_one({"_id": name, "owner": owner}).deleted_count:
                raise DocumentLostError

        while True:
            now = datetime.now(UTC)
            take = {"$set": {"owner": owner, "until": now + timedelta(seconds=TTL)}}
            try:
                locks.find_one_and_update({"_id": name, "until": {"$lt": now}}, take, upsert=True)
            except pymongo.errors.DuplicateKeyError:
                if not waits:
                    return None
                time.sleep(POLL_INTERVAL)
            else:
                return release

    return acquire


# Each peer is imported late, so that fencelock's workers start quickly.
LIBRARIES: dict[str, Callable[[str], Acquire]] = {
    "fencelock": connect_fencelock,
    "fencelock-with": partial(connect_fencelock, ends_block=True),
    "redis-py": connect_redis_py,
    "findAndModify": connect_pymongo,
}


def report(kind: str, name: str, error: str = "") -> None:
    os.write(1, f"{time.time_ns() // 1000} {kind} {name} {error:.300}\n".encode())


def connect_with_retries(library: str, url: str) -> Acquire:
    while True:
        try:
            return LIBRARIES[library](url)
        except fencelock.Unavailable as error:
            report("failed", "connect", repr(error))
            time.sleep(PAUSE_AFTER_ERROR)


class Worker:
    """Runs blocks under the locks of one client."""

    def __init__(self, acquire: Acquire) -> None:
        self.acquire = acquire
        self.held: set[str] = set()
        self.slow: set[str] = set()
        self.slow_work = SLOW_WORK
        self.is_stopping = self.is_exiting = False

    def run(self) -> None:
        threads, linger = [], 0
        for line in sys.stdin:
            request, name = line.split()
            if request == "slow":
                self.slow.add(name)
            elif request == "extra":
                self.slow_work = int(name)
            elif request == "linger":
                linger = int(name)
            else:
                thread = threading.Thread(target=self.take_turns, args=(request, name), daemon=True)
                thread.start()
                threads.append(thread)
        self.is_stopping = True
        deadline = time.monotonic() + linger
        for thread in threads:
            thread.join(max(0, deadline - time.monotonic()))
        while self.held:
            time.sleep(0.001)
        self.is_exiting = True

    def take_turns(self, request: str, name: str) -> None:
        while not self.is_stopping:
            try:
                self.take_turn(name, waits=request != "try")
            # redis-py's LockNotOwnedError proves no loss, because a repeated release raises it too.
            except (fencelock.LockLost, DocumentLostError) as error:
                report("lost", name, repr(error))
            except Exception as error:
                if self.is_exiting:
                    return
                report("failed", name, repr(error))
                time.sleep(PAUSE_AFTER_ERROR)
            self.held.discard(name)
            if request != "loop":
                return
            time.sleep(PAUSE)

    def take_turn(self, name: str, waits: bool) -> None:
        release = self.acquire(name, waits)
        if release is None:
            raise RuntimeError("a free lock was busy")
        self.held.add(name)
        if self.is_stopping:
            release()
            return
        self.slow.discard(name)
        report("enter", name)
        time.sleep(WORK)
        if name in self.slow:
            time.sleep(self.slow_work)
        report("exit", name)
        release()
        report("released", name)


if __name__ == "__main__":
    Worker(connect_with_retries(*sys.argv[1:])).run()
