"""Tests of ``fencelock.django.atomic`` on one database."""

import asyncio
import copy
import pickle
import sys
import unittest
from collections.abc import Callable
from contextlib import nullcontext, suppress
from typing import Any, assert_type
from unittest.mock import Mock, patch

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.core.exceptions import SynchronousOnlyOperation
from django.core.handlers.base import BaseHandler
from django.db import DatabaseError, Error, IntegrityError, connection, transaction
from django.db.models import F
from django.http import HttpRequest, HttpResponse
from django.test import RequestFactory, TestCase

import fencelock
from django_fixtures import *  # noqa: F403 - pytest finds fixtures by their names
from django_fixtures import SERVERS, configure, only_on, use_snapshots
from django_shop import Product, Voucher, buy, closing_connections, elsewhere, execute, sell, stock
from fencelock import Client, InvalidArgument, Lock, LockLost, LockTimeout, Unfenced
from fencelock.django import atomic


def assert_fenced(lock: Lock, locks: Client) -> None:
    """Ends the lock, and checks that the database makes the next buyer wait."""
    locks.force_release(lock.name)
    with pytest.raises(LockTimeout, match="still open"):
        elsewhere(lambda: buy(locks.lock(lock.name, timeout=0)))


def test_a_block_gives_its_lease_and_releases_after_the_commit(lock: Lock) -> None:
    with atomic(lock) as lease:
        assert_type(lease, fencelock.Lease)
        sell()
        assert lease.held
        assert elsewhere(stock) == 100
    assert not lease.held
    assert elsewhere(stock) == 99


def test_a_decorated_function_has_a_transaction_for_each_call(lock: Lock) -> None:
    @atomic(lock)
    def token_of_a_sale() -> int:
        sell()
        return fencelock.current_lease().token

    assert token_of_a_sale() < elsewhere(token_of_a_sale)
    assert stock() == 98


def test_a_body_that_raises_writes_nothing(lock: Lock) -> None:
    with pytest.raises(KeyError), atomic(lock):
        sell()
        raise KeyError
    assert stock() == 100


def test_a_lease_runs_several_transactions_until_it_is_overtaken(lock: Lock, locks: Client) -> None:
    lease = lock.acquire()
    for _ in range(2):
        with atomic(lease) as given:
            assert given is lease
            sell()
    locks.force_release(lock.name)
    buy(lock)
    with pytest.raises(LockLost), atomic(lease):
        sell()
    assert stock() == 97


def test_a_reentrant_lock_stays_with_its_owner(lock: Lock, locks: Client) -> None:
    rlock = locks.rlock(lock.name)
    with rlock:
        with atomic(rlock):
            sell()
        assert rlock.held
    assert stock() == 99


def test_the_lock_is_free_before_on_commit_callbacks_run(lock: Lock, locks: Client) -> None:
    with atomic(lock):
        sell()
        transaction.on_commit(lambda: buy(locks.lock(lock.name, timeout=0)))
        transaction.on_commit(lambda: lock.acquire(timeout=0).release())
    assert stock() == 98


def test_the_error_of_a_callback_leaves_the_sale_stored(lock: Lock) -> None:
    with pytest.raises(KeyError), atomic(lock):
        sell()
        transaction.on_commit(Mock(side_effect=KeyError))
    assert stock() == 99


def test_set_rollback_undoes_only_its_own_block(lock: Lock, locks: Client) -> None:
    with atomic(lock):
        sell()
        transaction.set_rollback(True)
    with atomic(lock):
        sell()
        with atomic(locks.lock(f"{lock.name}/inner")):
            sell()
            transaction.set_rollback(True)
    with transaction.atomic():
        sell()
        with atomic(lock):
            sell()
            transaction.set_rollback(True)
    assert stock() == 98


