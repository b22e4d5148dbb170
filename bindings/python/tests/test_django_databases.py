"""Tests of ``fencelock.django`` with several databases, with a cache, and of its table."""

import io
import json
import os
from collections.abc import Callable
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
from django.core.management import call_command
from django.db import DatabaseError, IntegrityError, connections, transaction
from django.test import override_settings
from sqlalchemy import URL, make_url

from databases import database
from django_fixtures import *  # noqa: F403 - pytest finds fixtures by their names
from django_fixtures import SERVERS, configure, only_on, use_snapshots
from django_shop import (
    Product,
    Voucher,
    buy,
    elsewhere,
    execute,
    sell,
    settings_of,
    stock,
    using_databases,
)
from fencelock import Client, InvalidArgument, Lock, LockLost, LockTimeout, Unfenced, Unsupported
from fencelock.django import atomic
from fencelock.django.models import Fence
from support import Program, wait_until


def sell_voucher_alone(lock: Lock) -> None:
    """Sells in a block that never touches the default database."""
    with atomic(lock, using="other"):
        sell(Voucher)


def stocks() -> tuple[int, int]:
    return elsewhere(lambda: (stock(), stock(Voucher)))


def add_alias(alias: str, settings: dict[str, Any]) -> None:
    connections.settings[alias] = connections.configure_settings({"default": settings})["default"]


def sell_in_atomic() -> None:
    with transaction.atomic("other"):
        sell(Voucher)


def sell_without_savepoint() -> None:
    with transaction.atomic("other", savepoint=False):
        sell(Voucher)


def sell_after_a_rollback() -> None:
    with suppress(KeyError), transaction.atomic("other"):
        sell(Voucher)
        raise KeyError
    sell(Voucher)


FIRST_USES = [lambda: sell(Voucher), sell_in_atomic, sell_without_savepoint, sell_after_a_rollback]


@pytest.mark.parametrize("first_use", FIRST_USES)
@pytest.mark.parametrize("is_joined", [False, True])
def test_g11_a_second_database_is_fenced_and_ends_with_the_block(
    lock: Lock, first_use: Callable[[], None], is_joined: bool
) -> None:
    with transaction.atomic("other") if is_joined else nullcontext():
        with suppress(KeyError), atomic(lock):
            first_use()
            raise KeyError
        with atomic(lock):
            sell()
            first_use()
            assert stocks() == (100, 100)
        assert lock.locked() == is_joined
    assert stocks() == (99, 99)


@pytest.mark.parametrize("first_use", [lambda: stock(Voucher), sell_after_a_rollback])
def test_g11_the_next_holder_waits_in_the_second_database(
    lock: Lock, locks: Client, first_use: Callable[[], object]
) -> None:
    with atomic(lock):
        first_use()
        locks.force_release(lock.name)
        with pytest.raises(LockTimeout, match="still open"):
            elsewhere(lambda: sell_voucher_alone(locks.lock(lock.name, timeout=0)))


def test_g11_a_block_that_is_overtaken_in_the_second_database_commits_nothing(
    lock: Lock, locks: Client
) -> None:
    with pytest.raises(LockLost), atomic(lock):
        sell()
        locks.force_release(lock.name)
        elsewhere(lambda: sell_voucher_alone(lock))
        with pytest.raises(LockLost):
            sell(Voucher)
    assert stocks() == (100, 99)


def test_a_nested_block_fences_and_undoes_its_part_of_a_second_database(
    lock: Lock, locks: Client
) -> None:
    with atomic(locks.lock(f"{lock.name}/outer")):
        with suppress(KeyError), atomic(lock):
            sell_in_atomic()
            raise KeyError
        sell_voucher_alone(lock)
        assert lock.name in {fence.name for fence in Fence.objects.using("other")}
        assert stocks() == (100, 100)
    assert stocks() == (100, 99)


def test_callbacks_run_after_all_commits_and_after_the_release(lock: Lock) -> None:
    seen = []

    def callback() -> None:
        seen.append((lock.locked(), stocks()))
        with atomic(lock):
            sell()
            sell(Voucher)

    with atomic(lock):
        sell()
        sell(Voucher)
        transaction.on_commit(callback)
        transaction.on_commit(callback, "other")
    assert seen == [(False, (99, 99)), (False, (98, 98))]


def test_the_lock_waits_for_each_joined_transaction(lock: Lock) -> None:
    with transaction.atomic("other"):
        with transaction.atomic(), atomic(lock):
            sell()
            sell(Voucher)
        assert lock.locked()
    assert stocks() == (99, 99)


@only_on("postgresql")
@pytest.mark.parametrize(("failing", "stored"), [("other", (100, 100)), ("default", (100, 99))])
def test_a_failed_commit_raises_and_stops_the_later_commits(
    lock: Lock, failing: str, stored: tuple[int, int]
) -> None:
    with pytest.raises(IntegrityError), atomic(lock):
        sell()
        sell(Voucher)
        execute("CREATE TEMP TABLE once (n int UNIQUE DEFERRABLE INITIALLY DEFERRED)", failing)
        execute("INSERT INTO once VALUES (1), (1)", failing)
    assert stocks() == stored


def test_set_rollback_undoes_all_databases_or_raises(lock: Lock) -> None:
    with atomic(lock):
        sell(Voucher)
        transaction.set_rollback(True)
    with pytest.raises(InvalidArgument, match="roll back all"), atomic(lock):
        sell()
        sell(Voucher)
        transaction.set_rollback(True, "other")
    assert stocks() == (100, 100)


