"""The reader's own database, in Python."""

from fencelock import _native
from sqlalchemy import Connection, Engine, create_engine, text

engine = create_engine("sqlite:///shop.db")
with engine.begin() as shop:
    shop.execute(text(_native.fence_table("sqlite")))
    shop.execute(text("CREATE TABLE product (id integer PRIMARY KEY, stock integer NOT NULL)"))
    shop.execute(text("INSERT INTO product VALUES (123, 100)"))


def sell_one_unit(connection: Connection) -> int:
    connection.execute(text("UPDATE product SET stock = stock - 1 WHERE id = 123"))
    return 1


def print_invoice(connection: Connection, order: int) -> None:
    assert connection.execute(text("SELECT stock FROM product")).scalar_one() == 97 and order


def read_stock(engine: Engine) -> int:
    with engine.connect() as connection:
        return int(connection.execute(text("SELECT stock FROM product")).scalar_one())


__all__ = ["engine", "print_invoice", "read_stock", "sell_one_unit"]