@pytest.mark.parametrize(
    "fail",
    [
        lambda: Product.objects.create(pk=1, stock=1),
        transaction.atomic(savepoint=False)(lambda: execute("SELECT * FROM nowhere")),
    ],
    ids=["save", "atomic without a savepoint"],
)
def test_g11_a_caught_error_is_not_rolled_back_in_silence(
    lock: Lock, fail: Callable[[], object]
) -> None:
    with pytest.raises(Unfenced, match="a statement failed"), atomic(lock):
        with transaction.atomic():
            transaction.set_rollback(True)  # this request ends with its savepoint
        sell()
        with pytest.raises(DatabaseError):
            fail()
    assert stock() == 100


def test_a_failure_inside_a_savepoint_leaves_the_block_fenced(lock: Lock, locks: Client) -> None:
    with atomic(lock):
        with pytest.raises(IntegrityError), transaction.atomic():
            Product.objects.create(pk=1, stock=1)
        sell()
        assert_fenced(lock, locks)
    assert stock() == 99


def test_g11_a_raw_commit_at_the_end_is_a_success(lock: Lock) -> None:
    with atomic(lock):
        sell()
        execute("COMMIT")
    assert stock() == 99


@pytest.mark.parametrize("end", ["COMMIT", "ROLLBACK"])
@pytest.mark.parametrize("is_joined", [False, True])
def test_g11_work_after_a_raw_end_is_not_stored(lock: Lock, end: str, is_joined: bool) -> None:
    outer = transaction.atomic() if is_joined else nullcontext()
    with pytest.raises(Unfenced, match="may be stored"), outer, atomic(lock):
        execute(end)
        sell()
    assert stock() == 100


def test_g11_a_raw_rollback_at_the_end_is_no_success(lock: Lock) -> None:
    with pytest.raises(Unfenced), atomic(lock):
        sell()
        connection.connection.rollback()
    assert stock() == 100


def test_g11_a_close_inside_the_block_is_no_success(lock: Lock) -> None:
    with pytest.raises(Unfenced), atomic(lock):
        sell()
        connection.close()
    assert stock() == 100


def test_g11_a_new_connection_inside_the_block_runs_no_statement(lock: Lock) -> None:
    with pytest.raises(Unfenced), atomic(lock):
        connection.close()
        connection.connect()
        sell()
    assert stock() == 100


@only_on("postgresql")
def test_a_signal_before_the_commit_leaves_no_transaction_open(lock: Lock) -> None:
    interrupted = patch("fencelock.django._target.Work.end")

    def handler(error: object) -> None:
        interrupted.stop()
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt), atomic(lock):
        sell()
        interrupted.start().side_effect = handler
    assert (connection.in_atomic_block, stock()) == (False, 100)


def test_manual_transactions_are_refused(lock: Lock) -> None:
    transaction.set_autocommit(False)
    with pytest.raises(InvalidArgument, match="Turn autocommit on"):
        buy(lock)


def test_a_locked_function_calls_another_with_the_same_name(lock: Lock, locks: Client) -> None:
    with atomic(lock) as outer:
        with atomic(locks.lock(lock.name, timeout=0)) as inner:
            assert inner.token == outer.token
            sell()
        with pytest.raises(KeyError), atomic(lock):
            sell()
            raise KeyError
        assert_fenced(lock, locks)
    assert stock() == 99


def test_an_inner_name_stays_fenced_until_the_outer_commit(lock: Lock, locks: Client) -> None:
    with atomic(locks.lock(f"{lock.name}/outer")):
        buy(lock)
        assert lock.locked()
        assert_fenced(lock, locks)
    assert stock() == 99


@only_on(*SERVERS)
def test_at_a_snapshot_level_only_the_same_names_nest(lock: Lock, locks: Client) -> None:
    use_snapshots()
    second = locks.lock(f"{lock.name}/second")
    with atomic(lock), pytest.raises(InvalidArgument, match="lock_all"):
        buy(second)
    with atomic(locks.lock_all([lock.name, second.name])):
        buy(lock)
        buy(second)
    assert stock() == 98


