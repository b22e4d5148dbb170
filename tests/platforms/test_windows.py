"""The traps of Windows, and the parts that only it has. All of this runs under Wine."""

import json
import os
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import fencelock
import pytest
from platforms import HANG_TIMEOUT, TOOLS, program

PYTHON = f"Z:{TOOLS}/windows-python/python.exe"
# A command and its child. Both print a line, and then keep the output open.
FAMILY = (
    "import subprocess, sys, time\n"
    "subprocess.Popen([sys.executable, '-uc', 'import time; print(1); time.sleep(3600)'])\n"
    "print(1, flush=True); time.sleep(3600)"
)


def command(*words: str, code: int = 0) -> str:
    return program("windows/command").run(*words, code=code)


@contextmanager
def running_family(url: str, name: str) -> Iterator[subprocess.Popen[str]]:
    """Yields fencelock while it runs FAMILY. Then waits until all three processes have ended."""
    words = ["--url", url, "run", "--ttl", "3", name, "--", PYTHON, "-c", FAMILY]
    with program("windows/command").start(*words) as process:
        try:
            assert process.stdout and [process.stdout.readline() for _ in range(2)] == ["1\n"] * 2
            yield process
            # The output only ends when no process has it open.
            process.communicate(timeout=60)
        finally:
            process.kill()


def test_the_command_passes_on_its_token_and_any_exit_code(redis_url: str, name: str) -> None:
    run = ["--url", redis_url, "run", name, "--"]
    assert int(command(*run, "cmd", "/c", "echo %FENCELOCK_TOKEN%")) > 0
    command(*run, "cmd", "/c", "exit 7", code=7)
    # Wine shortens an exit code to its lowest byte.
    command(*run, "cmd", "/c", "exit 3010", code=3010 % 256)
    assert "as in npm.cmd" in command(*run, "no-such-program", code=127)


def test_g2_a_loss_ends_the_command_and_its_children(redis_url: str, name: str) -> None:
    with running_family(redis_url, name) as process, fencelock.connect(redis_url) as client:
        assert client.force_release(name)
    assert process.returncode == 75


def test_g1_killing_fencelock_ends_the_command_and_frees_a_file_lock(tmp_path: Path) -> None:
    url = f"file:///Z:{tmp_path}/locks"
    with running_family(url, "a") as process:
        command("--url", url, "run", "-n", "a", "--", "cmd", "/c", "exit", code=1)
        process.kill()
    assert '"state":"free"' in command("--url", url, "inspect", "--json", "a")
    assert [path.name for path in tmp_path.glob("locks/wake-*")] == []


def test_g3_file_tokens_rise_although_the_clock_was_set_back(tmp_path: Path) -> None:
    future = int((time.time() + 86_400) * 1e6)
    (tmp_path / "last-token").write_text(f"{future}\n")
    run = [
        "--url",
        f"file:///Z:{tmp_path}",
        "run",
        "a",
        "--",
        "cmd",
        "/c",
        "echo %FENCELOCK_TOKEN%",
    ]
    assert [int(command(*run)) - future for _ in range(2)] == [16, 32]


def test_g1_a_forged_notification_grants_no_file_lock(tmp_path: Path) -> None:
    url = f"file:///Z:{tmp_path}"
    run = ["--url", url, "run", "-w", "10", "a", "--", "cmd", "/c", "exit"]
    with running_family(url, "a") as holder, program("windows/command").start(*run) as waiter:
        while not (queue := json.loads(command("--url", url, "inspect", "--json", "a"))["queue"]):
            assert waiter.poll() is None
        with socket.socket(type=socket.SOCK_DGRAM) as forger:
            for port in [int(inbox.read_text()) for inbox in tmp_path.glob("wake-*")]:
                for event in ("poll", 2**53 - 1):
                    forger.sendto(f"{queue[0]['owner']} {event}\n".encode(), ("127.0.0.1", port))
        assert waiter.wait(HANG_TIMEOUT) == 1
        holder.kill()


def test_g1_windows_and_linux_never_share_a_lock_directory(tmp_path: Path) -> None:
    with fencelock.connect(f"file://{tmp_path}/linux") as client, client.lock("a"):
        assert "cannot be used" in command("--url", f"file:///Z:{tmp_path}/linux", "ls", code=64)
    command("--url", f"file:///Z:{tmp_path}/windows", "ls")
    (tmp_path / "windows").chmod(0o700)
    with (
        fencelock.connect(f"file://{tmp_path}/windows") as client,
        pytest.raises(fencelock.Unavailable),
    ):
        client.lock("a").try_acquire()


@pytest.mark.parametrize(
    ("url", "code", "cure"),
    [
        ("file:///var/locks", 64, "file:///C:/absolute/directory"),
        ("file://C:locks", 64, "file:///C:/absolute/directory"),
        ("file:////server/share", 64, "file:///C:/absolute/directory"),
        ("redis+unix:///redis.sock", 78, "use redis://"),
    ],
)
def test_g10_a_url_of_unix_gets_an_error_with_the_cure(url: str, code: int, cure: str) -> None:
    assert cure in command("--url", url, "ls", code=code)


def test_the_demo_sells_every_unit_once() -> None:
    *_, last = program("windows/flash_sale").run("--stock", "60").splitlines()
    assert "60 sold: every unit once" in last


def test_java_deletes_the_library_copies_of_earlier_runs(
    redis_url: str, name: str, tmp_path: Path
) -> None:
    def copies_after_a_run() -> list[Path]:
        options = {"JAVA_TOOL_OPTIONS": f"-Dfencelock.tmpdir=Z:{tmp_path}"}
        program("windows/java").run("exit", redis_url, name, environment=options)
        return [*tmp_path.iterdir()]

    (first,) = copies_after_a_run()
    os.utime(first, (0, time.time() - HANG_TIMEOUT))
    (second,) = copies_after_a_run()
    assert second != first
