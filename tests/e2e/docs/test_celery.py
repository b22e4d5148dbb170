"""The recipes for Celery in a real prefork worker. No job may succeed without its work."""

import os
import re
import signal
import sys
from collections.abc import Callable
from dataclasses import dataclass, replace

import programs
import pytest
import recipes
from redis import Redis
from services import Process, Service, wait_until, with_ttl

pytestmark = pytest.mark.slow

STEPS = ("begin", "end", "SUCCESS", "FAILURE")

REPORTS = """
from celery import signals
from steps import report

app.conf.broker_transport_options = {{"global_keyprefix": {prefix!r}}}
app.conf.worker_enable_remote_control = False

@signals.task_postrun.connect
def ended(state, **_):
    report(state)

@signals.worker_shutting_down.connect
def stopping(**_):
    report("stopping")
"""
# The work happens inside the transaction, after the stock has changed.
DJANGO = """
from django.db.models.signals import post_save
from django_service import Order, Product
from steps import work

post_save.connect(work, Product)
"""


@dataclass(frozen=True)
class Recipe:
    code: str
    lock: str
    enqueue: str
    runs_of_a_duplicate: int = 2


OWN_WORK = "from steps import work as send_parcel, work as write_export\n"
SHIP = Recipe(OWN_WORK + recipes.example("python/jobs/celery_task.py"), "order/1", "ship.delay(1)")
EXPORT = Recipe(
    SHIP.code + recipes.example("python/jobs/celery_export.py"),
    "export/1",
    "assert request_export(1) and not request_export(1)",
)
SELL = Recipe(
    DJANGO + recipes.django(fenced=True),
    "product/1",
    "Product.objects.bulk_create([Product(pk=1, stock=2)]); sell_later.delay(1, 'a')",
    runs_of_a_duplicate=1,
)
PLAIN_SELL = replace(SELL, code=DJANGO + recipes.django(fenced=False))
each_recipe = pytest.mark.parametrize(
    "recipe", [SHIP, EXPORT, PLAIN_SELL, SELL], ids=["ship", "export", "plain sale", "fenced sale"]
)


def call(service: Service, recipe: Recipe, calls: str, ttl: int = 300) -> None:
    """Installs the recipe, and makes the calls. By default, no lock expires during a test."""
    service.write("page.py", with_ttl(recipe.code, ttl), REPORTS.format(prefix=service.prefix))
    assert service.python("-c", f"from page import *\n{calls}").wait(programs.LIMIT) == 0


def start_worker(service: Service) -> Process:
    return service.serve(
        sys.executable, "-m", "celery", "-A", "page", "worker", "--pool=prefork", "-c2"
    )


@each_recipe
def test_g13_a_job_keeps_its_lock_and_ends_in_a_warm_shutdown(
    service: Service, recipe: Recipe
) -> None:
    call(service, recipe, recipe.enqueue)
    worker = start_worker(service)
    service.wait_for("begin")
    worker.terminate()
    service.wait_for("stopping")
    assert service.state(recipe.lock) == "held"
    service.proceed()
    assert worker.wait(programs.LIMIT) == 0
    assert service.events(*STEPS) == ["begin", "end", "SUCCESS"]
    assert service.state(recipe.lock) == "free"


KEEP = """
import atexit

@app.task
def keep():
    global lease
    atexit.register(report, "exit")
    lease = client.lock("kept").acquire()
"""


def test_g13_a_lease_that_outlives_its_job_stays_held_after_the_worker(service: Service) -> None:
    """The pool's processes end without exit functions, which G13 names as an exception."""
    call(service, Recipe(SHIP.code + KEEP, "kept", "keep.delay()"), "keep.delay()")
    start_worker(service)
    service.wait_for("SUCCESS")
    service.stop_servers()
    assert (service.events("exit"), service.state("kept")) == ([], "held")


@each_recipe
@pytest.mark.parametrize("stop", [signal.SIGKILL, signal.SIGTERM], ids=lambda one: one.name)
def test_a_job_runs_again_if_its_process_is_stopped(
    service: Service, recipe: Recipe, stop: signal.Signals
) -> None:
    """A killed process leaves its lock behind, so the next delivery finds the lock taken."""
    call(service, recipe, recipe.enqueue, ttl=8 if stop == signal.SIGKILL else 300)
    start_worker(service)
    os.kill(service.wait_for("begin"), stop)
    wait_until(lambda: len(service.events(*STEPS)) > 1)
    service.proceed()
    service.wait_for("SUCCESS")
    assert service.events("begin", "end", "SUCCESS") == ["begin", "begin", "end", "SUCCESS"]
    assert service.state(recipe.lock) == "free"


POOL = """
import concurrent.futures, signal
from steps import report, work

if __name__ == "__main__":
    with concurrent.futures.ProcessPoolExecutor(1) as pool:
        step = pool.submit(work)
        signal.signal(signal.SIGTERM, lambda *_: report("stopping"))
        report("ready")
        step.result()
    report("SUCCESS")
"""


@pytest.mark.parametrize("job", ["-m celery -A page worker --pool=prefork -c2", "pool.py"])
@pytest.mark.parametrize("send", [os.kill, os.killpg], ids=["process", "group"])
def test_g13_under_the_cli_a_worker_finishes_its_step_after_term(
    service: Service, job: str, send: Callable[[int, int], None]
) -> None:
    service.write("pool.py", POOL)
    if "celery" in job:
        call(service, SHIP, SHIP.enqueue)
    cli = [str(programs.INSTALLED / "bin" / "fencelock"), "--url", service.url]
    run = service.start(*cli, "run", "worker", "--", sys.executable, *job.split())
    service.wait_for("begin")
    if "celery" not in job:
        service.wait_for("ready")
    send(run.pid, signal.SIGTERM)
    service.wait_for("stopping")
    assert service.state("worker") == "held"
    service.proceed()
    assert run.wait(programs.LIMIT) == 0
    assert service.events(*STEPS) == ["begin", "end", "SUCCESS"]
    assert service.state("worker") == "free"


