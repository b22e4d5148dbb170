"""A Django view and a Celery task that sell a unit under a lock.

The caller chooses `order_id`, so that a repeated request or a second delivery of the task doesn't
sell another unit. In an async view, call `sell` with `sync_to_async`.
"""

import fencelock
from celery import Celery
from django.db import transaction
from django.http import HttpRequest, HttpResponse
from yours import Order, Product

client = fencelock.connect("redis://127.0.0.1/", lazy=True)
app = Celery("shop", broker="redis://127.0.0.1/")


def sell(pk: int, order_id: str) -> bool:
    lock = client.lock(f"product/{pk}", timeout=5, max_hold=600)
    # In this order, the commit comes before the release. `durable` rejects an outer transaction.
    with lock, transaction.atomic(durable=True):
        if Order.objects.filter(pk=order_id).exists():
            return True  # an earlier attempt has committed
        product = Product.objects.get(pk=pk)
        if product.stock == 0:
            return False
        product.stock -= 1
        product.save()
        Order.objects.create(pk=order_id)
        return True


# On a class-based or DRF view, this decorator does nothing on `post`. Decorate the class with
# `@method_decorator(transaction.non_atomic_requests, name="dispatch")`, and give its other methods
# their own `atomic()`. Test a DRF view's errors in a TransactionTestCase, because DRF would roll
# back the transaction of a TestCase.
@transaction.non_atomic_requests  # ATOMIC_REQUESTS would commit after the release
def buy(request: HttpRequest, pk: int, order_id: str) -> HttpResponse:
    try:
        return HttpResponse(status=201 if sell(pk, order_id) else 409)
    except fencelock.LockTimeout, fencelock.Unavailable:
        return HttpResponse(status=503, headers={"Retry-After": "1"})


@app.task(
    acks_late=True,
    reject_on_worker_lost=True,
    autoretry_for=(fencelock.LockTimeout, fencelock.LockLost, fencelock.Unavailable),
    retry_backoff=True,
    retry_backoff_max=5,
    max_retries=None,
)
def sell_later(pk: int, order_id: str) -> bool:
    return sell(pk, order_id)
