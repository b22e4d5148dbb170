"""The leader loops and the scheduled jobs of jobs.md, in processes that get signals."""

import re
import signal
import socket
from collections.abc import Callable

import pages
import programs
import pytest
from recipes import LEADERS, example
from services import Process, Service, wait_until, with_ttl

pytestmark = pytest.mark.slow

JOBS = "core/docs/jobs.md"
LEADER = "shop/leader"

# HUP forces a close. The event "closed" follows the recipe's own handler of TERM.
PYTHON = """
import fencelock, logging, signal, threading, time
from steps import report, work as take_one_unit

client = fencelock.connect("redis://127.0.0.1/", lazy=True)
signal.signal(signal.SIGHUP, lambda *_: client.close(force=True))
logging.warning = lambda *_, **__: report("warning")

def watch():
    while not client.closed:
        time.sleep(0.01)
    report("closed")

threading.Thread(target=watch, daemon=True).start()
"""
NODE = """
import './steps.mjs'

globalThis.takeOneUnit = work
console.warn = () => report('warning')
process.on('SIGHUP', () => client.close({ force: true }))
process.on('SIGTERM', () => setImmediate(report, 'closed'))
"""


@pytest.fixture(params=["python", "js"])
def campaign(request: pytest.FixtureRequest, service: Service) -> Callable[[], Process]:
    """Returns a function that starts one more instance of the leader loop."""
    code = example(LEADERS[request.param])
    code = with_ttl(code, 10_000 if request.param == "js" else 10)
    programs.link_node_package(service.folder)

    def start() -> Process:
        if request.param == "js":
            service.write("page.mjs", NODE, code)
            return service.start("node", "page.mjs")
        service.write("page.py", PYTHON, code)
        return service.python("page.py")

    return start


def wait_for_follower(service: Service) -> None:
    wait_until(lambda: service.rival.inspect(LEADER).queue)


def test_g13_after_term_the_leader_ends_its_piece_of_work_and_hands_over(
    service: Service, campaign: Callable[[], Process]
) -> None:
    leader = campaign()
    service.wait_for("begin")
    follower = campaign()
    wait_for_follower(service)
    holders = service.rival.inspect(LEADER).holders
    leader.terminate()
    service.wait_for("closed")
    assert service.rival.inspect(LEADER).holders[0].token == holders[0].token
    service.proceed()
    assert leader.wait(programs.LIMIT) == 0
    assert service.wait_for("end", 2) == follower.pid
    workers = [int(pid) for event, pid in service.reports() if event in ("begin", "end")]
    assert workers[:2] == [leader.pid] * 2 and set(workers[2:]) == {follower.pid}


def test_g13_after_term_a_follower_ends_and_leaves_the_queue(
    service: Service, campaign: Callable[[], Process]
) -> None:
    with service.rival.lock(LEADER):
        follower = campaign()
        wait_for_follower(service)
        follower.terminate()
        assert follower.wait(programs.LIMIT) == 0
        assert not service.rival.inspect(LEADER).queue
    assert not service.events("begin")


def test_g13_the_leader_begins_no_work_after_a_forced_close(
    service: Service, campaign: Callable[[], Process]
) -> None:
    leader = campaign()
    service.wait_for("begin")
    leader.send_signal(signal.SIGHUP)
    wait_until(lambda: service.state(LEADER) == "free")
    service.proceed()
    assert leader.wait(programs.LIMIT) == 0
    assert service.events("begin") == ["begin"]


def test_a_leader_that_loses_its_lock_stops_and_campaigns_again(
    service: Service, campaign: Callable[[], Process]
) -> None:
    service.proceed()
    campaign()
    service.wait_for("begin")
    service.rival.force_release(LEADER)
    with service.rival.lock(LEADER, timeout=0):
        wait_for_follower(service)
        pieces = len(service.events("begin"))
    service.wait_for("begin", pieces + 1)


