"""The recipes only define endpoints and tasks, so these tests call them."""

import random
from pathlib import Path

import pages
import programs
import pytest

pytestmark = pytest.mark.slow

JOBS = "core/docs/jobs.md"
FRAMEWORKS = "core/docs/frameworks.md"


def run(page: str, headings: list[str], imports: str, calls: str, folder: Path) -> None:
    code = "\n".join(pages.code(page, "python", heading) for heading in headings)
    # The id is a part of the lock's name, and the server is shared.
    product = f"PRODUCT = {random.getrandbits(30)}"
    programs.run_page("python", "\n".join([imports, code, product, calls]), folder)


def test_fastapi_sells_the_last_unit_once_and_reports_a_busy_lock(tmp_path: Path) -> None:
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
    run(FRAMEWORKS, ["FastAPI"], "from fastapi_service import *", calls, tmp_path)


def test_a_django_view_and_a_celery_task_sell_each_unit_once(tmp_path: Path) -> None:
    calls = """
from fencelock.django.models import Fence

Product.objects.create(pk=PRODUCT, stock=2)
assert sell_later.apply([PRODUCT, "a"]).get()
assert [buy(HttpRequest(), PRODUCT, order).status_code for order in "abbc"] == [201, 201, 201, 409]
assert Fence.objects.count() == 1
"""
    run(FRAMEWORKS, ["Django"], "from django_service import Order, Product", calls, tmp_path)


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
    run(JOBS, ["Celery", "APScheduler"], own, calls, tmp_path)
