"""All tests share the client of locks.py, so they free its locks instead of closing it."""

from collections.abc import Iterator

import locks
import pytest


@pytest.fixture(autouse=True)
def free_locks() -> Iterator[None]:
    assert str(locks.url).startswith("memory:"), "this would free a real server's locks"
    yield
    for lock in locks.client.list():  # includes the names that `min_hold` keeps taken
        locks.client.force_release(lock.name)
