"""Keeps ORM objects that were loaded before the lock from showing their old values."""

import weakref
from collections import defaultdict
from contextlib import suppress
from contextvars import ContextVar
from typing import Any, TypeAlias

from sqlalchemy import event, inspect, select
from sqlalchemy.exc import InvalidRequestError
from sqlalchemy.orm import InstanceState, Mapper, Session, SessionTransaction

from .._block import current_owner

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


def expire_unchanged(session: Session, instance: object) -> None:
    """Expires the columns of a detached object that joins a session. Its changes stay."""
    if unchanged := _unchanged_columns(inspect(instance, raiseerr=True)):
        session.expire(instance, unchanged)


def merge_changes(
    session: Session, state: InstanceState[Any], values: dict[str, Any], **options: Any
) -> Any:
    """Replaces ``Session._merge``, which would copy an object's old values over the new ones."""
    unchanged = set() if state.key is None else _unchanged_columns(state)
    changes = {key: value for key, value in values.items() if key not in unchanged}
    return type(session)._merge(session, state, changes, **options)


def _unchanged_columns(state: InstanceState[Any]) -> set[str]:
    """Returns the unchanged columns, except those by which the ORM finds and checks the row."""
    mapper = state.mapper
    kept = {*mapper.primary_key, mapper.version_id_col, mapper.polymorphic_on}
    columns = {column.key for column in mapper.column_attrs if kept.isdisjoint(column.columns)}
    return columns & state.unmodified


_recent: ContextVar[tuple[tuple[weakref.ref[Session], int], ...]] = ContextVar(
    "fencelock_sessions", default=()
)
"""The last sessions that began in this context, each with the hash of its task or thread."""


@event.listens_for(Session, "after_transaction_create")
def _remember(session: Session, transaction: SessionTransaction) -> None:
    if transaction.parent is None:
        others = [pair for pair in _recent.get() if pair[0]() not in (None, session)]
        _recent.set((*others[-RECENT_SESSIONS:], (weakref.ref(session), hash(current_owner()))))


def unflushed_changes() -> dict[InstanceState[Any], Session]:
    """Returns the changed objects in the sessions of this task or thread."""
    changes = {}
    for reference, owner in _recent.get():
        session = reference()
        if session is not None and owner == hash(current_owner()):
            for instance in (*session.new, *session.dirty, *session.deleted):
                changes[inspect(instance, raiseerr=True)] = session
    return changes
