"""The recipes only define endpoints, tasks and tests, so these tests call them."""

import random
from pathlib import Path

import pages
import programs
import psycopg
import pytest
import recipes
from fencelock import _native

pytestmark = pytest.mark.slow

JOBS = "core/docs/jobs.md"


def run(code: str, imports: str, calls: str, folder: Path) -> None:
    # The id is a part of the lock's name, and the server is shared.
    product = f"PRODUCT = {random.getrandbits(30)}"
    programs.run_page("python", "\n".join([imports, code, product, calls]), folder)


@recipes.plain_and_fenced
def test_fastapi_sells_the_last_unit_once_and_reports_a_busy_lock(
    tmp_path: Path, fenced: bool
) -> None:
    calls = """
from fastapi.testclient import TestClient

offer_one_unit(PRODUCT)
with TestClient(app) as browser:
    path = f"/products/{PRODUCT}/orders"
    assert [browser.post(path).status_code for _ in range(2)] == [201, 409]
    assert stored_orders() == 1
    with client.lock(f"product/{PRODUCT}"):
        assert browser.post(path).status_code == 503
"""
    run(recipes.fastapi(fenced), "from fastapi_service import *", calls, tmp_path)


@recipes.plain_and_fenced
def test_a_django_view_and_a_celery_task_sell_each_unit_once(tmp_path: Path, fenced: bool) -> None:
    calls = f"""
from fencelock.django.models import Fence

Product.objects.create(pk=PRODUCT, stock=2)
assert sell_later.apply([PRODUCT, "a"]).get()
assert [buy(HttpRequest(), PRODUCT, order).status_code for order in "abbc"] == [201, 201, 201, 409]
assert Fence.objects.count() == {int(fenced)}
with client.lock(f"product/{{PRODUCT}}").acquire():
    assert buy(HttpRequest(), PRODUCT, "d").status_code == 503
"""
    run(recipes.django(fenced), "from django_service import Order, Product", calls, tmp_path)


def test_a_bound_celery_task_and_apscheduler_skip_a_job_whose_lock_is_busy(tmp_path: Path) -> None:
    calls = """
import datetime, queue
from apscheduler.events import EVENT_JOB_EXECUTED

@app.task(bind=True)
@client.lock("order/{order_id}").skip_if_locked
def bound(self, order_id):
    send_parcel(self.request.args[0])

with client.lock(f"order/{PRODUCT}"):
    bound.apply([PRODUCT]).get()
bound.apply([PRODUCT]).get()
assert done == [PRODUCT]

ended = queue.Queue()
scheduler.add_listener(ended.put, EVENT_JOB_EXECUTED)
scheduler.start()
for _ in range(2):
    scheduler.get_jobs()[0].modify(next_run_time=datetime.datetime.now())
    ended.get()
assert done[1:] == ["carts"]
"""
    own = "done = []\nsend_parcel = done.append\ndelete_old_carts = lambda: done.append('carts')"
    code = recipes.example("python/jobs/celery_task.py") + pages.code(JOBS, "python", "APScheduler")
    run(code, own, calls, tmp_path)


@pytest.mark.parametrize(
    ("page", "heading", "file"),
    [
        (recipes.PAGE, "Django", "python/frameworks/django_sale.py"),
        (JOBS, "Celery", "python/jobs/celery_task.py"),
        (JOBS, "Leader election", "python/jobs/leader.py"),
    ],
)
def test_an_excerpt_has_the_lines_of_its_file(page: str, heading: str, file: str) -> None:
    # Each `in` consumes the iterator, so the lines must come in the same order.
    rest = (line.strip() for line in recipes.example(file).splitlines())
    excerpt = pages.code(page, "python", heading).splitlines()
    assert [line for line in excerpt if line.strip() not in rest] == []


def test_the_example_of_tests_in_python_passes(tmp_path: Path) -> None:
    programs.run_page("python", recipes.example("python/testing/test_checkout.py"), tmp_path)


def test_the_example_of_tests_in_node_passes(tmp_path: Path) -> None:
    table = _native.fence_table("postgresql").replace("TABLE", "TABLE IF NOT EXISTS")
    with psycopg.connect(programs.server("postgresql")) as connection:
        connection.execute(table)
    programs.run_page("js", recipes.example("node/testing/checkout.test.mjs"), tmp_path)
