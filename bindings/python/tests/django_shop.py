"""A Django project that sells under a lock. Importing it sets Django up, without a database."""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import django
from django.conf import settings
from django.core.management import call_command
from django.db import connections, models
from sqlalchemy.engine import URL

import fencelock
from fencelock.django import atomic


class Router:
    """Keeps the vouchers in a second database."""

    def db_for_read(self, model: type[models.Model], **_: object) -> str | None:
        return "other" if model is Voucher else None

    db_for_write = db_for_read


settings.configure(
    INSTALLED_APPS=[
        "fencelock.django",
        *(f"django.contrib.{app}" for app in ("admin", "auth", "contenttypes")),
    ],
    DATABASE_ROUTERS=[Router()],
    DEFAULT_AUTO_FIELD="django.db.models.AutoField",
    ALLOWED_HOSTS=["testserver"],
    SECRET_KEY="only for tests",
    USE_TZ=True,
)
django.setup()


class Product(models.Model):
    stock = models.IntegerField()
    objects: models.Manager[Product] = models.Manager()

    class Meta:
        app_label = "shop"


class Voucher(models.Model):
    stock = models.IntegerField()
    objects: models.Manager[Voucher] = models.Manager()

    class Meta:
        app_label = "shop"


def settings_of(url: URL, **more: Any) -> dict[str, Any]:
    """Returns an entry of DATABASES."""
    backend = url.get_backend_name()
    return {
        "ENGINE": f"django.db.backends.{'sqlite3' if backend == 'sqlite' else backend}",
        "NAME": url.database,
        "HOST": url.host or "",
        "PORT": url.port or "",
        "USER": url.username or "",
        **more,
    }


@contextmanager
def using_databases(**databases: dict[str, Any]) -> Iterator[None]:
    """Sets DATABASES for a while, which ``override_settings`` can't."""
    forget_connections()
    connections.settings = connections.configure_settings(databases)
    try:
        yield
    finally:
        forget_connections()


def forget_connections() -> None:
    """Closes the connections of this thread, so that the next ones use the current settings."""
    for connection in connections.all(initialized_only=True):
        vars(connection)["in_atomic_block"] = False  # a failed test may have left one open
        connection.close()
        del connections[connection.alias]


def create_tables(alias: str) -> None:
    call_command("migrate", "fencelock", database=alias, verbosity=0)
    with connections[alias].schema_editor() as editor:
        editor.create_model(Product)
        editor.create_model(Voucher)


def sell(model: type[Product | Voucher] = Product) -> None:
    """Sells one unit, in a way that loses an update without a lock."""
    item = model.objects.get(pk=1)
    item.stock -= 1
    item.save()


def buy(lock: fencelock.Lock, model: type[Product | Voucher] = Product) -> None:
    with atomic(lock):
        sell(model)


def stock(model: type[Product | Voucher] = Product) -> int:
    return model.objects.get(pk=1).stock


def execute(sql: str, alias: str = "default") -> None:
    with connections[alias].cursor() as cursor:
        cursor.execute(sql)


def closing_connections[Result](function: Callable[[], Result]) -> Callable[[], Result]:
    """Wraps a function for a thread of its own."""

    def run() -> Result:
        try:
            return function()
        finally:
            connections.close_all()

    return run


def elsewhere[Result](function: Callable[[], Result]) -> Result:
    """Calls a function in another thread, which has its own connections."""
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(closing_connections(function)).result()
