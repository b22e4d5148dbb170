"""The recipes only define endpoints and tasks, so these tests call them."""

import random
from pathlib import Path

import pages
import programs


def run(recipe: str, imports: str, calls: str, folder: Path) -> None:
    code = pages.code(f"core/docs/recipes/{recipe}.md", "python")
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
    run("fastapi", "from fastapi_service import *", calls, tmp_path)


def test_a_django_view_and_a_celery_task_sell_each_unit_once(tmp_path: Path) -> None:
    calls = """
from fencelock.django.models import Fence

Product.objects.create(pk=PRODUCT, stock=2)
assert sell_later.apply([PRODUCT]).get()
assert [buy(HttpRequest(), PRODUCT).status_code for _ in range(2)] == [201, 409]
assert Fence.objects.count() == 1
"""
    run("django-celery", "from django_service import Product", calls, tmp_path)