NODE_WITH_WORK = """
import './steps.mjs'
import { once } from 'node:events'

globalThis.takeOneUnit = async ({ signal }) => {
  report('begin')
  WORK
}
"""
# Node's own functions name the signal's reason as the cause of their error, but axios doesn't.
UNTIL_ABORTED = {
    "keeps the reason": "await sleep(600_000, null, { signal })",
    "drops the reason": """
        setTimeout(() => {}, 600_000) // stands for the open request
        await once(signal, 'abort')
        throw new Error('canceled')
    """,
}


def start_node_leader(service: Service, work: str) -> Process:
    programs.link_node_package(service.folder)
    loop = with_ttl(example(LEADERS["js"]), 6_000)
    service.write("page.mjs", NODE_WITH_WORK.replace("WORK", work), loop)
    return service.start("node", "page.mjs")


@pytest.mark.parametrize("library", UNTIL_ABORTED)
def test_a_node_leader_campaigns_again_after_the_loss_has_aborted_its_work(
    service: Service, library: str
) -> None:
    leader = start_node_leader(service, UNTIL_ABORTED[library])
    service.wait_for("begin")
    service.rival.force_release(LEADER)
    wait_until(lambda: leader.poll() is not None or len(service.events("begin")) == 2)
    assert leader.poll() is None


def test_an_error_of_its_work_ends_a_node_leader(service: Service) -> None:
    leader = start_node_leader(service, "throw new RangeError('no such unit')")
    assert leader.wait(programs.LIMIT) == 1
    assert "RangeError: no such unit" in service.log()
    assert service.events("begin") == ["begin"]
    assert service.state(LEADER) == "free"


def test_a_follower_outlasts_an_outage(service: Service, campaign: Callable[[], Process]) -> None:
    with socket.socket() as nothing:
        nothing.bind(("127.0.0.1", 0))
        service.url = f"redis://127.0.0.1:{nothing.getsockname()[1]}/"
        follower = campaign()
        for attempt in 1, 2:  # each takes 30 s
            service.wait_for("warning", attempt)
        follower.terminate()
        assert follower.wait(programs.LIMIT) == 0


EXIT_AT_TERM = """
import fencelock, signal, sys
from steps import report, work

signal.signal(signal.SIGTERM, lambda *_: (report("stopping"), sys.exit(143)))
"""
TICK = """
import datetime

delete_old_carts = work
scheduler.start()
scheduler.get_jobs()[0].modify(next_run_time=datetime.datetime.now())
while True:
    signal.pause()
"""


def test_g13_a_job_of_apscheduler_keeps_its_lock_and_ends_after_term(service: Service) -> None:
    connect = 'client = fencelock.connect("redis://127.0.0.1/")'
    service.write("page.py", EXIT_AT_TERM, connect, pages.code(JOBS, "python", "APScheduler"), TICK)
    server = service.python("page.py")
    service.wait_for("begin")
    server.terminate()
    service.wait_for("stopping")
    assert service.state("nightly") == "held"
    service.proceed()
    assert server.wait(programs.LIMIT) == 143
    assert service.events("begin", "end") == ["begin", "end"]
    assert service.state("nightly") == "cooldown"


def test_the_min_hold_of_each_recipe_suits_a_job_that_runs_every_minute() -> None:
    recipes = pages.text(JOBS) + example("systemd/report.service")
    holds = re.findall(r'min[-_H]h?old(?: = "|=| )(\d+)([a-z]*)', recipes)
    seconds = [int(number) * {"": 1, "s": 1, "m": 60}[unit] for number, unit in holds]
    assert max(seconds) <= 30


def test_no_server_repeats_a_short_job_that_term_has_interrupted(service: Service) -> None:
    code = pages.code(JOBS, "python", "A short job, once for all servers")
    service.write("page.py", EXIT_AT_TERM, re.sub(r"\.\.\.", "work()", code))
    server = service.python("page.py")
    service.wait_for("begin")
    server.terminate()
    assert server.wait(programs.LIMIT) == 143
    assert service.python("page.py").wait(programs.LIMIT) == 0
    assert service.events("begin", "end") == ["begin"]
