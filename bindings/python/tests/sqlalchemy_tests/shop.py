"""The models and helpers that the tests of SQLAlchemy share."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from sqlalchemy import URL, Engine, ForeignKey, NullPool, create_engine, event, text
from sqlalchemy.ext.asyncio import AsyncEngine, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, relationship

import fencelock
from fencelock import Client

READ = text("SELECT stock FROM product WHERE id = 1")
SELL = text("UPDATE product SET stock = stock - 1 WHERE id = 1")
ASYNC_DRIVERS = {"postgresql": "asyncpg", "mysql": "asyncmy", "sqlite": "aiosqlite"}

on_postgresql = pytest.mark.parametrize("kind", ["postgresql"])
on_servers = pytest.mark.parametrize("kind", ["postgresql", "mariadb", "mysql"])
on_mysql = pytest.mark.parametrize("kind", ["mariadb", "mysql"])


class Base(DeclarativeBase):
    pass


class Product(Base):
    __tablename__ = "product"
    id: Mapped[int] = mapped_column(primary_key=True)
    stock: Mapped[int]


class Buyer(Base):
    __tablename__ = "buyer"
    id: Mapped[int] = mapped_column(primary_key=True)
    visits: Mapped[int]
    sales: Mapped[list[Sale]] = relationship()


class Sale(Base):
    __tablename__ = "sale"
    id: Mapped[int] = mapped_column(primary_key=True)
    buyer_id: Mapped[int | None] = mapped_column(ForeignKey("buyer.id"))


class Database:
    """A database with one buyer and 100 units of one product."""

    def __init__(self, url: URL) -> None:
        self.url = url
        self.engines: list[Engine] = []
        self._admin = create_engine(url, poolclass=NullPool)
        if url.drivername == "sqlite":
            self.ask("PRAGMA journal_mode = WAL")
        Base.metadata.create_all(self._admin)
        self.ask(fencelock._native.fence_table(self._admin.dialect.name))
        self.ask("INSERT INTO product (id, stock) VALUES (1, 100)")
        self.ask("INSERT INTO buyer (id, visits) VALUES (1, 0)")

    def reset(self) -> None:
        with self._admin.begin() as connection:
            connection.execute(text("DELETE FROM sale"))
            connection.execute(text("UPDATE product SET stock = 100"))
            connection.execute(text("UPDATE buyer SET visits = 0"))

    def engine(self, driver: str = "", **options: Any) -> Engine:
        """Returns an engine. It must have all its connections back when the test ends."""
        name = f"{self.url.get_backend_name()}+{driver}" if driver else self.url.drivername
        self.engines.append(create_engine(self.url.set(drivername=name), **options))
        return self.engines[-1]

    def async_engine(self, driver: str = "", **options: Any) -> AsyncEngine:
        backend = self.url.get_backend_name()
        url = self.url.set(drivername=f"{backend}+{driver or ASYNC_DRIVERS[backend]}")
        return create_async_engine(url, **{"poolclass": NullPool, **options})

    def ask(self, sql: Any) -> Any:
        """Commits a statement outside the caller's block, and returns its first value."""

        def run() -> Any:
            with self._admin.begin() as connection:
                result = connection.execute(text(str(sql)))
                return result.scalar() if result.returns_rows else None

        return elsewhere(run)

    def stock(self) -> int:
        return int(self.ask(READ))

    def sales(self) -> int:
        return int(self.ask("SELECT count(*) FROM sale"))

    def overtake(self, client: Client, name: str) -> None:
        """Ends the lock, and lets another buyer sell one unit. Raises LockTimeout at the fence."""

        def buy() -> None:
            with client.lock(name, timeout=0).transaction(self._admin) as connection:
                connection.execute(SELL)

        client.force_release(name)
        elsewhere(buy)

    def assert_fenced(self, client: Client, name: str) -> None:
        """Checks that an open transaction keeps the next holder out."""
        with pytest.raises(fencelock.LockTimeout, match="still open in"):
            self.overtake(client, name)


def elsewhere(function: Callable[[], Any]) -> Any:
    """Runs a function in a thread that knows nothing of the caller's blocks."""
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(function).result()


def record_statements(engine: Engine) -> list[str]:
    statements: list[str] = []
    event.listen(engine, "after_cursor_execute", lambda *details: statements.append(details[2]))
    return statements