def test_a_joined_block_keeps_the_lock_until_the_outer_commit(lock: Lock, locks: Client) -> None:
    with transaction.atomic():
        assert stock() == 100
        transaction.on_commit(lambda: lock.acquire(timeout=0).release())
        buy(lock)
        buy(locks.lock(lock.name, timeout=0))
        assert lock.locked()
        assert_fenced(lock, locks)
    assert stock() == 98


@only_on("sqlite")
def test_one_transaction_holds_more_locks_than_the_stack_has_frames(
    lock: Lock, locks: Client
) -> None:
    with transaction.atomic():
        for number in range(sys.getrecursionlimit()):
            with atomic(locks.lock(f"{lock.name}/{number}")):
                pass


@only_on("postgresql")
def test_a_second_block_does_not_wait_for_a_holder_that_waits_for_it(
    lock: Lock, locks: Client
) -> None:
    with transaction.atomic():
        buy(lock)
        locks.force_release(lock.name)
        with lock.acquire():  # this holder would wait at the fence
            buy(locks.lock(lock.name, timeout=0))
    assert stock() == 98


@pytest.mark.parametrize("end", ["commit", "rollback", "close", "lost connection"])
def test_a_joined_lock_is_released_however_the_transaction_ends(lock: Lock, end: str) -> None:
    with suppress(KeyError, Error), transaction.atomic():
        buy(lock)
        assert lock.locked()
        if end == "rollback":
            raise KeyError
        if end == "close":
            connection.close()
            assert not lock.locked()
        if end == "lost connection":
            connection.connection.close()
            raise KeyError
    assert not lock.locked()
    assert elsewhere(stock) == (99 if end == "commit" else 100)


def test_after_a_savepoint_rollback_the_lock_stays_and_the_next_block_fences_again(
    lock: Lock, locks: Client
) -> None:
    with transaction.atomic():
        with suppress(KeyError), transaction.atomic():
            buy(lock)
            raise KeyError
        assert lock.locked()
        buy(lock)
        assert_fenced(lock, locks)
    assert stock() == 99


def test_g11_a_rollback_to_a_savepoint_before_the_fence_is_noticed(lock: Lock) -> None:
    with pytest.raises(Unfenced), transaction.atomic():
        before = connection.savepoint()
        assert before is not None
        with atomic(lock):
            transaction.savepoint_rollback(before)
            sell()
    assert stock() == 100


@only_on(*SERVERS)
def test_the_outer_transaction_survives_a_timeout_at_the_fence(lock: Lock, locks: Client) -> None:
    def request() -> None:
        with transaction.atomic():
            Product.objects.create(pk=2, stock=1)
            with pytest.raises(LockTimeout):
                buy(locks.lock(lock.name, timeout=0))

    with atomic(lock):
        locks.force_release(lock.name)
        elsewhere(request)
    assert Product.objects.count() == 2


@only_on(*SERVERS)
def test_g11_a_snapshot_is_only_joined_before_its_first_statement(lock: Lock) -> None:
    use_snapshots()
    with transaction.atomic():
        buy(lock)
        buy(lock)  # the snapshot is younger than this lease
    with transaction.atomic():
        assert stock() == 98
        with pytest.raises(InvalidArgument, match="non_atomic_requests"):
            buy(lock)


@only_on("sqlite")
def test_g11_sqlite_rejects_a_snapshot_that_is_out_of_date(lock: Lock) -> None:
    execute("PRAGMA journal_mode = WAL")
    with transaction.atomic():
        assert stock() == 100
        elsewhere(lambda: buy(lock))
        with pytest.raises(LockTimeout, match="before the transaction begins"):
            buy(lock)
    assert stock() == 99
    execute("PRAGMA journal_mode = DELETE")


def test_a_view_joins_atomic_requests(lock: Lock) -> None:
    def view(request: HttpRequest) -> HttpResponse:
        assert stock() == 100
        buy(lock)
        return HttpResponse(str(lock.locked()))

    configure(ATOMIC_REQUESTS=True)
    response = BaseHandler().make_view_atomic(view)(RequestFactory().post("/"))
    assert isinstance(response, HttpResponse)
    assert (response.content, lock.locked(), stock()) == (b"True", False, 99)


