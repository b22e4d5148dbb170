"""The reader's own models and dependencies in a FastAPI service."""

from collections.abc import AsyncIterator
from typing import Annotated

from fastapi import Depends
from fencelock.sqlalchemy import fence_table
from sqlalchemy import NullPool, create_engine
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column


class Base(DeclarativeBase):
    id: Mapped[int] = mapped_column(primary_key=True)


class User(Base):
    __tablename__ = "users"
    visits: Mapped[int] = mapped_column(default=0)


class Product(Base):
    __tablename__ = "products"
    stock: Mapped[int]


class Order(Base):
    __tablename__ = "orders"
    user_id: Mapped[int]


async def get_session() -> AsyncIterator[AsyncSession]:
    async with AsyncSession(async_engine) as session:
        yield session


async def current_user(session: Annotated[AsyncSession, Depends(get_session)]) -> User:
    user = await session.get_one(User, 1)
    user.visits += 1
    return user


def stored_orders() -> int:
    with Session(create_engine("sqlite:///service.db")) as session:
        return session.query(Order).count()


def offer_one_unit(product_id: int) -> None:
    """Creates the tables, a user and the product."""
    fence_table(Base.metadata, "sqlite")
    with Session(create_engine("sqlite:///service.db")) as session, session.begin():
        Base.metadata.create_all(session.connection())
        session.add_all([User(id=1), Product(id=product_id, stock=1)])


async_engine = create_async_engine("sqlite+aiosqlite:///service.db", poolclass=NullPool)
