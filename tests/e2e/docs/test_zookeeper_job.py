"""The short job of jobs.md that has no min_hold, as a Python function and as a command."""

import os
import shlex
import signal
import sys
import uuid
from collections.abc import Callable, Iterator

import fencelock
import pages
import programs
import pytest
from recipes import example
from services import Process, Service, wait_until

pytestmark = pytest.mark.slow

HEADING = "A short job on ZooKeeper"
SKIPPED = {"python": 0, "sh": 99}
# The job has a known exit code for its failure, unlike a mistake in the recipe.
FAILED = 3
WORK = f"""
import signal, sys
from steps import report, work

def delete_old_carts():
    try:
        work()
    except ConnectionError:
        report("end")
        sys.exit({FAILED})

signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
"""

Start = Callable[[], Process]


@pytest.fixture(params=SKIPPED)
def language(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def name() -> str:
    return f"job-{uuid.uuid4()}"


@pytest.fixture
def rival() -> Iterator[fencelock.Client]:
    with fencelock.connect(programs.server("zookeeper")) as client:
        yield client


@pytest.fixture
def start(language: str, name: str, service: Service, monkeypatch: pytest.MonkeyPatch) -> Start:
    """Returns a function that starts the job on one more server, with 10 s in place of 30 s."""
    url = programs.server("zookeeper")
    if language == "python":
        code = example("python/jobs/zookeeper_job.py").replace(" 30", " 10")
        code = code.replace("zookeeper://127.0.0.1/", url).replace("nightly", name)
        service.write("page.py", WORK, code, "clean_up()")
        return lambda: service.python("page.py")
    code = pages.code("core/docs/jobs.md", "sh", HEADING).replace(" 30", " 10")
    monkeypatch.setenv("FENCELOCK_URL", url)
    monkeypatch.setenv("PATH", f"{programs.INSTALLED / 'bin'}:{os.environ['PATH']}")
    service.write("job.py", WORK, "delete_old_carts()")
    code = code.replace("/usr/local/bin/report", f"{sys.executable} job.py")
    return lambda: service.start(*shlex.split(code.replace(" report ", f" {name} ")))


@pytest.mark.parametrize("code", [0, FAILED])
def test_late_servers_skip_the_job_and_its_caller_gets_the_outcome(
    service: Service, start: Start, language: str, code: int
) -> None:
    (service.fail if code else service.proceed)()
    first = start()
    service.wait_for("end")
    service.proceed()
    late = [start(), start()]
    assert [server.wait(programs.LIMIT) for server in late] == [SKIPPED[language]] * 2
    assert first.wait(programs.LIMIT) == code
    assert service.events("begin") == ["begin"]


def test_g13_term_ends_the_sleep_and_frees_the_lock(
    service: Service, start: Start, rival: fencelock.Client, name: str
) -> None:
    service.proceed()
    server = start()
    service.wait_for("end")
    server.terminate()
    assert server.wait(programs.LIMIT) in (143, -signal.SIGTERM)
    wait_until(lambda: rival.inspect(name).state == "free", limit=10)


def test_g13_term_during_the_work_ends_the_job_and_frees_the_lock(
    service: Service, start: Start, rival: fencelock.Client, name: str
) -> None:
    server = start()
    service.wait_for("begin")
    server.terminate()
    assert server.wait(programs.LIMIT) in (143, -signal.SIGTERM)
    assert not service.events("end")
    wait_until(lambda: rival.inspect(name).state == "free", limit=10)


def test_the_caller_finds_out_about_a_loss(
    service: Service, start: Start, rival: fencelock.Client, name: str, language: str
) -> None:
    server = start()
    service.wait_for("begin")
    assert rival.force_release(name)
    service.proceed()
    assert server.wait(programs.LIMIT) == {"python": 1, "sh": 75}[language]
