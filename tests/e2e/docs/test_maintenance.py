"""The advice for Redis under Sentinel keeps the locks of a busy service, on real servers."""

import os
import re
import shlex
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import pairwise
from pathlib import Path
from typing import Any

import fencelock
import pages
import programs
import pytest
import sentinels
import yaml
from sentinels import Deployment, Server
from services import wait_until

pytestmark = pytest.mark.slow

DEPLOY, HEADING = "core/docs/deploy.md", "Redis in Kubernetes"
SCRIPT = str(pages.ROOT / "examples/sentinel/maintain.sh")
POD = yaml.safe_load(pages.text("examples/sentinel/pod.yaml"))
(CONTAINER,) = POD["containers"]
PRE_STOP = CONTAINER["lifecycle"]["preStop"]["exec"]["command"]
READINESS = CONTAINER["readinessProbe"]["exec"]["command"]
SECRETS = {"password": sentinels.PASSWORD, "sentinel-password": sentinels.SENTINEL_PASSWORD}


@pytest.fixture
def redis() -> Iterator[Deployment]:
    with sentinels.deployment() as deployment:
        yield deployment


def environment(redis: Deployment) -> dict[str, str]:
    """Returns the variables of the example's pod."""
    tools = Path(os.environ["FENCELOCK_TEST_REDIS_SERVER"]).parent
    found = {"PATH": f"{tools}:{os.environ['PATH']}"}
    for each in CONTAINER["env"]:
        value = each.get("value") or SECRETS[each["valueFrom"]["secretKeyRef"]["key"]]
        found[each["name"]] = value.replace("redis-sentinel:26379", redis.address)
    return found


def run_in_pod(command: list[str], server: Server, env: dict[str, str]) -> int:
    """Runs a hook or a probe for this server, and returns its exit code."""
    own = {"/scripts/maintain.sh": SCRIPT, "127.0.0.1:6379": server.address}
    words = [own.get(word, word) for word in command]
    return subprocess.call(words, env=env, timeout=POD["terminationGracePeriodSeconds"])


@contextmanager
def busy_service(redis: Deployment) -> Iterator[None]:
    """Runs the page's program in several clients, and holds one lock throughout.

    Fails after an overlap, a lost lease or a failed request.
    """
    connect, request = pages.code(DEPLOY, "python", HEADING).split("\nwith ")
    connect = connect.replace("redis-sentinel:26379", redis.address)
    logins = f"password={sentinels.PASSWORD!r}, sentinel_password={sentinels.SENTINEL_PASSWORD!r}"
    connect = re.sub(r"\)$", f", {logins})", connect)
    inside, stopping = threading.Lock(), threading.Event()
    times: list[list[float]] = [[], [], []]

    def update_product() -> None:
        assert inside.acquire(blocking=False), "two workers hold the lock"
        time.sleep(0.01)
        inside.release()

    def start() -> dict[str, Any]:
        program: dict[str, Any] = {"update_product": update_product}
        exec(connect, program)
        return program

    def work(done: list[float], is_short_lived: bool) -> None:
        while not stopping.is_set():
            program = start()
            with program["client"]:
                while not stopping.is_set():
                    exec(f"with {request}", program)
                    done.append(time.monotonic())
                    if is_short_lived and len(done) % 10 == 0:
                        break

    def wait_for_requests() -> None:
        now = time.monotonic()
        wait_until(lambda: all(max(t, default=0) > now for t in times) or has_failed())
        for worker in workers:
            if worker.done():
                worker.result()

    def has_failed() -> bool:
        return any(worker.done() for worker in workers)

    client: fencelock.Client = start()["client"]
    with ThreadPoolExecutor(len(times)) as pool, client, client.lock("job") as job:
        workers = [pool.submit(work, done, done is times[0]) for done in times]
        try:
            wait_for_requests()
            yield
            wait_for_requests()
            job.renew()
        finally:
            stopping.set()
    for worker in workers:
        worker.result()
    ends = sorted(end for done in times for end in done)
    longest = max(later - earlier for earlier, later in pairwise(ends))
    print(f"{len(ends)} requests, with a longest standstill of {longest:.1f} s")


