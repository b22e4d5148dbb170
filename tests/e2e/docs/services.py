"""Runs a recipe as a service, so that a test can stop, kill or cancel it during its work."""

import contextlib
import os
import re
import shutil
import signal
import subprocess
import sys
import time
import uuid
from collections.abc import Callable
from pathlib import Path

import fencelock
import programs

Process = subprocess.Popen[bytes]

# A panic shows as Rust's message, as PyO3's exception, or as an internal error.
PANIC = re.compile("panicked|PanicException|bug in fencelock")


def wait_until(condition: Callable[[], object], limit: float = programs.LIMIT) -> None:
    end = time.monotonic() + limit
    while not condition():
        assert time.monotonic() < end, "the expected state never came"
        time.sleep(0.01)


def with_ttl(code: str, ttl: int) -> str:
    """Returns the code with another ttl for all of its locks, in the unit of its language."""
    code = re.sub(r"(\.lock\('[^']*')\)", rf"\1, {{ ttl: {ttl} }})", code)
    return re.sub(r'(\.lock\(f?"[^"]*")(, ttl=[\d.]+)?', rf"\1, ttl={ttl}", code)


class Service:
    """A folder with a recipe, and the processes that run it.

    The recipe's work is `work` of stubs/steps.py, which reports "begin", waits for `proceed`, and
    reports "end". `rival` is another host's client.
    """

    def __init__(self, folder: Path) -> None:
        shutil.copytree(programs.STUBS, folder, dirs_exist_ok=True)
        (folder / "events").touch()
        (folder / "log").touch()
        self.folder = folder
        self.prefix = f"{uuid.uuid4().hex}:"
        self.url = f"{programs.server('redis')}?fl.prefix={self.prefix}"
        self.rival = fencelock.connect(self.url)
        self.processes: list[Process] = []
        self.servers: list[Process] = []

    def write(self, file: str, *parts: str) -> None:
        """Writes a program whose locks are on the tests' Redis, below this service's prefix."""
        code = re.sub(r"(?<=connect\(.)redis://127\.0\.0\.1/", self.url, "\n".join(parts))
        code = code.replace('"redis://127.0.0.1/"', repr(programs.server("redis")))
        (self.folder / file).write_text(code)

    def start(self, *command: str) -> Process:
        with (self.folder / "log").open("a") as log:
            process = subprocess.Popen(
                command, cwd=self.folder, stdout=log, stderr=log, start_new_session=True
            )
        self.processes.append(process)
        return process

    def serve(self, *command: str) -> Process:
        """Starts an application server. `close` stops it with TERM, so that its exit runs too."""
        self.servers.append(self.start(*command))
        return self.servers[-1]

    def python(self, *arguments: str) -> Process:
        return self.start(sys.executable, *arguments)

    def log(self) -> str:
        """Returns the output of all processes."""
        return (self.folder / "log").read_text(errors="replace")

    def reports(self) -> list[list[str]]:
        """Returns each event with the id of its process."""
        return [line.split() for line in (self.folder / "events").read_text().splitlines()]

    def events(self, *kinds: str) -> list[str]:
        return [event for event, _ in self.reports() if event in kinds]

    def wait_for(self, event: str, count: int = 1) -> int:
        """Waits until the event has happened that often, and returns the id of its process."""
        wait_until(lambda: len(self.events(event)) >= count)
        return [int(pid) for found, pid in self.reports() if found == event][count - 1]

    def proceed(self) -> None:
        """Lets the running work end, and all later work too."""
        (self.folder / "proceed").touch()

    def fail(self) -> None:
        """Lets the running or the next work raise ConnectionError."""
        (self.folder / "fail").touch()

    def state(self, name: str) -> str:
        return self.rival.inspect(name).state

    def stop_servers(self) -> None:
        self.proceed()
        for server in self.servers:
            server.terminate()
            server.wait(programs.LIMIT)

    def close(self) -> None:
        """Ends all processes, and fails if any has logged a panic."""
        try:
            self.stop_servers()
        finally:
            for process in self.processes:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
                process.wait()
            self.rival.close()
            print(self.reports(), self.log(), sep="\n")  # pytest shows this after a failure
        assert not PANIC.search(self.log()), "the log shows a panic"