@only_on(*SERVERS)
def test_g11_an_older_snapshot_in_the_second_database_is_refused(lock: Lock) -> None:
    use_snapshots("other")
    with pytest.raises(InvalidArgument, match="snapshot"), transaction.atomic("other"):
        assert stock(Voucher) == 100
        buy(lock, Voucher)


@only_on("postgresql")
def test_g11_calls_that_bypass_execute_are_fenced(lock: Lock) -> None:
    def is_fenced() -> bool:
        return bool(connections["other"].in_atomic_block)

    with atomic(lock), connections["other"].cursor() as cursor:
        cursor.callproc("now")
        assert is_fenced()
    with connections["other"].cursor() as older, atomic(lock):
        older.execute("SELECT 1")
        assert is_fenced()


@only_on("mysql")
def test_a_feature_check_does_not_close_the_fenced_connection(lock: Lock) -> None:
    with atomic(lock):
        with connections["other"].temporary_connection() as cursor:
            cursor.execute("SELECT 1")
        sell(Voucher)
    assert stocks() == (100, 99)


@only_on("sqlite")
def test_g11_an_alias_that_is_added_inside_the_block_is_fenced(lock: Lock, urls: list[URL]) -> None:
    with suppress(KeyError), atomic(lock):
        add_alias("tenant", settings_of(urls[1]))
        Voucher.objects.using("tenant").update(stock=0)
        raise KeyError
    assert stocks() == (100, 100)


@only_on("sqlite")
def test_a_durable_write_needs_an_unfenced_alias(lock: Lock) -> None:
    def record() -> None:
        with transaction.atomic("other", durable=True):
            sell(Voucher)
        raise KeyError

    with pytest.raises(Unfenced, match="durable"):
        atomic(lock)(record)()
    with pytest.raises(KeyError):
        atomic(lock, unfenced=["other"])(record)()
    assert stocks() == (100, 99)


@pytest.mark.parametrize("is_joined", [False, True])
def test_g11_a_second_alias_of_the_same_database_is_refused(lock: Lock, is_joined: bool) -> None:
    if connections["twin"].vendor != "sqlite":
        configure("twin", HOST="127.1")
    twin = Product.objects.using("twin")
    with transaction.atomic("twin") if is_joined else nullcontext():
        assert twin.count() == 1
        with pytest.raises(Unfenced, match=r'unfenced=\["twin"\]'), atomic(lock):
            twin.count()
    with atomic(lock, unfenced=["twin"]):
        assert twin.count() == 1


@only_on("postgresql")
def test_g11_a_replica_is_refused_unless_it_is_listed(lock: Lock, urls: list[URL]) -> None:
    class ReplicaRouter:
        def db_for_read(self, model: object, **_: object) -> str:
            return "replica"

    def has_arrived() -> bool:
        with suppress(DatabaseError):
            return Product.objects.using("replica").exists()
        return False

    replica = make_url(os.environ["FENCELOCK_TEST_POSTGRESQL_REPLICA_URL"])
    add_alias("replica", settings_of(replica.set(database=urls[0].database)))
    wait_until(has_arrived)
    with override_settings(DATABASE_ROUTERS=[ReplicaRouter()]):
        with pytest.raises(Unfenced, match=r'(?s)replica.*unfenced=\["replica"\]'), atomic(lock):
            Product.objects.using("default").update(stock=0)
            with pytest.raises(Unfenced):
                stock()
        with atomic(lock, unfenced=["replica"]):
            Product.objects.count()
        with pytest.raises(Unfenced, match="replica"), atomic(lock, using="replica"):
            pass
    assert stock() == 100


@only_on("sqlite")
def test_g11_an_outer_block_does_not_lift_the_fence_of_an_inner_one(lock: Lock) -> None:
    with pytest.raises(Unfenced, match="disagree"), atomic(lock, unfenced=["other"]):
        buy(lock, Voucher)
    assert stocks() == (100, 100)


@only_on("sqlite")
@pytest.mark.parametrize("alias", ["default", "misspelt"])
def test_unfenced_only_takes_other_aliases(lock: Lock, alias: str) -> None:
    with pytest.raises(InvalidArgument, match=alias), atomic(lock, unfenced=[alias]):
        pass


@only_on("sqlite")
def test_g11_a_database_of_another_vendor_is_refused(lock: Lock) -> None:
    sql_server = patch.object(connections["other"], "vendor", "microsoft")
    with sql_server, pytest.raises(Unsupported, match="unfenced="):
        buy(lock, Voucher)


CACHED_SHOP = """
import json, sys, django, fencelock
from django.conf import settings
app, databases, redis, name = sys.argv[1:]
settings.configure(
    INSTALLED_APPS=["fencelock.django", app],
    DATABASES=json.loads(databases),
    CACHEOPS={"fencelock.*": {"ops": "all", "timeout": 600}},
    CACHEOPS_PREFIX=lambda query: name,
    CACHEOPS_REDIS=redis,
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
    with atomic(fencelock.connect("memory:").lock(name)):
        show()
        raise KeyError
except KeyError:
    show()
"""


@only_on("sqlite")
@pytest.mark.parametrize("app", ["cachalot", "cacheops"])
def test_g11_a_block_bypasses_a_query_cache(
    lock: Lock, urls: list[URL], redis_url: str, app: str
) -> None:
    databases = json.dumps({"default": settings_of(urls[0]), "other": settings_of(urls[1])})
    with Program(CACHED_SHOP, app, databases, redis_url, lock.name) as program:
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
