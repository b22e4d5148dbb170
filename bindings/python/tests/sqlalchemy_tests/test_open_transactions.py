"""Tests of blocks that find an open transaction, or run inside another block."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from typing import Any

import pytest
from sqlalchemy import Engine, event, exc, func, select, text, update
from sqlalchemy.orm import Session, sessionmaker

from fencelock import Client, InvalidArgument, Lock, LockTimeout, Unfenced, current_lease
from support import wait_until

from .shop import READ, SELL, Buyer, Database, Product, Sale, on_postgresql, on_servers

VISIT = update(Buyer).values(visits=Buyer.visits + 1)
VISITS = "SELECT visits FROM buyer"


def visit(session: Session) -> None:
    session.get_one(Buyer, 1).visits = 1


def visit_and_flush(session: Session) -> None:
    visit(session)
    session.flush()


WRITES: dict[str, Any] = {
    "pending": visit,
    "flushed": visit_and_flush,
    "update": lambda session: session.execute(VISIT),
    "sql": lambda session: session.connection().exec_driver_sql("UPDATE buyer SET visits = 1"),
}
BEFORE: dict[str, Any] = {
    "nothing": lambda session: None,
    "begin": Session.begin,
    "read": lambda session: session.scalar(READ),
    **WRITES,
}


@on_postgresql
def test_settings_stay_and_the_block_still_commits(
    lock: Lock, db: Database, engine: Engine
) -> None:
    with Session(engine) as session:
        session.execute(select(func.set_config("app.tenant", "a", True)))
        with lock.transaction(session):
            assert session.scalar(text("SHOW app.tenant")) == "a"
            session.execute(SELL)
        session.connection(execution_options={"isolation_level": "SERIALIZABLE"})
        with lock.transaction(session):
            assert session.scalar(text("SHOW transaction_isolation")) == "serializable"
            session.execute(SELL)
    assert db.stock() == 98


@pytest.mark.parametrize("before", BEFORE)
@pytest.mark.parametrize("commit", [True, False])
def test_only_the_option_decides_if_the_block_commits(
    lock: Lock, db: Database, joinable: Engine, before: str, commit: bool
) -> None:
    with Session(joinable) as session:
        commits: list[Session] = []
        event.listen(session, "after_commit", commits.append)
        BEFORE[before](session)
        with lock.transaction(session, commit=commit):
            session.add(Sale())
        assert (db.sales(), len(commits), lock.locked()) == (int(commit), int(commit), False)
        session.commit()
    assert (db.sales(), db.ask(VISITS)) == (1, int(before in WRITES))


@on_postgresql
def test_a_block_that_closes_its_connection_must_commit(lock: Lock, engine: Engine) -> None:
    for target in (engine, sessionmaker(engine)):
        with pytest.raises(TypeError, match="commit=False"):
            lock.transaction(target, commit=False).__enter__()


@pytest.mark.parametrize("make", [Session, Engine.connect])
def test_a_second_block_does_not_wait_for_a_holder_that_waits_for_it(
    lock: Lock, db: Database, engine: Engine, make: Any
) -> None:
    def buy(target: Any, commit: bool) -> None:
        with lock.transaction(target, commit=commit) as handle:
            handle.execute(SELL)

    with ThreadPoolExecutor(1) as thread, make(engine) as target:
        buy(target, commit=False)
        rival = thread.submit(buy, engine, commit=True)
        wait_until(lock.locked)
        buy(target, commit=True)
        rival.result()
        with lock, target.begin(), pytest.raises(LockTimeout):
            lock.transaction(target, timeout=0).__enter__()
    assert db.stock() == 97


@on_postgresql
def test_a_second_block_waits_for_the_lock_if_a_savepoint_has_freed_the_row(
    lock: Lock, db: Database, engine: Engine
) -> None:
    with ThreadPoolExecutor(1) as thread, Session(engine) as session, session.begin():
        with suppress(KeyError), session.begin_nested(), lock.transaction(session, commit=False):
            raise KeyError
        rival = lock.acquire()
        with rival.transaction(engine) as connection:
            connection.execute(SELL)
        event.listen(engine, "handle_error", lambda _: thread.submit(rival.release).result())
        with lock.transaction(session, commit=False):
            assert current_lease().token > rival.token
            session.execute(SELL)
    assert db.stock() == 98


def test_a_failed_nested_block_prevents_each_commit(
    lock: Lock, db: Database, engine: Engine
) -> None:
    with pytest.raises(Unfenced), lock.transaction(sessionmaker(engine)) as session:
        with suppress(KeyError), lock.transaction(session):
            session.execute(SELL)
            raise KeyError
        with pytest.raises(Unfenced, match="nested block failed"):
            session.commit()
    assert db.stock() == 100


def test_g11_a_joined_transaction_stays_fenced_until_its_end(
    client: Client, lock: Lock, db: Database, joinable: Engine
) -> None:
    with Session(joinable) as session, session.begin():
        product = session.get_one(Product, 1)
        db.ask(SELL)
        with lock.transaction(session, commit=False):
            product.stock -= 1
        db.assert_fenced(client, lock.name)
    assert db.stock() == 98


@on_postgresql
def test_a_joined_transaction_never_waits_for_its_own_lock(
    client: Client, name: str, db: Database, engine: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("fencelock.fence.block.DEADLOCK_TIMEOUT", 0.05)
    lock = client.lock(name)
    with Session(engine) as session, session.begin():
        for target in (session, session.connection()):
            with lock.transaction(target, commit=False) as handle:
                handle.execute(SELL)
        with pytest.raises(LockTimeout), lock.transaction(engine):
            pass
    assert (db.stock(), lock.locked()) == (98, False)


@on_servers
@pytest.mark.parametrize("write", WRITES)
def test_g11_a_snapshot_that_has_written_is_rejected_and_keeps_its_write(
    lock: Lock, db: Database, write: str
) -> None:
    with Session(db.engine(isolation_level="REPEATABLE READ")) as session:
        WRITES[write](session)
        with pytest.raises(InvalidArgument, match="snapshot"), lock.transaction(session):
            pass
        assert db.ask(VISITS) == 0
        session.commit()
    assert db.ask(VISITS) == 1


@on_servers
@pytest.mark.parametrize("make", [Session, sessionmaker, lambda connection: connection])
def test_g11_the_snapshot_of_a_connection_is_rejected_once_it_has_read(
    lock: Lock, db: Database, make: Any
) -> None:
    engine = db.engine(isolation_level="REPEATABLE READ")
    with engine.begin() as connection, lock.transaction(make(connection)) as handle:
        handle.execute(SELL)
    with engine.begin() as connection:
        assert connection.scalar(READ) == 99
        with pytest.raises(InvalidArgument, match="snapshot"), lock.transaction(make(connection)):
            pass


@pytest.mark.parametrize("make", [Session, Engine.connect])
def test_a_failed_block_leaves_a_joined_transaction_to_the_caller(
    lock: Lock, db: Database, joinable: Engine, make: Any
) -> None:
    with make(joinable) as target, target.begin():
        target.execute(VISIT)
        with suppress(KeyError), target.begin_nested(), lock.transaction(target, commit=False):
            target.execute(SELL)
            raise KeyError
        assert not lock.locked()
    assert (db.ask(VISITS), db.stock()) == (1, 100)


@on_postgresql
def test_g11_a_caught_failure_in_a_joined_block_is_no_success(
    lock: Lock, db: Database, engine: Engine
) -> None:
    with Session(engine) as session, session.begin():
        session.execute(VISIT)
        with (
            pytest.raises(Unfenced, match="a statement failed"),
            lock.transaction(session, commit=False),
        ):
            session.execute(SELL)
            with suppress(Exception):
                session.execute(text("SELECT 1 / 0"))
    assert (db.ask(VISITS), db.stock()) == (0, 100)


@pytest.mark.parametrize("make", [Session, Engine.connect, lambda e: Session(e.connect())])
def test_g11_unfenced_work_does_not_stay_in_a_joined_transaction(
    client: Client, lock: Lock, db: Database, joinable: Engine, make: Any
) -> None:
    target = make(joinable)
    bind = getattr(target, "bind", None)
    outer = target if bind in (None, joinable) else bind
    with outer:
        outer.execute(VISIT)
        with pytest.raises(Unfenced), lock.transaction(target, commit=False):
            connection = target if bind is None else target.connection()
            connection.connection.commit()
            if joinable.name == "mysql":  # its row still protects the work, unless a rival came
                db.overtake(client, lock.name)
                db.ask("UPDATE product SET stock = stock + 1")
            with closing(connection.connection.cursor()) as cursor:
                cursor.execute(SELL.text)
        outer.commit()
    assert db.stock() == 100


@on_postgresql
def test_a_commit_inside_a_joined_block_leaves_the_rest_to_the_block(
    lock: Lock, db: Database, engine: Engine
) -> None:
    with Session(engine) as session:
        session.add(Sale())
        with lock.transaction(session):
            session.commit()
            assert lock.locked()
            session.add(Sale())
        assert (db.sales(), lock.locked()) == (2, False)


@pytest.mark.parametrize("mode", ["conditional_savepoint", "create_savepoint"])
def test_a_rollback_fixture_works(
    client: Client, lock: Lock, db: Database, joinable: Engine, mode: Any
) -> None:
    with joinable.connect() as connection, connection.begin() as fixture:
        connection.execute(VISIT)
        sessions = sessionmaker(connection, join_transaction_mode=mode)
        with sessions() as session:
            session.add(sale := Sale())
            session.commit()
            with client.lock(f"{lock.name}/{sale.id}").transaction(session):
                session.execute(SELL)
                session.commit()
                session.execute(SELL)
        with lock.transaction(sessions) as session:
            session.execute(SELL)
        if mode == "create_savepoint":  # otherwise, each rollback of a session ends the fixture
            with suppress(KeyError), sessions() as session, lock.transaction(session):
                session.execute(SELL)
                raise KeyError
        assert connection.scalar(READ) == 97
        fixture.rollback()
    assert (db.stock(), db.sales()) == (100, 0)


def test_a_rollback_fixture_works_at_the_default_level_if_the_block_comes_first(
    lock: Lock, db: Database, engine: Engine
) -> None:
    with engine.connect() as connection, connection.begin() as fixture:
        for _ in range(2):
            with Session(connection) as session, lock.transaction(session):
                session.execute(SELL)
        assert connection.scalar(READ) == 98
        fixture.rollback()
    assert db.stock() == 100


@pytest.mark.parametrize("inner", ["same target", "its value"])
def test_g11_a_nested_block_joins_the_transaction(
    client: Client, lock: Lock, db: Database, joinable: Engine, inner: str
) -> None:
    sessions = sessionmaker(joinable)
    other = client.lock(f"{lock.name}/other")
    with lock.transaction(sessions) as session:
        product = session.get_one(Product, 1)
        connection = session.connection()
        connection.execute(SELL)  # the loaded product doesn't know of it
        target: Any = sessions if inner == "same target" else session
        with other.transaction(target) as handle:
            assert handle.scalar(select(Product.stock)) == 99
            handle.execute(SELL)
        db.assert_fenced(client, other.name)
        product.stock -= 1
    assert db.stock() == 97


@pytest.mark.parametrize("make", [Session, lambda connection: connection])
def test_a_nested_block_on_another_object_of_the_transaction_is_rejected(
    lock: Lock, db: Database, engine: Engine, make: Any
) -> None:
    with lock.transaction(sessionmaker(engine)) as session:
        session.execute(SELL)
        with pytest.raises(InvalidArgument, match="Pass the same session or connection"):
            lock.transaction(make(session.connection())).__enter__()
        assert db.stock() == 100
    assert db.stock() == 99


def test_the_same_name_in_a_nested_block_is_a_re_entry(
    lock: Lock, db: Database, engine: Engine
) -> None:
    sessions = sessionmaker(engine)
    with lock.transaction(sessions) as outer:
        with lock.transaction(sessions) as inner:
            assert inner is outer
            inner.execute(SELL)
            inner.commit()
            inner.execute(SELL)
        assert db.stock() == 99
    assert db.stock() == 98


@pytest.mark.parametrize("inner", ["", "/other"])
@pytest.mark.parametrize("target", [sessionmaker, lambda engine: engine], ids=["session", "engine"])
def test_g11_a_rollback_in_a_nested_block_fails_the_outer_block(
    client: Client, lock: Lock, db: Database, joinable: Engine, inner: str, target: Any
) -> None:
    target = target(joinable)
    with pytest.raises(Unfenced), lock.transaction(target) as handle:
        handle.execute(SELL)
        with suppress(Unfenced), client.lock(lock.name + inner).transaction(target):
            handle.rollback()
    assert db.stock() == 100


def test_a_nested_block_may_roll_back_to_a_savepoint(
    lock: Lock, db: Database, engine: Engine
) -> None:
    with lock.transaction(sessionmaker(engine)) as session:
        session.execute(SELL)
        with lock.transaction(session), suppress(exc.IntegrityError), session.begin_nested():
            session.add(Product(id=1, stock=1))
    assert db.stock() == 99
