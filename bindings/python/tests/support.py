"""Shared parts of the tests: waiting for a state, other processes, a separate Redis server."""

import contextlib
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from typing import IO

HANG_TIMEOUT = 60.0
"""Seconds after which an immediate event counts as missing. Machines are busy."""
MAX_LATENESS = 1.9
"""Seconds by which a busy machine may be late. A request to a silent server takes longer."""
QUICK = os.environ.get("FENCELOCK_TEST_TIER", "quick") == "quick"
"""True if only the quick tier runs. Its tests must pass even if a process stalls for seconds."""
ENDED_DAEMON = (
    'fencelock ends a daemon thread, because the process is exiting: lock "a": the wait was '
    "cancelled. Stop and join that thread before the exit, or in an `atexit` function\n"
)
"""The standard error of a program whose log handler never gets its lock during the exit."""


def wait_until(condition: Callable[[], object], limit: float = HANG_TIMEOUT) -> None:
    """Waits until the condition is true."""
    end = time.monotonic() + limit
    while not condition():
        assert time.monotonic() < end, "the expected state never came"
        time.sleep(0.002)


class Program:
    """A Python program in a separate process. The test talks to it line by line."""

    def __init__(self, code: str, *args: str) -> None:
        # Warnings count, because a clean program writes nothing to its standard error.
        self._start(sys.executable, "-W", "default", "-c", code, *args)

    def _start(self, *command: str) -> None:
        self.process = subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            bufsize=1,
            start_new_session=True,
        )

    @classmethod
    def of(cls, *command: str) -> Program:
        """Starts any program."""
        program = cls.__new__(cls)
        program._start(*command)
        return program

    def line(self) -> str:
        """Returns the next line of output."""
        line = _pipe(self.process.stdout).readline().rstrip("\n")
        if not line:
            _, errors = self.process.communicate(timeout=HANG_TIMEOUT)
            raise AssertionError(f"ended with {self.process.returncode}: {errors}")
        return line

    def say(self, line: str) -> None:
        """Writes a line to the input of the program."""
        _pipe(self.process.stdin).write(line + "\n")

    def send(self, number: signal.Signals) -> None:
        """Sends a signal to the program."""
        self.process.send_signal(number)

    def end(self, code: int = 0, errors: str = "") -> str:
        """Waits for the end, and checks the code and the errors. Returns the remaining output."""
        output, found = self.process.communicate(timeout=HANG_TIMEOUT)
        assert (self.process.returncode, found) == (code, errors)
        return output

    def __enter__(self) -> Program:
        return self

    def __exit__(self, *_: object) -> None:
        if self.process.poll() is None:
            # This also kills the children, because a child that hangs would keep the pipes open.
            os.killpg(self.process.pid, signal.SIGKILL)
            self.process.communicate()
        for pipe in (self.process.stdin, self.process.stdout, self.process.stderr):
            with contextlib.suppress(BrokenPipeError):
                _pipe(pipe).close()


def freeze(process: subprocess.Popen[str]) -> None:
    """Sends SIGSTOP to a process, and waits until it has stopped."""
    process.send_signal(signal.SIGSTOP)
    # WEXITED ends this wait if the process dies. WNOWAIT leaves the process for a later wait.
    os.waitid(os.P_PID, process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)


def _pipe(pipe: IO[str] | None) -> IO[str]:
    assert pipe is not None
    return pipe


def free_port() -> int:
    """Returns a port without a server."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


class RedisServer:
    """A Redis server for one test, which may freeze and flush it."""

    def __init__(self, testkit: subprocess.Popen[str]) -> None:
        assert testkit.stdin and testkit.stdout
        self._requests, self._replies = testkit.stdin, testkit.stdout
        self.url = self._replies.readline().strip()
        self.port = int(self.url.rstrip("/").rpartition(":")[2])

    def _request(self, word: str) -> None:
        print(word, file=self._requests, flush=True)
        assert self._replies.readline() == "ok\n"

    def freeze(self) -> None:
        """Stops the server from replying until `thaw`."""
        self._request("freeze")

    def thaw(self) -> None:
        self._request("thaw")

    def restart(self) -> None:
        """Restarts the server without its data."""
        self._request("restart")

    @contextlib.contextmanager
    def frozen(self) -> Iterator[None]:
        """Stops the server from replying while the block runs."""
        self.freeze()
        try:
            yield
        finally:
            self.thaw()


@contextlib.contextmanager
def redis_server(kit: str) -> Iterator[RedisServer]:
    """Starts a Redis server and ends it after the block."""
    command = [kit, "serve", "redis"]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True) as testkit:
        yield RedisServer(testkit)