@only_on(*SERVERS)
@pytest.mark.parametrize("is_overtaken", [False, True])
def test_the_admin_saves_unless_its_object_has_changed(lock: Lock, is_overtaken: bool) -> None:
    from django.contrib import admin  # needs the settings

    class Stock(admin.ModelAdmin):  # type: ignore[type-arg]
        log_change = Mock(side_effect=lambda *_: held.append(lock.locked()))
        response_change = Mock()

        def save_model(self, request: HttpRequest, obj: Product, form: Any, change: bool) -> None:
            if is_overtaken:
                elsewhere(lambda: buy(lock))
            with atomic(lock):
                obj.save()

    held: list[bool] = []
    request: Any = RequestFactory().post("/", {"stock": 5})
    request.user, request._dont_enforce_csrf_checks = Mock(), True
    with pytest.raises(Unfenced, match="Product 1") if is_overtaken else nullcontext():
        Stock(Product, admin.site).changeform_view(request, "1")
    assert (held, stock()) == (([], 99) if is_overtaken else ([True], 5))


WRITES: dict[str, Callable[[Product], object]] = {
    "save": lambda product: product.save(),
    "one field": lambda product: product.save(update_fields=["stock"]),
    "bulk": lambda product: Product.objects.bulk_update([product], ["stock"]),
}


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_g11_an_old_instance_does_not_overwrite_a_sale(
    lock: Lock, write: Callable[[Product], object]
) -> None:
    product = Product.objects.get(pk=1)
    buy(lock)
    with pytest.raises(Unfenced, match="`stock` may have changed"), atomic(lock):
        assert stock() == 99  # another instance is up to date
        product.refresh_from_db(fields=["id"])
        product.stock -= 1
        write(product)


@only_on("postgresql")
def test_g11_an_instance_of_an_outer_block_is_older_than_the_inner_lock(
    lock: Lock, locks: Client
) -> None:
    with atomic(locks.lock(f"{lock.name}/outer")):
        product = Product.objects.get(pk=1)
        elsewhere(lambda: buy(lock))
        with pytest.raises(Unfenced, match="may have changed"), atomic(lock):
            product.save()


def test_g11_json_that_is_changed_in_place_is_compared_as_it_was_loaded(lock: Lock) -> None:
    def book(product: Product) -> None:
        with atomic(lock):
            product.seats.append("A1")
            product.save()

    first, second = Product.objects.get(pk=1), Product.objects.get(pk=1)
    book(first)
    with pytest.raises(Unfenced, match="`seats` may have changed"):
        book(second)


@only_on("sqlite")
def test_g11_an_instance_from_an_unfenced_alias_is_old(lock: Lock) -> None:
    Product.objects.using("other").update_or_create(pk=1, defaults={"stock": 101})
    with pytest.raises(Unfenced, match="may have changed"), atomic(lock, unfenced=["other"]):
        Product.objects.using("other").get(pk=1).save(using="default")


@only_on("sqlite")
def test_g11_an_old_instance_does_not_bring_back_a_deleted_row(lock: Lock) -> None:
    product = Product.objects.get(pk=1)
    Product.objects.all().delete()
    with pytest.raises(Unfenced, match="deleted"), atomic(lock):
        product.save()


@only_on("sqlite")
@pytest.mark.parametrize("fields", [None, ["stock"]])
@pytest.mark.parametrize("write", WRITES)
def test_an_instance_that_is_up_to_date_is_saved(lock: Lock, fields: Any, write: str) -> None:
    product = Product.objects.get(pk=1)
    buy(lock)
    with atomic(lock):
        product.refresh_from_db(fields=fields)
    for _ in range(2):
        with atomic(lock):
            product.stock -= 1
            WRITES[write](product)
    assert stock() == 97


