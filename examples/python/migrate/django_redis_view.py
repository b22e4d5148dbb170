"""Replaces django-redis's `cache.lock(f"product/{pk}", timeout=60, blocking_timeout=5)`.

If a helper hides your lock, no caller may have a transaction open. To find such callers, log
`connection.in_atomic_block` at the acquire, but not in a TestCase, where it's always true. If you
can't leave the outer transaction, use `fencelock.django.atomic` in all instances.
"""

import fencelock
from django.core.cache import cache
from django.db import transaction
from django.http import HttpRequest, HttpResponse
from django_redis import get_redis_connection
from yours import Product

# Connect once. Without prefix="" and make_key, old and new instances both get the lock.
client = fencelock.connect(get_redis_connection(), prefix="", lazy=True)


@transaction.non_atomic_requests  # ATOMIC_REQUESTS would commit after the release
def buy(request: HttpRequest, pk: int) -> HttpResponse:
    # `timeout` is the old blocking_timeout.
    # Keep max_hold well above your longest work, and no lower than the time in `renew`.
    lock = client.lock(cache.make_key(f"product/{pk}"), timeout=5, max_hold=600)
    try:
        with lock as lease:
            lease.renew(60)  # the old timeout, if it was above 30 s
            with transaction.atomic(durable=True):  # turns a late commit into an error
                product = Product.objects.get(pk=pk)  # load your objects under the lock
                if product.stock == 0:
                    return HttpResponse(status=409)
                product.stock -= 1
                product.save()
    except fencelock.LockTimeout, fencelock.Unavailable:
        return HttpResponse(status=503)
    return HttpResponse(status=201)
