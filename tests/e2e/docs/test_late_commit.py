"""The migration guide's wrong form loses an update, and its right form doesn't."""

import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import fencelock
import pages
import programs
import pytest
from migration import MIGRATE
from services import wait_until
from sqlalchemy import Connection, Engine, create_engine, event, make_url, text

pytestmark = pytest.mark.slow

HANG = 60
FORMS = pages.code(MIGRATE, "python", "Finish under the lock").split("\n\n")
TABLE = f"product_{uuid.uuid4().hex}"
STOCK = text(f"SELECT stock FROM {TABLE}")


@pytest.fixture
def engine() -> Iterator[Engine]:
    url = make_url(programs.server("postgresql")).set(drivername="postgresql+psycopg")
    engine = create_engine(url)
    with engine.begin() as connection:
        connection.execute(text(f"CREATE TABLE {TABLE} AS SELECT 10 AS stock"))
    yield engine
    with engine.begin() as connection:
        connection.execute(text(f"DROP TABLE {TABLE}"))
    engine.dispose()


@pytest.mark.parametrize(("label", "left"), [("Wrong", 9), ("Right", 8)])
def test_a_second_buyer_arrives_just_before_the_commit(
    engine: Engine, label: str, left: int
) -> None:
    (form,) = (form for form in FORMS if form.startswith(f"# {label}"))
    is_committing, may_commit, has_read = Event(), Event(), Event()

    @event.listens_for(engine, "commit")
    def delay_commit(_: Connection) -> None:
        is_committing.set()
        assert may_commit.wait(HANG)

    def sell_one_unit(connection: Connection) -> None:
        stock = connection.scalar(STOCK)
        has_read.set()
        connection.execute(text(f"UPDATE {TABLE} SET stock = {stock - 1}"))

    with fencelock.connect(programs.server("redis")) as client, ThreadPoolExecutor(2) as pool:
        lock = client.lock(TABLE, timeout=HANG)
        shared = {"engine": engine, "lock": lock, "sell_one_unit": sell_one_unit}
        first = pool.submit(exec, form, shared.copy())
        assert is_committing.wait(HANG)
        has_read.clear()
        is_held = lock.locked()
        second = pool.submit(exec, form, shared.copy())
        # The commit waits until the second buyer has got as far as the lock allows.
        wait_until(lambda: client.inspect(TABLE).queue if is_held else has_read.is_set())
        may_commit.set()
        first.result()
        second.result()

    with engine.connect() as connection:
        assert connection.scalar(STOCK) == left
