"""Keeps ORM objects that were loaded before the lock from showing their old values."""

import weakref
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from contextvars import ContextVar
from typing import Any, TypeAlias

from sqlalchemy import event, inspect, select
from sqlalchemy.exc import InvalidRequestError
from sqlalchemy.orm import InstanceState, Mapper, Session, SessionTransaction

from .._block import current_owner
from .._entry import Entry
from .._errors import Unfenced

BATCH = 500
"""The number of objects that one query loads."""
RECENT_SESSIONS = 8

Loaded: TypeAlias = dict[InstanceState[Any], set[str]]


def loaded_attributes(session: Session) -> Loaded:
    """Returns the attributes of each object that are loaded, or that a plain query would load."""
    loaded = {}
    for state in session.identity_map.all_states():
        columns = {column.key for column in state.mapper.column_attrs if not column.deferred}
        loaded[state] = columns | (state.dict.keys() & state.mapper.attrs.keys())
    return loaded


def reload(session: Session, loaded: Loaded) -> None:
    """Loads expired attributes now, because an AsyncSession can't load them on access."""
    objects = {state: state.obj() for state in loaded if state.session is session}
    keys: dict[Mapper[Any], list[Any]] = defaultdict(list)
    for state, instance in objects.items():
        if instance is not None and state.identity is not None and len(state.identity) == 1:
            keys[state.mapper].append(state.identity[0])
    for mapper, values in keys.items():
        for start in range(0, len(values), BATCH):
            batch = mapper.primary_key[0].in_(values[start : start + BATCH])
            session.scalars(select(mapper).where(batch)).unique().all()
    for state, instance in objects.items():
        missing = loaded[state] - state.dict.keys()
        if instance is not None and missing:
            with suppress(InvalidRequestError):  # the row is gone, so an access must fail
                session.refresh(instance, missing)


def expire_attached(entry: Entry, session: Session, state: InstanceState[Any]) -> None:
    """Expires the values of a detached object that joins a session.

    A changed collection stays, because a flush only writes its additions and removals.
    """
    collections = {each.key for each in state.mapper.relationships if each.uselist}
    _reject_changes(entry, state, state.dict.keys() - collections)
    related = _related(state, "save-update")
    if old := _old_attributes(state):
        session.expire(state.obj(), old)
    for instance in related:  # the session's own cascade doesn't follow an expired relationship
        if instance not in session:
            session._save_or_update_state(inspect(instance, raiseerr=True))


def merge_new_values(
    entry: Entry,
    session: Session,
    state: InstanceState[Any],
    values: dict[str, Any],
    **options: Any,
) -> Any:
    """Replaces ``Session._merge``, which would copy an object's old values over the new ones."""
    if state.key is None or state.session is session or state in options["_recursive"]:
        return type(session)._merge(session, state, values, **options)
    _reject_changes(entry, state, set(state.dict))
    old = _old_attributes(state)
    kept = {key: value for key, value in values.items() if key not in old}
    merged = type(session)._merge(session, state, kept, **options)
    for instance in _related(state, "merge"):
        other = inspect(instance, raiseerr=True)
        session._merge(other, other.dict, **options)
    return merged


def _reject_changes(entry: Entry, state: InstanceState[Any], keys: set[str]) -> None:
    for key in keys & state.committed_state.keys():
        if state.attrs[key].history.has_changes():
            raise entry.fail(
                Unfenced(
                    f'lock "{entry.name}": {state.class_.__name__}.{key} was changed outside the '
                    "block's session, so its value may be stale. Add or merge the object first, "
                    "and then change it"
                )
            )


def _old_attributes(state: InstanceState[Any]) -> set[str]:
    """Returns the unchanged attributes, except those by which the ORM finds and checks the row."""
    mapper = state.mapper
    kept = {*mapper.primary_key, mapper.version_id_col, mapper.polymorphic_on}
    columns = {column.key for column in mapper.column_attrs if kept.isdisjoint(column.columns)}
    relationships = state.dict.keys() & mapper.relationships.keys()
    return {key for key in columns | relationships if not state.attrs[key].history.has_changes()}


def _related(state: InstanceState[Any], cascade: str) -> list[object]:
    """Returns the objects in the loaded relationships that have this cascade."""
    keys = (each.key for each in state.mapper.relationships if cascade in each.cascade)
    histories = (state.attrs[key].history for key in keys if key in state.dict)
    return [each for history in histories for each in history.non_deleted() if each is not None]


_recent: ContextVar[tuple[tuple[weakref.ref[Session], int], ...]] = ContextVar(
    "fencelock_sessions", default=()
)
"""The last sessions that began in this context, each with the hash of its task or thread."""


@event.listens_for(Session, "after_transaction_create")
def _remember(session: Session, transaction: SessionTransaction) -> None:
    if transaction.parent is None:
        others = [pair for pair in _recent.get() if pair[0]() not in (None, session)]
        _recent.set((*others[-RECENT_SESSIONS:], (weakref.ref(session), hash(current_owner()))))


Changes: TypeAlias = dict[InstanceState[Any], dict[str, object]]


def unflushed_changes() -> Changes:
    """Returns the changed objects in the sessions of this task or thread, with their new values."""
    changes = {}
    for reference, owner in _recent.get():
        session = reference()
        if session is not None and owner == hash(current_owner()):
            for instance in (*session.new, *session.dirty, *session.deleted):
                state = inspect(instance, raiseerr=True)
                changes[state] = {key: state.dict.get(key) for key in state.committed_state}
    return changes


def changed_since(before: Changes) -> Iterator[InstanceState[Any]]:
    """Yields the objects with an unflushed change that ``before`` doesn't contain."""
    for state, values in unflushed_changes().items():
        old = before.get(state)
        if old is None or any(key not in old or old[key] is not values[key] for key in values):
            yield state