def test_the_next_worker_runs_a_job_after_term_for_all_processes(service: Service) -> None:
    """By default, systemd signals the pool's processes too, which interrupts their jobs."""
    call(service, SHIP, SHIP.enqueue)
    worker = start_worker(service)
    service.wait_for("begin")
    os.killpg(worker.pid, signal.SIGTERM)
    worker.wait(programs.LIMIT)
    assert service.state(SHIP.lock) == "free"
    service.proceed()
    start_worker(service)
    service.wait_for("SUCCESS")
    assert service.events("begin", "end", "SUCCESS") == ["begin", "begin", "end", "SUCCESS"]


@each_recipe
def test_g12_two_deliveries_of_a_job_never_overlap(service: Service, recipe: Recipe) -> None:
    call(service, recipe, recipe.enqueue)
    with Redis.from_url(programs.server("redis")) as broker:
        queue = f"{service.prefix}celery"
        broker.lpush(queue, broker.lrange(queue, 0, -1)[0])
    start_worker(service)
    wait_until(lambda: service.events("RETRY", "SUCCESS", "FAILURE"))
    assert not service.events("SUCCESS", "FAILURE")
    service.proceed()
    service.wait_for("SUCCESS", 2)
    assert service.events("begin", "end") == ["begin", "end"] * recipe.runs_of_a_duplicate
    assert service.state(recipe.lock) == "free"


@pytest.mark.parametrize("recipe", [SHIP, EXPORT], ids=lambda one: one.lock)
def test_a_retry_after_an_error_of_the_work_runs(service: Service, recipe: Recipe) -> None:
    code = recipe.code.replace("autoretry_for=(", "autoretry_for=(ConnectionError, ")
    call(service, Recipe(code, recipe.lock, recipe.enqueue), recipe.enqueue)
    service.fail()
    service.proceed()
    start_worker(service)
    service.wait_for("SUCCESS")
    assert service.events(*STEPS) == ["begin", "begin", "end", "SUCCESS"]


@each_recipe
def test_g7_the_soft_time_limit_fails_the_job_and_frees_its_lock(
    service: Service, recipe: Recipe
) -> None:
    call(service, recipe, recipe.enqueue)
    start_worker(service)
    os.kill(service.wait_for("begin"), signal.SIGUSR1)  # as Celery does at the limit
    service.wait_for("FAILURE")
    assert service.events(*STEPS) == ["begin", "FAILURE"]
    assert service.state(recipe.lock) == "free"


def test_a_request_that_ends_before_its_job_is_queued_frees_the_lock(service: Service) -> None:
    calls = """
from unittest.mock import patch
import pytest

with patch.object(export, "delay", side_effect=SystemExit), pytest.raises(SystemExit):
    request_export(1)
assert request_export(1)
"""
    call(service, EXPORT, calls)


@pytest.mark.parametrize("recipe", [SHIP, EXPORT], ids=lambda one: one.lock)
def test_a_job_runs_again_if_redis_forgot_its_lock(service: Service, recipe: Recipe) -> None:
    call(service, recipe, recipe.enqueue)
    start_worker(service)
    service.wait_for("begin")
    service.rival.force_release(recipe.lock)
    service.proceed()
    wait_until(lambda: service.events("SUCCESS", "FAILURE"))
    assert service.events(*STEPS) == ["begin", "end", "begin", "end", "SUCCESS"]


def test_a_plain_sale_sells_once_although_a_loss_repeats_its_job(service: Service) -> None:
    call(service, PLAIN_SELL, PLAIN_SELL.enqueue)
    start_worker(service)
    service.wait_for("begin")
    service.rival.force_release(PLAIN_SELL.lock)
    service.proceed()
    wait_until(lambda: service.events("SUCCESS", "FAILURE"))
    # Celery sends the retry before it reports that state, so another worker can finish first.
    service.wait_for("RETRY")
    events = service.events("RETRY", *STEPS)
    assert (events[:2], sorted(events[2:])) == (["begin", "end"], ["RETRY", "SUCCESS"])


def test_a_sale_is_retried_if_its_lock_was_lost_before_its_transaction(service: Service) -> None:
    calls = """
from unittest.mock import patch

def lose_the_first_lease(*args, **options):
    lock.stop()
    lease = client.lock(*args, **options).acquire()
    client.force_release(lease.name)
    with pytest.raises(fencelock.LockLost):
        lease.renew()
    return lease

Product.objects.bulk_create([Product(pk=1, stock=2)])
lock = patch.object(client, "lock", lose_the_first_lease)
lock.start()
assert sell_later.apply([1, "a"]).get()
assert Product.objects.get().stock == 1
"""
    service.proceed()
    call(service, SELL, f"import pytest\n{calls}")


@pytest.mark.parametrize("recipe", [SHIP, EXPORT], ids=lambda one: one.lock)
def test_a_job_that_hangs_is_killed_before_its_lock_ends(service: Service, recipe: Recipe) -> None:
    """The last task and the last lock of a recipe belong together."""
    max_hold = re.findall(r"max_hold=(\d+)", recipe.code)[-1]
    task = re.findall(r"@app\.task.*\n(?:@.*\n)*def (\w+)", recipe.code)[-1]
    call(service, recipe, f"assert {task}.time_limit < {max_hold}")
