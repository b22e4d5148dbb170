"""Tests of blocks that use several connections or databases."""

from typing import Any

import flask
import pytest
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import Engine, NullPool, Select, create_engine, make_url
from sqlalchemy.orm import Session, sessionmaker

from conftest import server_url
from fencelock import Client, InvalidArgument, Lock, LockLost, LockTimeout, Unfenced
from support import wait_until

from .shop import SELL, Buyer, Database, Product, Sale, on_postgresql

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("has_default", [True, False])
def test_g11_each_bind_of_a_session_is_fenced(
    client: Client, lock: Lock, db: Database, second_db: Database, has_default: bool
) -> None:
    first, second = db.engine(), second_db.engine()
    sessions = sessionmaker(first if has_default else None, binds={Sale: first, Product: second})
    with lock.transaction(sessions) as session:
        session.get_one(Product, 1).stock -= 1
        second_db.assert_fenced(client, lock.name)
        session.add(Sale())
    assert (db.sales(), second_db.stock()) == (1, 99)


@on_postgresql
def test_g4_a_bind_that_rejects_the_holder_stops_all_binds(
    client: Client, lock: Lock, db: Database, second_db: Database
) -> None:
    sessions = sessionmaker(db.engine(), binds={Product: second_db.engine()})
    with pytest.raises(LockLost), lock.transaction(sessions) as session:
        session.add(Sale())
        session.flush()
        second_db.overtake(client, lock.name)
        with pytest.raises(LockLost):
            session.get(Product, 1)
        session.commit()
    assert db.sales() == 0


@on_postgresql
@pytest.mark.parametrize("broken", [0, 1])
def test_g11_no_bind_commits_if_another_has_lost_its_fence(
    lock: Lock, db: Database, second_db: Database, broken: int
) -> None:
    engines = db.engine(), second_db.engine()
    for _ in range(5):  # the session commits its binds in no fixed order
        with pytest.raises(Unfenced), lock.transaction(Session()) as session:
            connections = [session.connection({"bind": engine}) for engine in engines]
            for connection in connections:
                connection.execute(SELL)
            connections[broken].connection.rollback()
    assert (db.stock(), second_db.stock()) == (100, 100)


@on_postgresql
def test_g11_flask_sqlalchemy_fences_the_database_of_a_bind_key(
    client: Client, lock: Lock, db: Database, second_db: Database
) -> None:
    app = flask.Flask(__name__)
    app.config.update(SQLALCHEMY_DATABASE_URI=db.url, SQLALCHEMY_BINDS={"stock": second_db.url})
    extension: Any = SQLAlchemy(app, engine_options={"poolclass": NullPool})

    class Item(extension.Model):  # type: ignore[misc]
        __bind_key__ = "stock"
        __tablename__ = "product"
        id = extension.Column(extension.Integer, primary_key=True)
        stock = extension.Column(extension.Integer)

    def sell() -> str:
        Item.query.one().stock -= 1
        second_db.assert_fenced(client, lock.name)
        return "sold"

    app.post("/session", endpoint="session")(lock.transaction(extension.session)(sell))
    app.post("/extension", endpoint="extension")(lock.transaction(extension)(sell))
    for path in ("/session", "/extension"):
        assert app.test_client().post(path).text == "sold"
    assert second_db.stock() == 98


