"""Tests of ORM objects that were loaded outside the block's session."""

from contextlib import suppress
from typing import Any

import pytest
from sqlalchemy import Engine
from sqlalchemy.orm import Session, selectinload, sessionmaker

from fencelock import Client, Lock, Unfenced

from .shop import SELL, Buyer, Database, Product, Sale, on_postgresql

pytestmark = on_postgresql
each_way = pytest.mark.parametrize("way", ["add", "merge"])

SELL_TO_BUYER = "INSERT INTO sale (buyer_id) VALUES (1)"


def detached(engine: Engine, model: Any, *options: Any) -> Any:
    with Session(engine) as session:
        return session.get_one(model, 1, options=options)


@each_way
def test_g11_a_detached_object_shows_new_values(
    lock: Lock, db: Database, engine: Engine, way: str
) -> None:
    product, buyer = detached(engine, Product), detached(engine, Buyer, selectinload(Buyer.sales))
    db.ask(SELL)
    db.ask(SELL_TO_BUYER)
    with lock.transaction(sessionmaker(engine)) as session:
        product, buyer = (getattr(session, way)(each) or each for each in (product, buyer))
        product.stock -= 1
        assert len(buyer.sales) == 1
    assert (db.stock(), db.ask("SELECT buyer_id FROM sale")) == (98, 1)


@each_way
@pytest.mark.parametrize("changed", ["itself", "related"])
def test_g11_a_detached_object_with_a_changed_column_is_rejected(
    lock: Lock, db: Database, engine: Engine, way: str, changed: str
) -> None:
    db.ask(SELL_TO_BUYER)
    buyer = detached(engine, Buyer, selectinload(Buyer.sales))
    with (
        pytest.raises(Unfenced, match="Add or merge the object first"),
        lock.transaction(sessionmaker(engine)) as session,
    ):
        if changed == "itself":
            buyer.visits += 1
        else:
            buyer.sales[0].buyer_id = None
        with suppress(Unfenced):
            getattr(session, way)(buyer)
    assert (db.ask("SELECT visits FROM buyer"), db.ask("SELECT buyer_id FROM sale")) == (0, 1)


def test_g11_a_changed_collection_may_be_added_but_not_merged(
    lock: Lock, db: Database, engine: Engine
) -> None:
    buyer = detached(engine, Buyer, selectinload(Buyer.sales))
    buyer.sales.append(Sale())
    db.ask(SELL_TO_BUYER)
    sessions = sessionmaker(engine)
    with pytest.raises(Unfenced, match=r"Buyer\.sales"), lock.transaction(sessions) as session:
        session.merge(buyer)
    with lock.transaction(sessions) as session:
        session.add(buyer)
    assert db.ask("SELECT count(buyer_id) FROM sale") == 2


def test_g11_the_connection_of_a_session_with_objects_is_rejected(
    lock: Lock, engine: Engine
) -> None:
    with engine.connect() as connection, Session(connection, expire_on_commit=False) as session:
        product = session.get_one(Product, 1)
        for end in (session.commit, session.expire_all):
            with pytest.raises(Unfenced, match="Pass the session"), lock.transaction(connection):
                pass
            end()
        with lock.transaction(connection):
            assert product.stock == 100


def test_g11_a_nested_block_on_the_sessions_connection_expires_its_objects(
    client: Client, lock: Lock, db: Database, engine: Engine
) -> None:
    with lock.transaction(sessionmaker(engine)) as session:
        product = session.get_one(Product, 1)
        db.ask(SELL)
        with client.lock(f"{lock.name}/other").transaction(session.connection()):
            assert product.stock == 99


def test_g11_a_further_change_of_an_object_in_another_session_is_rejected(
    lock: Lock, engine: Engine
) -> None:
    with Session(engine) as session:
        product = session.get_one(Product, 1)
        product.stock -= 1
        with lock.transaction(engine):
            pass
        with pytest.raises(Unfenced, match="in another session"), lock.transaction(engine):
            product.stock -= 1
