"""Django's ORM as a target of ``test_scenarios.py``."""

import uuid
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from django.db import connections, models, transaction

from django_shop import execute, forget_connections, settings_of
from fencelock.django import atomic
from scenario_targets import Shop


class Item(models.Model):
    stock = models.IntegerField()
    objects: models.Manager[Item] = models.Manager()

    class Meta:
        app_label = "scenarios"
        db_table = "product"


class DjangoShop(Shop):
    async def connect(self) -> None:
        forget_connections()  # defining a model has made one with the initial settings
        connections.settings = connections.configure_settings({"default": settings_of(self.url)})

    async def close(self) -> None:
        forget_connections()

    def block(self, lock: Any, **options: Any) -> Any:
        return atomic(lock, **options)

    async def read(self, handle: Any) -> int:
        return Item.objects.get(pk=1).stock

    async def sell(self, handle: Any, stock: int) -> None:
        Item.objects.update(stock=stock - 1)
        execute(f"INSERT INTO sale (id) VALUES ('{uuid.uuid4().hex}')")

    async def fail(self, handle: Any) -> None:
        Item.objects.create(pk=1, stock=1)

    async def commit(self, handle: Any) -> None:
        execute("COMMIT")  # Django itself forbids `transaction.commit()` inside `atomic`

    @asynccontextmanager
    async def open_transaction(self) -> AsyncIterator[None]:
        with transaction.atomic():
            await self.read(None)
            yield
