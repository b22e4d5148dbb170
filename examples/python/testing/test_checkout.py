"""Tests of a job that takes a lock: with a busy lock, a lost lock, the fence and a rollback.

The tests with `transaction` need the fence's table in your test database. Without a database, pass
a MagicMock as the target, and the block only takes the lock.
"""

from collections.abc import Callable, Iterator
from unittest.mock import MagicMock

import fencelock
import pytest
from sqlalchemy import Engine
from sqlalchemy.orm import Session
from yours import engine, read_stock, sell_one_unit


def check_out(client: fencelock.Client, database: Engine, charge: Callable[[], None]) -> None:
    """Charges a card and sells a unit. The client is a parameter, so a test can pass its own."""
    with client.lock("product/123", timeout=0) as lease:
        charge()
        lease.renew()  # asks the server, and raises LockLost after a loss
        with database.begin() as connection:  # commits under the lock
            sell_one_unit(connection)


@pytest.fixture
def client() -> Iterator[fencelock.Client]:
    client = fencelock.connect("memory:")
    yield client
    client.close(force=True)  # also releases the leases that a failed test has left behind


def test_a_busy_product_is_not_charged(client: fencelock.Client) -> None:
    charge = MagicMock()
    with client.lock("product/123"), pytest.raises(fencelock.LockTimeout):
        check_out(client, engine, charge)
    charge.assert_not_called()


def test_an_overtaken_job_sells_nothing(client: fencelock.Client) -> None:
    def let_a_rival_buy() -> None:
        client.force_release("product/123")  # ends the lease at once, as a long pause would
        check_out(client, engine, charge=lambda: None)

    before = read_stock(engine)
    with pytest.raises(fencelock.LockLost):
        check_out(client, engine, charge=let_a_rival_buy)
    # Without `lease.renew()`, the block also raises LockLost, but only after a second sale.
    assert read_stock(engine) == before - 1


def test_an_overtaken_transaction_sells_nothing(client: fencelock.Client) -> None:
    """A lock can still be lost between `renew()` and the commit. Only the fence makes that safe."""
    before = read_stock(engine)
    with pytest.raises(fencelock.LockLost), client.lock("product/123") as lease:
        client.force_release("product/123")
        with client.lock("product/123").transaction(engine) as rival:
            sell_one_unit(rival)
        with lease.transaction(engine) as connection:
            sell_one_unit(connection)
    assert read_stock(engine) == before - 1


@pytest.fixture
def session() -> Iterator[Session]:
    """A fenced block joins this transaction, so the rollback also undoes the block.

    A failing block rolls the session back, so set `join_transaction_mode="create_savepoint"` to
    keep the fixture's data. On MySQL and MariaDB, use READ COMMITTED if the test runs statements
    before the block.

    Django's TestCase and pytest-django's `db` work in the same way at Django's default isolation
    level. Except on SQLite, the block adds one `on_commit` callback of its own there.
    """
    with engine.connect() as connection, connection.begin() as transaction:
        yield Session(connection)
        transaction.rollback()


def test_a_sale_in_a_rollback_fixture(client: fencelock.Client, session: Session) -> None:
    # Pass the session, because a block on the connection would commit the fixture's transaction.
    with client.lock("product/123").transaction(session):
        sell_one_unit(session)
    assert client.inspect("product/123").state == "free"
