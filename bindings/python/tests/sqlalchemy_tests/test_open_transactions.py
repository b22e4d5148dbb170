"""Tests of blocks that find an open transaction, or run inside another block."""

import gc
from contextlib import closing, suppress
from typing import Any

import pytest
from psycopg.sql import SQL
from sqlalchemy import Engine, event, exc, func, select, text, update
from sqlalchemy.orm import Session, sessionmaker

from fencelock import Client, InvalidArgument, Lock, LockTimeout, Unfenced
from fencelock.sqlalchemy._history import Kind, kind_of
from support import Program, wait_until

from .shop import READ, SELL, Buyer, Database, Product, Sale, on_mysql, on_postgresql, on_servers

VISIT = update(Buyer).values(visits=Buyer.visits + 1)
VISITS = "SELECT visits FROM buyer"
WRITES: dict[str, Any] = {
    "pending": lambda session: setattr(session.get_one(Buyer, 1), "visits", 1),
    "flushed": lambda session: (WRITES["pending"](session), session.flush()),
    "update": lambda session: session.execute(VISIT),
    "sql": lambda session: session.connection().exec_driver_sql("UPDATE buyer SET visits = 1"),
}


@pytest.mark.parametrize(
    ("sql", "kind_of_sql"),
    [
        ("SELECT a.id, count(*) FROM a WHERE a.id IN (%(id_1)s) GROUP BY a.id", Kind.READ),
        ("/* trace */ -- note\n WITH b AS (SELECT 1) SELECT updated_at FROM b;", Kind.READ),
        ("SELECT take_one_unit(1)", Kind.OTHER),
        ("SELECT shop.count (1)", Kind.OTHER),
        ('SELECT "Take"(1)', Kind.OTHER),
        ("SELECT id FROM a FOR UPDATE", Kind.OTHER),
        ("SELECT id FROM a LOCK IN SHARE MODE", Kind.OTHER),
        ("SELECT id INTO b FROM a", Kind.OTHER),
        ("SELECT @n := 1", Kind.OTHER),
        ("WITH b AS (DELETE FROM a RETURNING id) SELECT id FROM b", Kind.OTHER),
        ("SELECT 1; CALL sell", Kind.OTHER),
        ("/*!50000 CALL sell */ SELECT 1", Kind.OTHER),
        ("SET @stock = (SELECT stock FROM a)", Kind.OTHER),
        ("SET STATEMENT max_statement_time = 1 FOR DELETE FROM a", Kind.OTHER),
        ("SET LOCAL app.tenant = 'a'", Kind.SETTING),
        ("SELECT set_config('app.tenant', %(tenant)s, true)", Kind.SETTING),
        ("ROLLBACK TO SAVEPOINT a", Kind.CONTROL),
        ("commit;", Kind.END),
        (SQL("SELECT 1"), Kind.OTHER),
        pytest.param(f"SELECT '{'a' * 1_000_000}'", Kind.READ, id="in linear time"),
    ],
)
def test_only_harmless_queries_count_as_reads(sql: object, kind_of_sql: Kind) -> None:
    assert kind_of(sql) is kind_of_sql


@pytest.mark.parametrize("make", [Session, Engine.connect])
def test_a_transaction_that_has_only_read_ends_before_the_wait(
    lock: Lock, db: Database, kind: str, make: Any
) -> None:
    level = "SERIALIZABLE" if kind == "sqlite" else "REPEATABLE READ"
    with make(db.engine(isolation_level=level)) as target:
        assert target.scalar(select(Product.stock)) == 100
        db.ask(SELL)
        with lock, pytest.raises(LockTimeout):
            lock.transaction(target, timeout=0).__enter__()
        assert not target.in_transaction()
        target.execute(READ)
        with lock.transaction(target):
            assert target.scalar(READ) == 99
            target.execute(SELL)
        assert (db.stock(), lock.locked()) == (98, False)


@on_postgresql
def test_ending_a_read_runs_no_hooks_of_the_session(lock: Lock, engine: Engine) -> None:
    with Session(engine) as session:
        calls: list[object] = []
        for hook in ("before_commit", "after_commit", "after_rollback"):
            event.listen(session, hook, calls.append)
        session.execute(READ)
        with lock.transaction(session):
            assert not calls


@on_mysql
def test_the_first_block_of_a_program_knows_that_its_session_has_only_read(db: Database) -> None:
    code = """if True:
        import sys, fencelock, sqlalchemy.orm
        client = fencelock.connect("memory:")
        with sqlalchemy.orm.Session(sqlalchemy.create_engine(sys.argv[1])) as session:
            session.execute(sqlalchemy.text("SELECT stock FROM product"))
            with client.lock("first").transaction(session):
                print("entered")
    """
    with Program(code, db.url.render_as_string(hide_password=False)) as program:
        assert program.line() == "entered"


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


@pytest.mark.parametrize("write", WRITES)
@pytest.mark.parametrize("end", ["commit", "rollback"])
def test_a_transaction_that_has_written_is_joined(
    lock: Lock, db: Database, joinable: Engine, write: str, end: str
) -> None:
    with Session(joinable) as session:
        locked_in_callbacks = []
        event.listen(session, "after_commit", lambda _: locked_in_callbacks.append(lock.locked()))
        WRITES[write](session)
        for _ in range(2):  # the second block is a re-entry
            with lock.transaction(session):
                session.get_one(Product, 1).stock -= 1
        assert (db.ask(VISITS), db.stock(), lock.locked()) == (0, 100, True)
        getattr(session, end)()
        expected = (1, 98, [False]) if end == "commit" else (0, 100, [])
        assert (db.ask(VISITS), db.stock(), locked_in_callbacks) == expected
        assert not lock.locked()


