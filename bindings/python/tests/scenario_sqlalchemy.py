"""SQLAlchemy's targets for ``test_scenarios.py``."""

import uuid
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import NullPool, create_engine, text
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine
from sqlalchemy.orm import (
    DeclarativeBase,
    Mapped,
    Session,
    mapped_column,
    scoped_session,
    sessionmaker,
)

from fencelock.fence.coroutines import maybe_await
from scenario_targets import Shop
from sqlalchemy_tests.shop import ASYNC_DRIVERS


class Base(DeclarativeBase):
    pass


class Product(Base):
    __tablename__ = "product"
    id: Mapped[int] = mapped_column(primary_key=True)
    stock: Mapped[int]


class EngineShop(Shop):
    def engine(self) -> Any:
        if self.is_async:
            backend = self.url.get_backend_name()
            url = self.url.set(drivername=f"{backend}+{ASYNC_DRIVERS[backend]}")
            return create_async_engine(url, poolclass=NullPool)
        options = {"prepare_threshold": None} if self.kind == "pgbouncer" else {}
        return create_engine(self.url, poolclass=NullPool, connect_args=options)

    async def connect(self) -> Any:
        return self.engine()

    async def close(self) -> None:
        if hasattr(self.target, "close"):
            await super().close()

    async def execute(self, handle: Any, sql: str) -> Any:
        result = await maybe_await(handle.execute(text(sql)))
        return result.scalar() if sql.startswith("SELECT") else None

    @asynccontextmanager
    async def open_transaction(self) -> AsyncIterator[None]:
        await self.read(self.target)
        yield
        await self.commit(self.target)


class AsyncEngineShop(EngineShop):
    is_async = True


class ConnectionShop(EngineShop):
    async def connect(self) -> Any:
        return self.engine().connect()


class SessionShop(EngineShop):
    """Keeps its product in the identity map, where a stale value would survive."""

    async def connect(self) -> Any:
        make = AsyncSession if self.is_async else Session
        return make(self.engine(), expire_on_commit=False)

    async def read(self, handle: Any) -> int:
        self.product = await maybe_await(handle.get_one(Product, 1))
        return int(self.product.stock)

    async def sell(self, handle: Any, stock: int) -> None:
        self.product.stock = stock - 1
        await self.execute(handle, f"INSERT INTO sale (id) VALUES ('{uuid.uuid4().hex}')")


class AsyncSessionShop(SessionShop):
    is_async = True


class SessionmakerShop(SessionShop):
    async def connect(self) -> Any:
        return sessionmaker(self.engine())


class AsyncSessionmakerShop(AsyncSessionShop):
    async def connect(self) -> Any:
        return async_sessionmaker(self.engine())


class ScopedSessionShop(SessionShop):
    async def connect(self) -> Any:
        return scoped_session(sessionmaker(self.engine(), expire_on_commit=False))


class FlaskShop(SessionShop):
    async def connect(self) -> Any:
        app = Flask(__name__)
        app.config["SQLALCHEMY_DATABASE_URI"] = self.url
        database = SQLAlchemy(app, engine_options={"poolclass": NullPool})
        self.context = app.app_context()
        self.context.push()
        return database.session

    async def close(self) -> None:
        self.context.pop()
