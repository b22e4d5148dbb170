"""Runs the command lines for cron, systemd and Kubernetes, and signals them as those would."""

import json
import os
import re
import shlex
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from typing import Any

import pages
import programs
import pytest

pytestmark = pytest.mark.slow

JOBS = "core/docs/jobs.md"
UNIT = pages.text("examples/systemd/report.service")
FENCELOCK = programs.INSTALLED / "bin" / "fencelock"
SKIPPED = 99
# A script that dies of TERM at once, while its worker continues until its input ends.
JOB = """sh -c 'trap "echo TERM; cat; exit" TERM; echo working; while :; do sleep 0.02; done'; :"""
# A worker that finishes when its input ends. As in deploy.md, a second TERM kills it.
WORKER = """
process.once('SIGTERM', () => console.log('TERM'))
process.stdin.on('end', () => console.log('finished')).resume()
console.log('working')
"""


class Recipe:
    """One command line of the page, with a lock name that no other test uses."""

    def __init__(self, scheduler: str) -> None:
        cron, systemd = re.findall(r"fencelock run .* --(?= )", pages.code(JOBS, "text") + UNIT)
        (pod,) = re.findall(r"command: (.*)", pages.code(JOBS, "yaml"))
        lines = {"cron": cron, "systemd": systemd, "kubernetes": shlex.join(json.loads(pod)[:-1])}
        self.words = shlex.split(programs.of_this_run(lines[scheduler]))[1:]
        self.started: list[subprocess.Popen[str]] = []

    def fencelock(self, *words: str) -> subprocess.Popen[str]:
        process = subprocess.Popen(
            [FENCELOCK, "--url", programs.server("redis"), *words],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        self.started.append(process)
        return process

    def start(self, script: str) -> subprocess.Popen[str]:
        return self.fencelock(*self.words, "sh", "-c", script)

    def start_job(self) -> subprocess.Popen[str]:
        job = self.start(JOB)
        assert line(job) == "working"
        return job

    def inspect(self) -> Any:
        return json.loads(end(self.fencelock("inspect", "--json", self.words[-2]))[1])


def line(process: subprocess.Popen[str]) -> str:
    assert process.stdout
    return process.stdout.readline().strip()


def end(process: subprocess.Popen[str]) -> tuple[int, str]:
    """Closes the input, and returns the exit code and the output once the whole job has ended."""
    output, _ = process.communicate(timeout=programs.LIMIT)
    return process.returncode, output.strip()


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + programs.LIMIT
    while not condition():
        assert time.monotonic() < deadline, "it never happened"


@pytest.fixture
def recipe(scheduler: str) -> Iterator[Recipe]:
    recipe = Recipe(scheduler)
    yield recipe
    for process in recipe.started:
        with process:
            process.kill()


@pytest.mark.parametrize("scheduler", ["cron", "systemd"])
@pytest.mark.parametrize("code", [0, 3])
def test_a_second_run_within_min_hold_is_skipped_and_says_so(recipe: Recipe, code: int) -> None:
    assert end(recipe.start(f"echo ran; exit {code}")) == (code, "ran")
    assert end(recipe.start("echo ran")) == (SKIPPED, "")


def test_the_unit_accepts_a_skipped_run_and_only_signals_fencelock() -> None:
    settings = set(UNIT.splitlines())
    assert {f"SuccessExitStatus={SKIPPED}", "KillMode=mixed"} <= settings


@pytest.mark.parametrize("scheduler", ["cron", "systemd", "kubernetes"])
@pytest.mark.parametrize("send", [os.kill, os.killpg])
def test_g13_a_job_keeps_the_lock_while_it_winds_down(
    recipe: Recipe, send: Callable[[int, int], None]
) -> None:
    job = recipe.start_job()
    send(job.pid, signal.SIGTERM)
    assert line(job) == "TERM"
    with pytest.raises(subprocess.TimeoutExpired):
        job.wait(0.5)
    assert recipe.inspect()["state"] == "held"
    assert end(job) == (-signal.SIGTERM, "")
    assert recipe.inspect()["state"] != "held"


@pytest.mark.parametrize("scheduler", ["cron"])
@pytest.mark.parametrize("launcher", ["exec {worker}", "{worker} <&3 & pid=$!; {trap}; wait $pid"])
def test_g13_a_script_that_follows_the_advice_lets_its_worker_finish(
    recipe: Recipe, launcher: str
) -> None:
    (trap,) = re.findall(r"`(trap '.*?)`", pages.text("bindings/cli/README.md"))
    worker = shlex.join(["node", "-e", WORKER])
    job = recipe.start("exec 3<&0; " + launcher.format(worker=worker, trap=trap))
    assert line(job) == "working"
    job.terminate()
    assert line(job) == "TERM"
    with pytest.raises(subprocess.TimeoutExpired):
        job.wait(0.5)
    assert end(job)[1] == "finished"


@pytest.mark.parametrize("scheduler", ["kubernetes"])
def test_the_retry_of_a_failed_pod_runs(recipe: Recipe) -> None:
    assert end(recipe.start("exit 3")) == (3, "")
    assert recipe.inspect()["state"] == "free"
    assert end(recipe.start("echo ran")) == (0, "ran")


@pytest.mark.parametrize("scheduler", ["kubernetes"])
@pytest.mark.parametrize("ending", [signal.SIGTERM, signal.SIGKILL])
def test_the_retry_of_an_evicted_or_killed_pod_waits_and_runs(recipe: Recipe, ending: int) -> None:
    pod = recipe.start_job()
    os.killpg(pod.pid, ending)
    retry = recipe.start("echo ran")
    until(lambda: recipe.inspect()["queue"])
    assert end(pod)[0] != 0
    assert end(retry) == (0, "ran")