@on_postgresql
def test_g11_a_replica_is_rejected_unless_it_is_listed(
    client: Client, lock: Lock, db: Database, engine: Engine
) -> None:
    port = make_url(server_url("postgresql_replica")).port
    replica = create_engine(db.url.set(port=port), poolclass=NullPool)

    def has_caught_up() -> bool:
        try:
            with replica.connect() as connection:
                return bool(connection.scalar(Select(Buyer.id)) == 1)
        except Exception:
            return False

    class Routing(Session):
        def get_bind(self, mapper: Any = None, *, clause: Any = None, **_: Any) -> Engine:
            is_read = isinstance(clause, Select)
            return replica if is_read else engine

    wait_until(has_caught_up)
    sessions = sessionmaker(class_=Routing)
    hint = rf"(?s)replica.*:{port}/.*unfenced=\["
    with pytest.raises(Unfenced, match=hint), lock.transaction(sessions) as session:
        session.get(Product, 1)
    # Listing a target's only engine is no cure, so the error doesn't suggest it.
    with pytest.raises(Unfenced, match=r"(?s)replica(?!.*unfenced=)"), lock.transaction(replica):
        pass
    with sessions() as session:
        buyer = session.get_one(Buyer, 1)
        with lock.transaction(session, unfenced=[replica]):
            session.add(Sale(buyer_id=buyer.id))
            session.flush()
            db.assert_fenced(client, lock.name)
    assert db.sales() == 1


def test_g11_two_binds_for_one_database_are_rejected(lock: Lock, db: Database) -> None:
    block = lock.transaction(sessionmaker(db.engine(), binds={Product: db.engine()}), timeout=0)
    with pytest.raises((Unfenced, LockTimeout), match="The session used"), block as session:
        session.get(Product, 1)


@on_postgresql
@pytest.mark.parametrize("use", ["query", "flush"])
def test_g11_a_bind_that_began_before_the_block_is_fenced(
    client: Client, lock: Lock, db: Database, second_db: Database, use: str
) -> None:
    with Session(db.engine(), binds={Sale: second_db.engine()}) as session:
        session.get(Sale, 1)
        with lock.transaction(session):
            session.get(Sale, 1) if use == "query" else session.add(Sale())
            session.flush()
            second_db.assert_fenced(client, lock.name)


@on_postgresql
def test_other_connections_are_left_alone(lock: Lock, db: Database, engine: Engine) -> None:
    with pytest.raises(KeyError), lock.transaction(sessionmaker(engine)) as session:
        session.execute(SELL)
        with Session(engine) as audit, audit.begin():
            audit.add(Sale())
        raise KeyError
    assert (db.stock(), db.sales()) == (100, 1)


@on_postgresql
def test_a_session_on_the_blocks_connection_is_fenced_with_it(
    lock: Lock, db: Database, engine: Engine
) -> None:
    with lock.transaction(engine) as connection, Session(connection) as session:
        session.get_one(Product, 1).stock -= 1
        session.commit()
    assert db.stock() == 99


def test_g11_the_same_name_on_a_second_connection_is_rejected(lock: Lock, engine: Engine) -> None:
    with lock.transaction(sessionmaker(engine)), pytest.raises((Unfenced, LockTimeout)):
        lock.transaction(engine, timeout=0).__enter__()


def test_nested_blocks_may_fence_two_databases(
    lock: Lock, db: Database, second_db: Database
) -> None:
    with lock.transaction(db.engine()) as one, lock.transaction(second_db.engine()) as other:
        one.execute(SELL)
        other.execute(SELL)
    assert (db.stock(), second_db.stock()) == (99, 99)


@on_postgresql
def test_g11_listing_the_only_engine_of_flask_sqlalchemy_keeps_its_session_fenced(
    client: Client, lock: Lock, db: Database
) -> None:
    app = flask.Flask(__name__)
    app.config.update(SQLALCHEMY_DATABASE_URI=db.url)
    extension = SQLAlchemy(app, engine_options={"poolclass": NullPool})
    with app.app_context(), lock.transaction(extension, unfenced=[extension.engine]):
        db.assert_fenced(client, lock.name)


@on_postgresql
@pytest.mark.parametrize("joins", [False, True])
def test_g11_a_block_may_not_write_if_all_its_binds_are_listed(
    lock: Lock, db: Database, engine: Engine, joins: bool
) -> None:
    with Session(binds={Sale: engine}) as session:
        if joins:
            session.begin()
        with (
            pytest.raises(InvalidArgument, match="fence nothing"),
            lock.transaction(session, unfenced=[engine]),
        ):
            session.add(Sale())
        session.commit()
    assert db.sales() == 0
