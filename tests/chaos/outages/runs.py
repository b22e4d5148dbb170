"""The servers and the workers of one row, and the load that they are under during its fault."""

import threading
import time
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from functools import partial

from history import Event
from processes import HostedWorker, ProcessWorker, Servers, Worker, start_java, wait_until
from sentinel import Deployment

PEERS = {"Redis": "redis-py", "MongoDB": "findAndModify", "ZooKeeper": "Curator"}
WORKERS = 3
NAMES = ["a", "b", "c", "d"]
SLOW_NAMES = NAMES[:2]
# The seconds after which a short-lived worker is replaced.
CHURN_INTERVAL = 2
# The seconds that a stopping worker gives its waiting threads. Without them, Redisson often shuts
# down just as it gets a lock, and the ttl of that lock hides the cost of the fault.
LINGER = 2


class Run[W: Worker](ABC):
    """The workers of fencelock and of a peer. Each library has its own keys on the same servers."""

    def __init__(self, peer: str, stack: ExitStack) -> None:
        self.stack = stack
        self.events: dict[str, list[Event]] = {"fencelock": [], peer: []}
        self.workers = [worker for _ in range(WORKERS) for worker in self.start_pair()]
        self.fault_start = self.outage = 0.0
        self.take_free_locks("acquire", "first")

    @abstractmethod
    def start_worker(self, library: str) -> W:
        """Starts a worker, which connects in the background."""

    def start_pair(self) -> list[W]:
        """Starts one worker of each library."""
        return [self.stack.enter_context(closing(self.start_worker(name))) for name in self.events]

    def take_free_locks(self, request: str, prefix: str) -> None:
        for worker in self.workers:
            worker.start(request, f"{prefix}-{worker.id}")
        for worker in self.workers:
            name = f"{prefix}-{worker.id}"
            wait_until(name, partial(worker.has_reported, name, "released", "lost", "failed"))

    def contend(self, workers: Sequence[Worker]) -> None:
        for worker in workers:
            for name in NAMES:
                worker.start("loop", name)

    def wait_for_turns(self) -> None:
        """Waits until each busy lock has had enough new holders to go through its queue twice."""
        start = time.time()

        def has_turns(events: list[Event]) -> bool:
            turns = Counter(e.name for e in events if e.kind == "enter" and e.time > start)
            return all(turns[name] >= 2 * WORKERS for name in NAMES)

        for library, events in self.events.items():
            wait_until(f"new holders of {library}", partial(has_turns, events))

    def begin_fault(self, slow_workers: Sequence[Worker]) -> None:
        """Makes some of the running blocks take long."""
        for worker in slow_workers:
            for name in SLOW_NAMES:
                worker.send(f"slow {name}")
        self.fault_start = time.time()

    def end_outage(self) -> None:
        self.outage = time.time() - self.fault_start


class KitRun(Run[ProcessWorker]):
    """A run on a deployment of the test kit."""

    def __init__(self, size: str, backend: str, stack: ExitStack) -> None:
        self.servers = stack.enter_context(closing(Servers(size, backend.lower())))
        super().__init__(PEERS[backend], stack)

    def start_worker(self, library: str) -> ProcessWorker:
        return ProcessWorker(library, self.servers.url, self.events[library])

    def interrupt(self, outage: Callable[[], None]) -> None:
        """Runs an outage while all locks are busy, and some of their blocks take long."""
        self.contend(self.workers)
        self.wait_for_turns()
        self.begin_fault(self.workers)
        outage()
        self.end_outage()
        self.wait_for_turns()


class SentinelRun(Run[Worker]):
    """A run next to Redisson, in which the last worker of each library is replaced all the time."""

    def __init__(self, stack: ExitStack) -> None:
        self.servers = Deployment(stack)
        self.jvm = stack.enter_context(closing(start_java("RedissonWorker", self.servers.url)))
        self.workers_lock = threading.Lock()
        super().__init__("Redisson", stack)

    def start_worker(self, library: str) -> Worker:
        worker: Worker
        if library == "Redisson":
            worker = HostedWorker(self.jvm, self.events[library])
        else:
            worker = ProcessWorker("fencelock-with", self.servers.url, self.events[library])
        worker.send(f"linger {LINGER}")
        return worker

    def replace_pairs(self, count: int) -> None:
        """Tells the last workers to stop, and starts their successors at once."""
        with self.workers_lock:
            for _ in range(2 * count):
                self.workers.pop().stop()
            successors = [worker for _ in range(count) for worker in self.start_pair()]
            self.contend(successors)
            self.workers += successors

    def drain_workers(self) -> None:
        """Replaces all workers but the first of each library."""
        self.replace_pairs(WORKERS - 1)

    def choose_survivors(self) -> list[Worker]:
        """Returns the pair that a drain spares. It never has the holder of the last name."""
        for first, events in enumerate(self.events.values()):
            entry = max(e for e in events if e.kind == "enter" and e.name == NAMES[-1])
            pair = self.workers[first], self.workers[first + 2]
            if pair[0].id == entry.worker:
                self.workers[first + 2], self.workers[first] = pair
        return self.workers[:2]

    def churn(self, is_over: threading.Event) -> None:
        while not is_over.wait(CHURN_INTERVAL):
            self.replace_pairs(1)

    @contextmanager
    def under_load(self, drains: bool = False) -> Iterator[None]:
        """Keeps all locks busy around a fault, until the servers and the locks have recovered."""
        self.contend(self.workers)
        is_over = threading.Event()
        with ThreadPoolExecutor(1) as thread:
            churn = thread.submit(self.churn, is_over)
            try:
                self.wait_for_turns()
                with self.workers_lock:
                    # A long block would keep a drained worker alive until after the failover.
                    self.begin_fault(self.choose_survivors() if drains else self.workers)
                yield
                self.servers.settle()
                self.wait_for_turns()
            finally:
                is_over.set()
                churn.result()
