"""The reports of a client: locks, numbers and guarantees."""

import json
from dataclasses import dataclass
from typing import Any, Literal, TypeVar, cast, get_args, get_origin

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class WaiterInfo:
    """One waiter of a queue."""

    owner: str
    """The owner id, 32 hexadecimal digits."""
    waiting_ms: int
    """Milliseconds since the wait began."""
    metadata: str | None
    """The ``metadata`` of the waiter's lock."""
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
    """The server's waiters in the order of service, and then this client's local waiters."""
    holders: tuple[HolderInfo, ...] = ()
    """All leases of the name, the oldest first."""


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
    """The option ``group`` of the locks, or their names up to the first ``/``."""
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


def from_json(kind: type[T], text: str) -> T:
    """Reads JSON of the native module as one of the classes above, or as a list of them."""
    return cast(T, _convert(kind, json.loads(text)))


def _convert(kind: Any, value: Any) -> Any:
    if not isinstance(value, (list, dict)):
        return value
    if kind is Histogram:
        return Histogram(_convert(tuple[Bucket, ...], value))
    if isinstance(value, list):
        return get_origin(kind)(_convert(get_args(kind)[0], item) for item in value)
    if get_origin(kind) is dict:
        return {key: _convert(get_args(kind)[1], item) for key, item in value.items()}
    kinds = kind.__annotations__
    return kind(**{name: _convert(kinds[name], field) for name, field in value.items()})
