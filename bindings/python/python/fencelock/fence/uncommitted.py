"""Remembers the fences that stay in an ORM's transaction after their block.

The next holder has the lock then, and waits at the row for that transaction. So a second block in
the same transaction must not wait for the lock.
"""

from collections.abc import Callable, Hashable, Iterable
from dataclasses import dataclass
from typing import Any
from weakref import WeakValueDictionary


@dataclass
class Record:
    """A lease that has fenced a transaction. Only that transaction keeps the record alive."""

    lease: Any
    is_open: Callable[[], bool]


_records: WeakValueDictionary[tuple[Hashable, str], Record] = WeakValueDictionary()


def remember(record: Record, *users: Hashable) -> None:
    """Stores a record under the key of each session, connection or thread that uses it."""
    for user in users:
        for name in record.lease._tokens:
            _records[user, name] = record


def leases(user: Hashable, names: Iterable[str]) -> list[Any]:
    """Returns the leases that have written any of these names in an open transaction."""
    records = (_records.get((user, name)) for name in names)
    return [record.lease for record in records if record is not None and record.is_open()]
