"""The reports of a client: locks, numbers and guarantees."""

import json
from dataclasses import dataclass
from typing import Any, Literal, TypeAlias

# The tuples of the native module.
RawHolder: TypeAlias = tuple[Any, ...]
RawWaiter: TypeAlias = tuple[Any, ...]
RawInfo: TypeAlias = tuple[
    str,
    Any,
    str | None,
    int | None,
    int | None,
    int | None,
    str | None,
    list[RawHolder],
    list[RawWaiter],
]


@dataclass(frozen=True, slots=True)
class WaiterInfo:
    """One waiter of a queue."""

    owner: str
    """The owner id, 32 hexadecimal digits."""
    waiting_ms: int
    """Milliseconds since the wait began."""
    metadata: str | None
    """The ``metadata`` of the waiter's lock."""
    task_id: str | None = None
    """The id of the thread or task that waits."""
    trace: str | None = None
    """The trace that waits, in the format of the header ``traceparent``."""


@dataclass(frozen=True, slots=True)
class HolderInfo:
    """One lease of a name."""

    state: Literal["held", "cooldown", "foreign"]
    """``"held"``, ``"cooldown"`` or ``"foreign"``, as in ``LockInfo``."""
    owner: str
    """The owner id, 32 hexadecimal digits. A foreign holder has its own value here."""
    token: int | None
    """The fencing token; None for a foreign holder."""
    held_ms: int | None
    """Milliseconds since the acquire; None if unknown."""
    ttl_left_ms: int | None
    """Milliseconds until the lease expires; None if it has no limit."""
    limit: int | None
    """The ``limit`` of the holder's lock; None for a shared lease."""
    metadata: str | None
    """The ``metadata`` of the holder's lock."""
    task_id: str | None = None
    """The id of the thread or task that acquired the lease."""
    trace: str | None = None
    """The trace that acquired the lease, in the format of the header ``traceparent``."""


@dataclass(frozen=True, slots=True)
class LockInfo:
    """The state of one name at one instant, as the backend knew it.

    It may be out of date when you read it, so never base decisions on it. Fields such as ``owner``
    and ``token`` are those of the first holder.
    """

    name: str
    """The name of the lock."""
    state: Literal["free", "held", "cooldown", "foreign"]
    """``"free"``; ``"held"`` by a lease of fencelock; ``"cooldown"`` after a release, until
    ``min_hold`` is over; or ``"foreign"``: held by another lock library."""
    owner: str | None
    """The owner id of the holder. A foreign holder has its own value here."""
    token: int | None
    """The fencing token of the lease; None for a foreign holder."""
    held_ms: int | None
    """Milliseconds since the acquire; None if unknown."""
    ttl_left_ms: int | None
    """Milliseconds until the holder's lease expires; None if it has no limit."""
    metadata: str | None
    """The ``metadata`` of the holder's lock."""
    queue: tuple[WaiterInfo, ...]
    """The waiters, in the order of service."""
    holders: tuple[HolderInfo, ...] = ()
    """All leases of the name, the oldest first."""


def from_raw(raw: RawInfo) -> LockInfo:
    """Names the fields of a tuple from the native module."""
    name, state, owner, token, held_ms, ttl_left_ms, metadata, holders, queue = raw
    return LockInfo(
        *(name, state, owner, token, held_ms, ttl_left_ms, metadata),
        queue=tuple(WaiterInfo(*waiter) for waiter in queue),
        holders=tuple(HolderInfo(*holder) for holder in holders),
    )


@dataclass(frozen=True, slots=True)
class Bucket:
    """Spans of time of about the same length."""

    up_to_ms: int | None
    """The longest span in this bucket, in milliseconds; None for the last bucket."""
    count: int
    """The number of spans."""
    sum_ms: float
    """Their total length in milliseconds."""


@dataclass(frozen=True, slots=True)
class Histogram:
    """Spans of time, sorted into buckets."""

    buckets: tuple[Bucket, ...]
    """The buckets, the shortest spans first."""

    @property
    def count(self) -> int:
        """The number of all spans."""
        return sum(bucket.count for bucket in self.buckets)

    @property
    def sum_ms(self) -> float:
        """The length of all spans together, in milliseconds."""
        return sum(bucket.sum_ms for bucket in self.buckets)


@dataclass(frozen=True, slots=True)
class Stats:
    """The numbers of the locks of one group, since the client connected."""

    group: str
    """The option ``group`` of the locks, or their names up to the last ``/``."""
    waiting: int
    """The number of waiters that wait now."""
    held: int
    """The number of leases held now."""
    expired: int
    """The number of leases lost because they expired: no renewal came in time, or ``max_hold`` was
    over."""
    revoked: int
    """The number of leases that the backend ended early."""
    renewal_failures: int
    """The number of failed renewals. Each one is tried again."""
    wait_time: dict[str, Histogram]
    """The length of waits, by outcome: ``acquired``, ``timeout``, ``cancelled`` or
    ``unavailable``."""
    use_time: Histogram
    """The time for which ended leases were held."""


@dataclass(frozen=True, slots=True)
class Guarantee:
    """One event that a deployment may suffer, and its consequence for locks."""

    subject: str
    """The subject, such as ``restart``, ``memory`` or ``failover``."""
    safety: Literal["safe", "unknown", "risk"]
    """``risk`` if the event can end a lock early, so that two holders have it for a while."""
    text: str
    """The consequence, in one sentence."""
    remedy: str | None
    """The command or setting that improves the guarantee."""


def _histogram(buckets: Any) -> Histogram:
    return Histogram(tuple(Bucket(**bucket) for bucket in buckets))


def stats_from_json(text: str) -> list[Stats]:
    """Reads the statistics from the JSON of the native module."""
    return [
        Stats(
            wait_time={outcome: _histogram(time) for outcome, time in wait_time.items()},
            use_time=_histogram(use_time),
            **numbers,
        )
        for wait_time, use_time, numbers in (
            (row.pop("wait_time"), row.pop("use_time"), row) for row in json.loads(text)
        )
    ]


def guarantees_from_json(text: str) -> list[Guarantee]:
    """Reads the guarantees from the JSON of the native module."""
    return [Guarantee(**row) for row in json.loads(text)]
