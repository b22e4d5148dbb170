"""The fixtures of the Django tests. Tests share their databases, and each has its own lock."""

import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any

import pytest
from django.db import connections
from sqlalchemy.engine import URL

import fencelock
from databases import database
from django_shop import Product, Voucher, create_tables, settings_of, using_databases

__all__ = ["kind", "lock", "locks", "urls", "urls_of"]

SERVERS = ["postgresql", "mysql"]


def only_on(*kinds: str) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("kind", kinds)


@pytest.fixture(scope="module")
def urls_of(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[str], list[URL]]]:
    """Returns two databases of a kind, with their tables."""
    made: dict[str, list[URL]] = {}

    def urls_of(kind: str) -> list[URL]:
        if kind not in made:
            folder = tmp_path_factory.mktemp("django")
            made[kind] = [stack.enter_context(database(kind, folder)) for _ in range(2)]
            for url in made[kind]:
                with using_databases(default=settings_of(url)):
                    create_tables("default")
        return made[kind]

    with ExitStack() as stack:
        yield urls_of


@pytest.fixture(params=["sqlite", *SERVERS])
def kind(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def urls(kind: str, urls_of: Callable[[str], list[URL]]) -> list[URL]:
    return urls_of(kind)


@pytest.fixture
def locks() -> Iterator[fencelock.Client]:
    with fencelock.connect(f"memory:{uuid.uuid4()}") as client:
        yield client


@pytest.fixture
def lock(urls: list[URL], locks: fencelock.Client, name: str) -> Iterator[fencelock.Lock]:
    """A lock in a project with 100 products and 100 vouchers. No connection is open.

    The alias ``twin`` leads to the same database as ``default``.
    """
    default, other = urls
    aliases = {"default": default, "other": other, "twin": default}
    with using_databases(**{alias: settings_of(url) for alias, url in aliases.items()}):
        for model in (Product, Voucher):
            model.objects.all().delete()
            model.objects.create(pk=1, stock=100)
        connections.close_all()
        yield locks.lock(name, timeout=None)
        assert [info.name for info in locks.list() if info.state != "free"] == []
        for connection in connections.all():
            assert not connection.in_atomic_block
            assert not connection.execute_wrappers


def configure(alias: str = "default", **settings: Any) -> None:
    """Changes the settings of an alias, for the next connection of each thread."""
    connections[alias].close()
    connections.settings[alias].update(settings)


def use_snapshots(alias: str = "default") -> None:
    level = 3 if connections[alias].vendor == "postgresql" else "repeatable read"
    configure(alias, OPTIONS={"isolation_level": level})
