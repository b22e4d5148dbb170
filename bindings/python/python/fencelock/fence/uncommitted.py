"""Remembers the fences whose transaction is still open after their block.

The next holder has the lock then, and waits at the row for that transaction. So a second block in
the same transaction must not wait for the lock.
"""

import weakref
from collections import OrderedDict
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any

from .. import _native

MAX_NAMES = 4096
MAX_PER_NAME = 4
"""Drivers don't report a commit, so only these limits remove old records."""


@dataclass
class UncommittedFence:
    """A fence that a block has left in the caller's transaction."""

    lease: Any
    fence: _native.Fence
    owner: int
    """The hash of the task or thread."""
    target: Callable[[], object]
    handle: Callable[[], object]
    is_open: Callable[[], bool | None]
    """Returns whether the transaction is still open, or None if the library can't tell."""


_by_name: OrderedDict[str, list[UncommittedFence]] = OrderedDict()


def remember(record: UncommittedFence) -> None:
    """Adds a record, which replaces the older ones of its connection."""
    for name in record.lease.tokens:
        others = [each for each in find([name]) if each.handle() is not record.handle()]
        _by_name.pop(name, None)
        _by_name[name] = [record, *others][:MAX_PER_NAME]
    while len(_by_name) > MAX_NAMES:
        _by_name.popitem(last=False)


def find(names: Iterable[str]) -> list[UncommittedFence]:
    """Returns the records of these names whose transaction may be open."""
    records = (record for name in names for record in _by_name.get(name, ()))
    return [each for each in records if each.handle() is not None and each.is_open() is not False]


def reference(value: object) -> Callable[[], object]:
    """Returns a weak reference if possible, so that a forgotten connection still rolls back."""
    try:
        return weakref.ref(value)
    except TypeError:
        return lambda: value