def restart_all(redis: Deployment, restart: Callable[[Server], bool], **variables: str) -> str:
    """Runs the page's command, and returns its error. `restart` takes the place of ssh."""
    page = pages.code("core/docs/operate.md", "text", "Planned maintenance of Redis")
    page = page.replace("sentinel-a:26379", redis.address).replace(
        "maintain.sh", shlex.quote(SCRIPT)
    )
    code, replaced = re.subn(r"ssh [^']*", 'echo "restart $1:$2" && read reply && $reply', page)
    assert replaced == 1
    servers = {f"restart {server.address}\n": server for server in redis.servers}
    env, pipe = environment(redis) | variables, subprocess.PIPE
    with subprocess.Popen(
        ["sh", "-c", code], env=env, stdin=pipe, stdout=pipe, stderr=pipe, text=True
    ) as script:
        assert script.stdin and script.stdout and script.stderr
        for line in script.stdout:
            if line in servers:
                print(str(restart(servers[line])).lower(), file=script.stdin, flush=True)
        error = script.stderr.read()
    assert bool(error) == bool(script.returncode), error
    return error


def test_g1_the_script_restarts_all_servers_under_load(redis: Deployment) -> None:
    restarted = []

    def restart(server: Server) -> bool:
        (primary,) = filter(Server.is_primary, redis.servers)
        assert server is not primary
        assert primary.admin.info("replication")["connected_slaves"] == 2
        server.restart()
        restarted.append(server)
        return True

    with busy_service(redis):
        assert restart_all(redis, restart, WAIT_SECONDS=str(programs.LIMIT)) == ""
    assert restarted[-1] is redis.servers[0]
    assert len(restarted) == len(set(restarted)) == 3


def test_g1_a_rolling_update_that_begins_with_the_primary_keeps_the_locks(
    redis: Deployment,
) -> None:
    env = environment(redis)

    def update(server: Server) -> None:
        began = time.monotonic()
        assert run_in_pod(PRE_STOP, server, env) == 0
        print(f"the hook took {time.monotonic() - began:.1f} s")
        assert not server.is_primary()
        server.restart()
        wait_until(lambda: run_in_pod(READINESS, server, env) == 0)
        assert server.admin.info("replication")["master_link_status"] == "up"

    with busy_service(redis):
        update(redis.servers[0])
        update(next(server for server in redis.servers[1:] if not server.is_primary()))


def test_the_timeout_outlasts_the_failover_after_a_crash(redis: Deployment) -> None:
    with busy_service(redis):
        redis.servers[0].kill()
    assert sum(server.is_primary() for server in redis.servers[1:]) == 1


def test_the_script_fails_closed(redis: Deployment) -> None:
    primary, replica, _ = redis.servers
    env = environment(redis) | {"WAIT_SECONDS": "1"}

    def attempt(succeeds: bool, **variables: str) -> tuple[int, str]:
        """Returns the number of restarts, none of which restarts anything, and the error."""
        asked: list[Server] = []

        def restart(server: Server) -> bool:
            asked.append(server)
            return succeeds

        error = restart_all(redis, restart, **{"WAIT_SECONDS": "2"} | variables)
        return len(asked), error

    for is_successful, variables, restarts, text in [
        (False, {}, 1, "failed"),
        (True, {}, 1, "to restart"),
        (True, {"REDIS_PASSWORD": "wrong"}, 0, "NOAUTH"),
        (True, {"SENTINEL_PASSWORD": "wrong"}, 0, "NOAUTH"),
    ]:
        count, error = attempt(is_successful, **variables)
        assert count == restarts and text in error, error
    assert run_in_pod(READINESS, primary, env) == 0
    assert run_in_pod(READINESS, primary, env | {"REDIS_PASSWORD": "wrong"}) == 1

    # The replica can't connect to the primary again.
    replica.admin.config_set("masterauth", "wrong")
    replica.admin.client_kill_filter(_type="master")
    count, error = attempt(True)
    assert count == 0 and f"{replica.address} isn't ready" in error, error
    assert run_in_pod(READINESS, replica, env) == 1
    assert run_in_pod(PRE_STOP, primary, env) == 1

    # An old primary may come back as a primary, until the sentinels notice.
    replica.admin.replicaof("NO", "ONE")
    assert run_in_pod(READINESS, replica, env) == 1
    epochs = [each.admin.sentinel_master(sentinels.NAME) for each in redis.sentinels]
    assert [(each["flags"], each["config-epoch"]) for each in epochs] == [("master", 0)] * 3
