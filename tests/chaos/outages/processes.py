"""The processes of `table.py`: the test kit's servers, and the workers of each library."""

import os
import socket
import subprocess
import sys
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from itertools import count
from pathlib import Path
from typing import IO
from urllib.parse import urlsplit

from history import Event

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
HANG_TIMEOUT = 120
WORKER_IDS = count()


def wait_until(what: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + HANG_TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.1)


class Program:
    """A process that takes requests as lines, and ends with its input."""

    def __init__(self, *command: str | Path) -> None:
        pipe = subprocess.PIPE
        self.process = subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True)
        assert self.process.stdin
        assert self.process.stdout
        self.input, self.output = self.process.stdin, self.process.stdout

    def send(self, request: str) -> None:
        print(request, file=self.input, flush=True)

    def close(self) -> None:
        self.input.close()
        try:
            assert self.process.wait(HANG_TIMEOUT) == 0, f"{self.process.args!r} failed"
        finally:
            self.process.kill()


def start_java(*arguments: str) -> Program:
    built = ROOT / "target/interop"
    classpath = f"{built}/classes:{(built / 'classpath').read_text().strip()}"
    options = ["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "--enable-native-access=ALL-UNNAMED"]
    return Program("java", *options, "-cp", classpath, *arguments)


class Servers(Program):
    """A deployment of the test kit."""

    def __init__(self, *arguments: str) -> None:
        super().__init__(os.environ["FENCELOCK_TEST_KIT"], "serve", *arguments)
        self.url = self.output.readline().strip()
        assert self.url, f"can't serve {arguments}"

    def request(self, request: str) -> None:
        self.send(request)
        assert self.output.readline() == "ok\n", f"the request {request!r} failed"


class Worker(ABC):
    """A client of one library, which adds its events to a list. See worker.py."""

    def __init__(self, requests: IO[str], output: IO[str], events: list[Event]) -> None:
        self.id, self.events = next(WORKER_IDS), events
        self.requests, self.output = requests, output
        self.reader = threading.Thread(target=self.read, daemon=True)
        self.reader.start()

    def read(self) -> None:
        for line in self.output:
            microseconds, kind, name, error = line.rstrip("\n").split(" ", 3)
            self.events.append(Event(int(microseconds) / 1e6, kind, name, self.id, error))

    def send(self, request: str) -> None:
        print(request, file=self.requests, flush=True)

    def start(self, request: str, name: str) -> None:
        self.events.append(Event(time.time(), request, name, self.id))
        self.send(f"{request} {name}")

    def has_reported(self, name: str, *kinds: str) -> bool:
        return any(e.worker == self.id and e.name == name and e.kind in kinds for e in self.events)

    def stop(self) -> None:
        """Tells the worker to finish its running blocks and to exit."""
        self.requests.close()

    @abstractmethod
    def close(self) -> None:
        """Stops the worker, and waits for its exit."""


class ProcessWorker(Worker):
    """A worker with its own process."""

    def __init__(self, library: str, url: str, events: list[Event]) -> None:
        if library == "Curator":
            self.program = start_java("CuratorWorker", urlsplit(url).netloc)
        else:
            self.program = Program(sys.executable, HERE / "worker.py", library, url)
        self.is_killed = False
        super().__init__(self.program.input, self.program.output, events)

    def close(self) -> None:
        if not self.is_killed:
            self.program.close()
        self.reader.join()

    def kill(self) -> None:
        self.is_killed = True
        self.program.process.kill()
        self.program.process.wait()


class HostedWorker(Worker):
    """A worker in a running JVM. See RedissonWorker.java."""

    def __init__(self, jvm: Program, events: list[Event]) -> None:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            listener.settimeout(HANG_TIMEOUT)
            jvm.send(str(listener.getsockname()[1]))
            self.socket, _ = listener.accept()
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
        super().__init__(self.socket.makefile("w"), self.socket.makefile(), events)

    def stop(self) -> None:
        if not self.requests.closed:
            super().stop()
            self.socket.shutdown(socket.SHUT_WR)

    def close(self) -> None:
        self.stop()
        self.reader.join(HANG_TIMEOUT)
        assert not self.reader.is_alive(), "a worker in the JVM doesn't stop"
        self.output.close()
        self.socket.close()
