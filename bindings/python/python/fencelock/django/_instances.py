"""Keeps a block from saving an old model instance over the change of another holder.

Each instance remembers the values that it last loaded or saved. If it is older than the lock, a
block compares them with the row before it writes. Django has no signal for ``refresh_from_db`` and
``bulk_update``, so this module wraps these two methods.
"""

import copy
import functools
import marshal
import time
from collections.abc import Collection, Iterable, Sequence
from typing import Any

from django.core.exceptions import ValidationError
from django.db import router
from django.db.models import Model, QuerySet
from django.db.models.signals import post_init, post_save, pre_save

from .._entry import open_entries
from .._errors import Unfenced
from ._target import DjangoTarget

Names = Collection[str] | None
"""The names of some fields, or None for all."""

_MUTABLE = (dict, list)
"""The values of JSON and array fields, which users change in place."""


class Known:
    """The values of a row by ``attname``, and the monotonic time of the oldest one."""

    __slots__ = ("since", "values")

    def __init__(self, values: dict[str, Any], since: float) -> None:
        self.values = values
        self.since = since

    def __deepcopy__(self, memo: object) -> "Known":
        return self  # it never changes

    def __reduce__(self) -> tuple[Any, ...]:
        """Leaves the values out of a pickle, which must also load without fencelock."""
        return tuple, ()


def _known(instance: Model) -> Known:
    return getattr(instance._state, "fencelock", None) or Known({}, 0)


def _fields(instance: Model, names: Names) -> Iterable[Any]:
    fields: Iterable[Any] = instance._meta.concrete_fields
    if names is None:
        return fields
    return [field for field in fields if field.name in names or field.attname in names]


def _remember(instance: Model, update_fields: Names = None, **_: Any) -> None:
    """Records that these fields of the instance are the same as in its row."""
    if update_fields is None:
        known = Known({}, time.monotonic())
    else:
        old = _known(instance)
        known = Known(old.values.copy(), old.since)
    loaded = instance.__dict__
    for field in _fields(instance, update_fields):
        if (name := field.attname) in loaded:
            value = loaded[name]
            known.values[name] = _deep_copy(value) if isinstance(value, _MUTABLE) else value
    instance._state.fencelock = known  # type: ignore[attr-defined]


def _deep_copy(value: Any) -> object:
    try:
        return marshal.loads(marshal.dumps(value))  # much faster, and enough for JSON
    except ValueError:
        return copy.deepcopy(value)


def _check(instances: Sequence[Model], names: Names, alias: str) -> None:
    """Raises Unfenced if a block would overwrite a value that one of the instances hasn't seen."""
    for entry in reversed(open_entries()):
        target = entry.target
        if isinstance(target, DjangoTarget) and target.fenced_at and alias not in entry.unfenced:
            break
    else:
        return
    old = [each for each in instances if _is_old(each, alias, target.fenced_at, entry.unfenced)]
    if not old:
        return
    rows = old[0]._meta.base_manager.using(alias).in_bulk([instance.pk for instance in old])
    for instance in old:
        row = rows.get(instance._meta.pk.to_python(instance.pk))
        if change := _find_change(instance, row, names):
            raise Unfenced(
                f'lock "{entry.name}": {instance._meta.label} {instance.pk} was loaded without '
                f"the lock, and {change}. Load it inside the block, or call refresh_from_db() there"
            )


def _is_old(instance: Model, alias: str, fenced_at: float, unfenced: Collection[object]) -> bool:
    """Returns True if the instance stands for a row that it didn't read behind the fence."""
    known, state = _known(instance), instance._state
    loaded_pk = known.values.get(instance._meta.pk.attname)
    if state.adding or instance.pk is None or loaded_pk not in (None, instance.pk):
        return False  # a new row, or a copy of a row
    return state.db in unfenced or (state.db == alias and known.since <= fenced_at)


def _find_change(instance: Model, row: Model | None, names: Names) -> str | None:
    if row is None:
        return "its row was deleted since"
    known, current = _known(instance).values, _known(row).values
    for field in _fields(instance, names):
        name = field.attname
        if field.primary_key or getattr(field, "generated", False):
            continue
        if name not in known or not _is_same(field, known[name], current.get(name)):
            return f"its `{field.name}` may have changed since"
    return None


def _is_same(field: Any, known: object, current: object) -> bool:
    try:
        return bool(known == current or field.to_python(known) == current)
    except (TypeError, ValidationError):  # an expression was saved
        return False


def _before_save(instance: Model, update_fields: Names, using: str, **_: Any) -> None:
    _check([instance], update_fields, using)


_refresh_from_db = Model.refresh_from_db
_bulk_update = QuerySet.bulk_update


@functools.wraps(_refresh_from_db)
def refresh_from_db(
    self: Model, using: Any = None, fields: Any = None, *rest: Any, **more: Any
) -> None:
    fields = None if fields is None else list(fields)
    _refresh_from_db(self, using, fields, *rest, **more)
    _remember(self, fields)


@functools.wraps(_bulk_update)
def bulk_update(self: Any, objs: Any, fields: Any, *rest: Any, **more: Any) -> int:
    objs, fields = tuple(objs), list(fields or ())
    _check(objs, fields, self._db or router.db_for_write(self.model, **self._hints))
    count = _bulk_update(self, objs, fields, *rest, **more)
    for instance in objs:
        _remember(instance, fields)
    return count


def watch_instances() -> None:
    """Starts to record the values of all model instances, and to check the saves of blocks."""
    post_init.connect(_remember, weak=False)
    post_save.connect(_remember, weak=False)
    pre_save.connect(_before_save, weak=False)
    Model.refresh_from_db = refresh_from_db  # type: ignore[method-assign]
    QuerySet.bulk_update = bulk_update  # type: ignore[method-assign]