@pytest.mark.parametrize("kind", ["postgresql", "sqlite"])
def test_a_write_on_the_drivers_cursor_is_not_committed_early(
    lock: Lock, db: Database, engine: Engine
) -> None:
    with Session(engine) as session:
        with closing(session.connection().connection.cursor()) as cursor:
            cursor.execute("UPDATE buyer SET visits = 1")
        with lock.transaction(session):
            pass
        assert db.ask(VISITS) == 0
        session.commit()
    assert db.ask(VISITS) == 1


def test_g11_a_joined_transaction_stays_fenced_until_its_end(
    client: Client, lock: Lock, db: Database, joinable: Engine
) -> None:
    with Session(joinable) as session, session.begin():
        product = session.get_one(Product, 1)
        db.ask(SELL)
        with lock.transaction(session):
            product.stock -= 1
        db.assert_fenced(client, lock.name)
    assert db.stock() == 98


@on_postgresql
def test_a_joined_transaction_never_waits_for_its_own_lock(
    client: Client, name: str, db: Database, engine: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("fencelock._entry.SECOND_TARGET_TIMEOUT", 0.05)
    lock = client.lock(name)
    with Session(engine) as session, session.begin():
        for target in (session, session.connection()):
            with lock.transaction(target) as handle:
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
def test_a_failed_block_only_undoes_its_own_part_of_a_joined_transaction(
    lock: Lock, db: Database, joinable: Engine, make: Any
) -> None:
    with make(joinable) as target, target.begin():
        target.execute(VISIT)
        with suppress(KeyError), lock.transaction(target):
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
        with pytest.raises(Unfenced, match="a statement failed"), lock.transaction(session):
            session.execute(SELL)
            with suppress(Exception):
                session.execute(text("SELECT 1 / 0"))
    assert (db.ask(VISITS), db.stock()) == (1, 100)


@pytest.mark.parametrize("make", [Session, Engine.connect, lambda e: Session(e.connect())])
def test_g11_unfenced_work_does_not_stay_in_a_joined_transaction(
    lock: Lock, db: Database, joinable: Engine, make: Any
) -> None:
    target = make(joinable)
    bind = getattr(target, "bind", None)
    outer = target if bind in (None, joinable) else bind
    with outer:
        outer.execute(VISIT)
        with pytest.raises(Unfenced), lock.transaction(target):
            connection = target if bind is None else target.connection()
            connection.connection.commit()
            with closing(connection.connection.cursor()) as cursor:
                cursor.execute(SELL.text)
        outer.commit()
    assert db.stock() == 100


@pytest.mark.parametrize("make", [Session, Engine.connect])
def test_g11_closing_a_joined_transaction_without_a_commit_raises(
    lock: Lock, joinable: Engine, make: Any
) -> None:
    with pytest.raises(InvalidArgument, match="closed without a commit"), make(joinable) as target:
        target.execute(VISIT)
        with lock.transaction(target):
            target.execute(SELL)
    with pytest.raises(KeyError), make(joinable) as target:
        target.execute(VISIT)
        with lock.transaction(target):
            target.execute(SELL)
        raise KeyError


@on_postgresql
@pytest.mark.filterwarnings("ignore")
def test_g11_a_forgotten_session_logs_its_missing_commit_and_frees_the_lock(
    lock: Lock, engine: Engine, caplog: pytest.LogCaptureFixture
) -> None:
    session = Session(engine)
    session.add(Sale())
    with lock.transaction(session):
        pass
    del session
    wait_until(lambda: gc.collect() >= 0 and not lock.locked())
    assert "without a commit" in caplog.text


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


@pytest.mark.parametrize("inner", ["same target", "its value", "its connection", "a session on it"])
def test_g11_a_nested_block_joins_the_transaction(
    client: Client, lock: Lock, db: Database, joinable: Engine, inner: str
) -> None:
    sessions = sessionmaker(joinable)
    other = client.lock(f"{lock.name}/other")
    with lock.transaction(sessions) as session:
        product = session.get_one(Product, 1)
        connection = session.connection()
        connection.execute(SELL)  # the loaded product doesn't know of it
        targets: dict[str, Any] = {
            "same target": sessions,
            "its value": session,
            "its connection": connection,
            "a session on it": Session(connection),
        }
        target = targets[inner]
        with other.transaction(target) as handle:
            assert handle.scalar(select(Product.stock)) == 99
            handle.execute(SELL)
        with suppress(KeyError), other.transaction(target) as handle:
            handle.execute(SELL)
            raise KeyError
        db.assert_fenced(client, other.name)
        product.stock -= 1
    assert db.stock() == 97


def test_the_same_name_in_a_nested_block_is_a_re_entry(
    lock: Lock, db: Database, engine: Engine
) -> None:
    with lock.transaction(engine) as outer:
        with lock.transaction(engine) as inner:
            assert inner is outer
            inner.execute(SELL)
            inner.commit()
            inner.execute(SELL)
        assert db.stock() == 99
    assert db.stock() == 98


@on_postgresql
def test_a_transaction_that_holds_row_locks_does_not_wait_forever(
    lock: Lock, engine: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("fencelock._entry.SECOND_TARGET_TIMEOUT", 0.05)
    with lock.acquire(), Session(engine) as session:
        session.execute(VISIT)
        with pytest.raises(LockTimeout), lock.transaction(session, timeout=None):
            pass


@on_postgresql
def test_a_failed_commit_is_not_reported_as_a_missing_one(
    lock: Lock, db: Database, engine: Engine
) -> None:
    with Session(engine) as session:
        session.execute(VISIT)
        with lock.transaction(session):
            process = session.scalar(select(func.pg_backend_pid()))
        db.ask(f"SELECT pg_terminate_backend({process}, 60000)")
        with pytest.raises(exc.OperationalError):
            session.commit()
