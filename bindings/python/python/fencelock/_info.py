"""The reports of a client: lock state, stats and guarantees."""

import json
from dataclasses import dataclass
from typing import Any, Literal, cast, get_args, get_origin


@dataclass(frozen=True, slots=True)
class WaiterInfo:
    """A waiter in a lock's queue."""

    owner: str
    """The owner id, 32 hexadecimal digits."""
    waiting_ms: int
    """Milliseconds since the wait began."""
    metadata: str | None
    """The ``metadata`` of the waiter's lock."""
    trace: str | None = None
    """The waiter's trace context, as a ``traceparent`` header."""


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
    """Milliseconds since the acquire, on ZooKeeper including its wait; None if unknown."""
    ttl_left_ms: int | None
    """Milliseconds until the lease expires; None if it has no limit."""
    limit: int | None
    """The ``limit`` of the holder's lock; None for a shared lease."""
    metadata: str | None
    """The ``metadata`` of the holder's lock."""
    trace: str | None = None
    """The holder's trace context at the acquire, as a ``traceparent`` header."""


@dataclass(frozen=True, slots=True)
class LockInfo:
    """A snapshot of a lock's state in the backend.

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
    """Milliseconds since the acquire, on ZooKeeper including its wait; None if unknown."""
    ttl_left_ms: int | None
    """Milliseconds until the holder's lease expires; None if it has no limit."""
    metadata: str | None
    """The ``metadata`` of the holder's lock."""
    queue: tuple[WaiterInfo, ...]
    """The server's waiters in queue order, followed by this client's local waiters."""
    holders: tuple[HolderInfo, ...] = ()
    """All leases of the name, oldest first."""


@dataclass(frozen=True, slots=True)
class Bucket:
    """One bucket of a histogram."""

    up_to_ms: int | None
    """The bucket's upper bound in milliseconds; None for the last bucket."""
    count: int
    """The number of samples."""
    sum_ms: float
    """The sum of the samples, in milliseconds."""


@dataclass(frozen=True, slots=True)
class Histogram:
    """A histogram of durations."""

    buckets: tuple[Bucket, ...]
    """The buckets, in ascending order."""

    @property
    def count(self) -> int:
        """The total number of samples."""
        return sum(bucket.count for bucket in self.buckets)

    @property
    def sum_ms(self) -> float:
        """The sum of all samples, in milliseconds."""
        return sum(bucket.sum_ms for bucket in self.buckets)


@dataclass(frozen=True, slots=True)
class Stats:
    """The metrics of one group of locks, since the client connected."""

    group: str
    """The option ``group`` of the locks, or their names up to the first ``/`` or ``:``."""
    waiting: int
    """The current number of waiters."""
    held: int
    """The current number of held leases."""
    expired: int
    """The number of leases that expired, for lack of a timely renewal or at ``max_hold``."""
    revoked: int
    """The number of leases that the backend ended early."""
    renewal_failures: int
    """The number of failed renewals, each of which is retried."""
    unprotected: dict[str, bool]
    """Tells for ``failover``, ``restart``, ``notice`` and ``handover`` if that protection is off,
    because the server or the user lacks a command. All groups of a client have the same values."""
    paused_time_ms: float
    """The time in which the client's grants paused for safety, which is the same in all groups."""
    wait_time: dict[str, Histogram]
    """Wait times by outcome: ``acquired``, ``timeout``, ``cancelled`` or ``unavailable``."""
    use_time: Histogram
    """Hold times of the leases that have ended."""
    oldest_lease_age_ms: float = 0.0
    """The age of the oldest lease, or 0 without one. It keeps rising if a holder hangs."""


@dataclass(frozen=True, slots=True)
class Guarantee:
    """A failure that a deployment may suffer, and its consequence for locks."""

    subject: str
    """The subject, such as ``restart``, ``memory`` or ``failover``."""
    safety: Literal["safe", "unknown", "risk"]
    """``risk`` if the event can end a lock early, or if no lock can be acquired."""
    text: str
    """The consequence, in one sentence."""
    remedy: str | None
    """The command or setting that improves the guarantee."""


def from_json[T](kind: type[T], text: str) -> T:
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