@only_on("sqlite")
def test_a_copy_knows_its_row_and_a_pickle_does_not(lock: Lock) -> None:
    product = Product.objects.get(pk=1)
    pickled = pickle.dumps(product)
    assert b"fencelock.django" not in pickled
    with patch("django.apps.apps.get_model", return_value=Product), atomic(lock):
        copy.deepcopy(product).save()  # as after `setUpTestData`
        with pytest.raises(Unfenced, match="refresh_from_db"):
            pickle.loads(pickled).save()


@only_on("sqlite")
def test_new_rows_and_instances_of_the_block_are_not_compared(lock: Lock) -> None:
    new, clone = Product(pk=2, stock=1), Product.objects.get(pk=1)
    clone.pk = 3
    with atomic(lock):
        new.save()
        clone.save()
        product = Product.objects.get(pk=1)
        Product.objects.update(stock=F("stock") + 1)
        with atomic(lock):
            product.save()
    assert (Product.objects.count(), stock()) == (3, 100)


@pytest.mark.parametrize("snapshots", [False, True])
def test_a_test_case_may_be_around(lock: Lock, kind: str, snapshots: bool) -> None:
    class Case(TestCase):
        databases = frozenset({"default", "other"})  # type: ignore[assignment]

        def test(self) -> None:
            assert (stock(), stock(Voucher)) == (100, 100)
            with self.captureOnCommitCallbacks() as callbacks:
                buy(lock)
                with transaction.atomic():  # as ATOMIC_REQUESTS
                    buy(lock)
                    buy(lock, Voucher)
            assert (stock(), stock(Voucher), lock.locked(), callbacks) == (98, 99, False, [])

    if snapshots and kind != "sqlite":
        use_snapshots()
        use_snapshots("other")
    result = unittest.TestResult()
    unittest.TestSuite([Case("test")]).run(result)
    assert (result.testsRun, result.errors, result.failures) == (1, [], [])
    assert (stock(), stock(Voucher)) == (100, 100)


@only_on("postgresql")
def test_an_async_view_calls_a_block_with_sync_to_async(lock: Lock) -> None:
    @atomic(lock)
    def sell_twice() -> None:
        async_to_sync(sync_to_async(buy))(lock)
        sell()

    async def view() -> None:
        await asyncio.gather(sync_to_async(sell_twice)(), sync_to_async(buy)(lock))
        with pytest.raises(SynchronousOnlyOperation, match="sync_to_async"):
            buy(lock)
        with pytest.raises(TypeError, match="sync_to_async"):
            async with atomic(lock):
                pass

    async_to_sync(view)()
    assert stock() == 97


@only_on("postgresql")
def test_g11_a_query_that_the_block_sends_to_another_thread_is_refused(lock: Lock) -> None:
    def in_thread(function: Callable[[], object]) -> None:
        async_to_sync(sync_to_async(closing_connections(function), thread_sensitive=False))()

    with pytest.raises(Unfenced, match="another thread"), atomic(lock):
        sell()
        with pytest.raises(Unfenced):
            in_thread(stock)
    with atomic(lock, unfenced=["other"]):
        in_thread(lambda: sell(Voucher))
        transaction.on_commit(lambda: in_thread(sell))
    assert (stock(), stock(Voucher)) == (99, 99)


@only_on("postgresql")
def test_the_timeout_covers_the_wait_for_the_pool(lock: Lock, locks: Client) -> None:
    configure(OPTIONS={"pool": {"min_size": 1, "max_size": 1, "timeout": 3600}})
    try:
        assert stock() == 100  # this thread now has the only connection
        with pytest.raises(LockTimeout, match="pool"):
            elsewhere(lambda: buy(locks.lock(lock.name, timeout=0)))
        connection.close()
        buy(locks.lock(lock.name, timeout=60))
    finally:
        connection.close()
        connection.close_pool()  # type: ignore[attr-defined]
