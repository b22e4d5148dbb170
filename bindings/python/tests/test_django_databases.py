"""Tests of ``fencelock.django`` with several databases, with a cache, and of its table."""

import io
import json
from contextlib import suppress
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
from django.core.management import call_command
from django.db import DatabaseError, IntegrityError, connections
from django.test import override_settings
from sqlalchemy import URL, make_url

from conftest import server_url
from databases import database
from django_fixtures import *  # noqa: F403 - pytest finds fixtures by their names
from django_fixtures import only_on
from django_shop import (
    Product,
    Voucher,
    elsewhere,
    execute,
    sell,
    settings_of,
    stock,
    using_databases,
)
from fencelock import Client, Lock, LockTimeout, Unfenced, Unsupported
from fencelock.django import atomic
from support import Program, wait_until

pytestmark = pytest.mark.slow


def sell_voucher_alone(lock: Lock) -> None:
    """Sells in a block that never touches the default database."""
    with atomic(lock, using="other"):
        sell(Voucher)


def stocks() -> tuple[int, int]:
    return elsewhere(lambda: (stock(), stock(Voucher)))


def add_alias(alias: str, settings: dict[str, Any]) -> None:
    connections.settings[alias] = connections.configure_settings({"default": settings})["default"]


def test_other_aliases_are_left_alone(lock: Lock) -> None:
    with suppress(KeyError), atomic(lock):
        sell()
        sell(Voucher)
        assert Product.objects.using("twin").get().stock == 100
        raise KeyError
    assert stocks() == (100, 99)


def test_g11_a_nested_block_fences_a_second_database(lock: Lock, locks: Client) -> None:
    with atomic(lock), atomic(lock, using="other"):
        sell()
        sell(Voucher)
        locks.force_release(lock.name)
        with pytest.raises(LockTimeout, match="still open"):
            elsewhere(lambda: sell_voucher_alone(locks.lock(lock.name, timeout=0)))
    assert stocks() == (99, 99)


@only_on("postgresql")
def test_a_failed_commit_raises(lock: Lock) -> None:
    with pytest.raises(IntegrityError), atomic(lock):
        sell()
        execute("CREATE TEMP TABLE once (n int UNIQUE DEFERRABLE INITIALLY DEFERRED)")
        execute("INSERT INTO once VALUES (1), (1)")
    assert stock() == 100


@only_on("postgresql")
def test_g11_a_replica_is_refused(lock: Lock, urls: list[URL]) -> None:
    def has_arrived() -> bool:
        with suppress(DatabaseError):
            return Product.objects.using("replica").exists()
        return False

    replica = make_url(server_url("postgresql_replica"))
    add_alias("replica", settings_of(replica.set(database=urls[0].database)))
    wait_until(has_arrived)
    with pytest.raises(Unfenced, match="replica"), atomic(lock, using="replica"):
        pass


@only_on("sqlite")
def test_g11_a_database_of_another_vendor_is_refused(lock: Lock) -> None:
    sql_server = patch.object(connections["other"], "vendor", "microsoft")
    with sql_server, pytest.raises(Unsupported, match="needs PostgreSQL"):
        sell_voucher_alone(lock)


CACHED_SHOP = """
import json, sys, django, fencelock
from django.conf import settings
databases, name = sys.argv[1:]
settings.configure(
    INSTALLED_APPS=["fencelock.django", "cachalot"],
    DATABASES=json.loads(databases),
)
django.setup()
from django.db import connections, models
from fencelock.django import atomic

class Voucher(models.Model):
    stock = models.IntegerField()
    class Meta:
        app_label, db_table = "fencelock", "shop_voucher"  # a cached model needs an installed app

def show():
    print(Voucher.objects.using("other").get(pk=1).stock)

show()
connections["other"].connection.execute("UPDATE shop_voucher SET stock = 0")  # no cache sees this
try:
    with atomic(fencelock.connect("memory:").lock(name), using="other"):
        show()
        raise KeyError
except KeyError:
    show()
"""


@only_on("sqlite")
def test_a_block_bypasses_cachalot(lock: Lock, urls: list[URL]) -> None:
    databases = json.dumps({"default": settings_of(urls[0]), "other": settings_of(urls[1])})
    with Program(CACHED_SHOP, databases, lock.name) as program:
        assert program.end().split() == ["100", "0", "100"]


def manage(*arguments: str) -> str:
    output = io.StringIO()
    call_command(*arguments, stdout=output)
    return output.getvalue()


def test_the_management_commands_work_with_the_table(lock: Lock) -> None:
    with atomic(lock) as lease:
        pass
    assert "No changes" in manage("makemigrations", "fencelock", "--check", "--dry-run")
    with override_settings(INSTALLED_APPS=["fencelock.django"]):
        manage("flush", "--no-input")
    rows = json.loads(manage("dumpdata", "fencelock"))
    assert {"model": "fencelock.fence", "pk": lock.name, "fields": {"token": lease.token}} in rows


def test_the_table_follows_migrations_and_routers(kind: str, tmp_path: Path, locks: Client) -> None:
    class Nowhere:
        def allow_migrate(self, alias: str, app_label: str, **hints: object) -> bool:
            return hints.get("model_name") != "fence"

    def has_table() -> bool:
        try:
            with atomic(locks.lock("product/1")):
                return True
        except Unsupported:
            return False

    only_this_app = override_settings(INSTALLED_APPS=["fencelock.django"])
    no_migrations = override_settings(MIGRATION_MODULES={"fencelock": None})
    with database(kind, tmp_path) as url, using_databases(default=settings_of(url)), only_this_app:
        manage("migrate")
        assert has_table()
        manage("migrate", "fencelock", "zero")
        assert not has_table()
        with override_settings(DATABASE_ROUTERS=[Nowhere()]):
            manage("migrate")
            with no_migrations:
                manage("migrate", "--run-syncdb")
        assert not has_table()
        with no_migrations:
            manage("migrate", "--run-syncdb")
        assert has_table()
