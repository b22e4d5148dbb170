"""Tests of ``fencelock.django.atomic`` on one database."""

import asyncio
import unittest
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from typing import assert_type
from unittest.mock import Mock, patch

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.core.exceptions import SynchronousOnlyOperation
from django.core.handlers.base import BaseHandler
from django.db import DatabaseError, IntegrityError, connection, transaction
from django.db.models import F
from django.http import HttpRequest, HttpResponse
from django.test import RequestFactory, TestCase

import fencelock
from django_fixtures import *  # noqa: F403 - pytest finds fixtures by their names
from django_fixtures import SERVERS, configure, only_on, use_snapshots
from django_shop import Product, Voucher, buy, closing_connections, elsewhere, execute, sell, stock
from fencelock import Client, InvalidArgument, Lock, LockLost, LockTimeout, Unfenced
from fencelock.django import atomic
from support import wait_until

pytestmark = pytest.mark.slow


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


def test_on_commit_callbacks_run_under_the_lock_and_may_reenter(lock: Lock) -> None:
    def callback() -> None:
        assert elsewhere(lock.try_acquire) is None
        buy(lock)
        assert (elsewhere(stock), lease.held) == (98, True)
        with pytest.raises(InvalidArgument, match="would wait for itself"):
            lock.acquire()

    with atomic(lock) as lease:
        sell()
        transaction.on_commit(callback)
    assert stock() == 98


def test_a_callback_may_take_a_reentrant_lock(lock: Lock, locks: Client) -> None:
    rlock = locks.rlock(lock.name)
    with atomic(rlock):
        transaction.on_commit(rlock(sell))
    assert stock() == 99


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


@pytest.mark.parametrize("has_savepoint", [False, True])
def test_only_a_savepoint_keeps_the_sale_after_a_caught_error_without_sql(
    lock: Lock, has_savepoint: bool
) -> None:
    with atomic(lock):
        sell()
        with pytest.raises(ValueError), transaction.atomic() if has_savepoint else nullcontext():
            Product.objects.create(stock="many")
    assert stock() == (99 if has_savepoint else 100)


def test_g11_a_raw_commit_at_the_end_is_a_success(lock: Lock) -> None:
    with atomic(lock):
        sell()
        execute("COMMIT")
    assert stock() == 99


@pytest.mark.parametrize("end", ["COMMIT", "ROLLBACK"])
@pytest.mark.parametrize("is_joined", [False, True])
def test_g11_work_after_a_raw_end_is_not_stored(
    lock: Lock, end: str, is_joined: bool, locks: Client
) -> None:
    outer = transaction.atomic() if is_joined else nullcontext()
    with pytest.raises(Unfenced, match="may have been committed"), outer, atomic(lock):
        execute(end)
        if connection.vendor == "mysql":  # mysqlclient has no status, so only a rival shows the end
            locks.force_release(lock.name)
            elsewhere(atomic(lock)(stock))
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
    interrupted = patch("fencelock.fence.block.Block.exit")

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


def test_a_joined_block_keeps_the_fence_until_the_outer_commit(lock: Lock, locks: Client) -> None:
    with transaction.atomic():
        assert stock() == 100
        transaction.on_commit(lambda: lock.acquire(timeout=0).release())
        buy(lock)
        buy(locks.lock(lock.name, timeout=0))
        assert not lock.locked()
        assert_fenced(lock, locks)
    assert stock() == 98


@pytest.mark.parametrize("first_fails", [False, True])
def test_a_second_block_does_not_wait_for_a_holder_that_waits_for_it(
    lock: Lock, first_fails: bool
) -> None:
    with ThreadPoolExecutor(1) as thread, transaction.atomic():
        with suppress(KeyError), atomic(lock):
            sell()
            if first_fails:
                raise KeyError
        rival = thread.submit(closing_connections(lambda: buy(lock)))
        wait_until(lock.locked)
        buy(lock)
    rival.result()
    assert stock() == 97 + first_fails


@pytest.mark.parametrize("rolls_back", [False, True])
def test_g1_the_next_transaction_needs_the_lock_again(lock: Lock, rolls_back: bool) -> None:
    @transaction.atomic
    def request() -> None:
        with atomic(lock, timeout=0):
            sell()
        transaction.set_rollback(rolls_back)

    request()
    with lock, pytest.raises(LockTimeout):
        request()


def test_after_a_savepoint_rollback_the_next_block_fences_again(lock: Lock, locks: Client) -> None:
    with transaction.atomic():
        with suppress(KeyError), transaction.atomic():
            buy(lock)
            raise KeyError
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
    assert (response.content, lock.locked(), stock()) == (b"False", False, 99)


@only_on("postgresql")
def test_instances_from_before_the_block_can_be_saved(lock: Lock) -> None:
    product = Product.objects.get(pk=1)
    elsewhere(lambda: buy(lock))
    with atomic(lock):
        product.stock = F("stock") - 1
        product.save(update_fields=["stock"])
    assert stock() == 98


def test_a_test_case_may_be_around(lock: Lock, kind: str) -> None:
    class Case(TestCase):
        databases = frozenset({"default", "other"})  # type: ignore[assignment]

        def test(self) -> None:
            assert (stock(), stock(Voucher)) == (100, 100)
            with self.captureOnCommitCallbacks() as callbacks:
                buy(lock)
                with transaction.atomic():  # as ATOMIC_REQUESTS
                    buy(lock)
                    buy(lock, Voucher)
            assert (stock(), stock(Voucher), lock.locked()) == (98, 99, False)
            assert len(callbacks) == (0 if kind == "sqlite" else 3)  # one for each joined block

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
def test_a_waiter_takes_no_connection_and_the_pool_keeps_its_timeout(lock: Lock) -> None:
    configure(OPTIONS={"pool": {"min_size": 1, "max_size": 1}})
    try:
        assert stock() == 100  # this thread now has the only connection
        connection.pool.timeout = 0.05  # type: ignore[attr-defined]
        with lock, pytest.raises(LockTimeout):
            elsewhere(atomic(lock, timeout=0)(sell))
        with pytest.raises(DatabaseError, match="couldn't get a connection"):
            elsewhere(lambda: buy(lock))
    finally:
        connection.close()
        connection.close_pool()  # type: ignore[attr-defined]
