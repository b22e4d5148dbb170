"""A replacement for redis-py's lock with the same interface. You change only one import.

    from fencelock.compat import RedisLock

    with RedisLock(redis.Redis(), "orders/42", timeout=30, blocking_timeout=5):
        ...

It uses the same key as ``redis.lock.Lock``, so both exclude each other while you migrate.
"""

import contextlib
import math
import ssl
import threading
import time
import weakref
from collections.abc import Iterator
from contextvars import ContextVar
from urllib.parse import quote

import redis
import redis.lock
from redis.exceptions import LockNotOwnedError

from ._client import Client, ClientOptions, connect
from ._errors import AuthFailed, Closed, InvalidArgument, LockTimeout, Unavailable
from ._lease import Lease
from ._lock import Lock

__all__ = ["RedisLock"]

# The lease only lasts until redis-py's token replaces it. Waiters poll three times per ttl.
_LEASE_TTL = 3.0

# KEYS: the lock.  ARGV: the lease's owner id, the token, the arguments of SET for the expiry.
_REPLACE_LEASE = """
local holder = redis.call('GET', KEYS[1])
if holder and string.find(holder, ARGV[1], 1, true) then
  return redis.call('SET', KEYS[1], unpack(ARGV, 2))
end
"""

# The monotonic time until which `do_acquire` waits.
_deadline = ContextVar("deadline", default=0.0)


class RedisLock(redis.lock.Lock):
    """A ``redis.lock.Lock`` whose callers wait in fencelock's queue instead of polling.

    Once acquired, it is an ordinary lock of redis-py. Its key holds the token, outlives the
    process, and isn't renewed. redis-py's scripts extend and release it, or the scripts that you
    put in their place.

    fencelock connects to the client's server with the same credentials. Raises TypeError unless
    the client is a ``redis.Redis``, and for fakeredis. Raises InvalidArgument for a name that
    fencelock rejects, and for TLS without a check of the certificate.
    """

    def register_scripts(self) -> None:
        """Registers redis-py's scripts, and checks the client and the name. No I/O."""
        self._queue()
        super().register_scripts()

    def acquire(
        self,
        sleep: float | None = None,
        blocking: bool | None = None,
        blocking_timeout: float | None = None,
        token: str | None = None,
    ) -> bool:
        """Returns True if it got the lock. It waits in the queue, so ``sleep`` has no effect."""
        if blocking is None:
            blocking = self.blocking
        if blocking_timeout is None:
            blocking_timeout = self.blocking_timeout
        timeout = math.inf if blocking_timeout is None else blocking_timeout
        # redis-py calls `do_acquire` with only the token, and a subclass may override that method.
        previous = _deadline.set(time.monotonic() + timeout if blocking else 0.0)
        try:
            return bool(super().acquire(sleep, blocking, blocking_timeout, token))
        finally:
            _deadline.reset(previous)

    def do_acquire(self, token: str) -> bool:
        """Acquires the lock with this token. Outside of ``acquire``, it makes one attempt."""
        expiry = ["PX", int(self.timeout * 1000)] if self.timeout else []
        with _redis_py_errors():
            lease = _acquire_by(self._queue(), _deadline.get())
        if lease is None:
            return False
        try:
            lease._native.expect_loss()  # a renewal may find the token before `_abandon` runs
            replace_lease = self.redis.register_script(_REPLACE_LEASE)
            if not replace_lease(keys=[self.name], args=[lease.owner, token, *expiry]):
                raise LockNotOwnedError(
                    f'lock "{lease.name}": acquired, but missing on the server of the redis-py '
                    "client; check that the client uses the address and database of its pool",
                    lock_name=self.name,
                )
            return True
        finally:
            lease._abandon()  # frees the key only if the token isn't there

    def do_release(self, expected_token: str) -> None:
        """Releases the lock that has this token, from any process, and wakes the next waiter."""
        super().do_release(expected_token)
        with contextlib.suppress(Closed):  # the process is ending; the waiter also polls
            self._queue()._native_for_call().hand_over_if_free()

    def _queue(self) -> Lock:
        """Returns the fencelock lock with the same key."""
        client = _client_for(self.redis)
        key = bytes(self.redis.get_encoder().encode(self.name))
        return client.lock(key.decode(errors="surrogateescape"), ttl=_LEASE_TTL)


def _acquire_by(lock: Lock, deadline: float) -> Lease | None:
    """Waits for the lock until a monotonic time. Returns None if the time is over."""
    timeout = deadline - time.monotonic()
    if timeout > 0:
        with contextlib.suppress(LockTimeout):
            return lock.acquire(timeout=None if timeout == math.inf else timeout)
    # redis-py always completes one attempt, even if connecting takes longer than the timeout.
    return lock.try_acquire()


@contextlib.contextmanager
def _redis_py_errors() -> Iterator[None]:
    """Raises the exceptions of redis-py, so that the handlers of a service still catch them."""
    try:
        yield
    except Unavailable as error:
        raise redis.ConnectionError(str(error)) from error
    except AuthFailed as error:
        raise redis.AuthenticationError(str(error)) from error


_clients: weakref.WeakKeyDictionary[redis.ConnectionPool, Client] = weakref.WeakKeyDictionary()
_clients_lock = threading.Lock()


def _client_for(client: redis.Redis) -> Client:
    """Returns a fencelock client for the same server. Each pool has one."""
    if not isinstance(client, redis.Redis):
        kind = type(client)
        raise TypeError(
            f"RedisLock needs a redis.Redis, not {kind.__module__}.{kind.__name__}; keep "
            "redis-py's lock for this client, or use fencelock.connect(url).lock(name)"
        )
    pool = client.connection_pool
    with _clients_lock:
        found = _clients.get(pool)
        if found is None or found.closed:
            url, options = _address(pool)
            found = _clients[pool] = connect(url, **options)
        return found


def _address(pool: redis.ConnectionPool) -> tuple[str, ClientOptions]:
    """Returns the URL and the options that match the settings of the pool."""
    # A fake has an address too, where a real server may be running.
    if any(base.__module__.startswith("fakeredis.") for base in pool.connection_class.__mro__):
        raise TypeError(
            "RedisLock opens its own connection, so it can't use fakeredis; use redis.lock.Lock "
            "in this test, or a real server"
        )
    settings = pool.connection_kwargs
    provider = settings.get("credential_provider")
    if provider is None:
        user, password = settings.get("username"), settings.get("password")
    else:
        user, password = (None, *provider.get_credentials())[-2:]
    login = f"{_quoted(user)}:{_quoted(password)}@" if user or password else ""
    database = settings.get("db") or 0
    tls = issubclass(pool.connection_class, redis.SSLConnection)
    scheme = "rediss" if tls else "redis"
    if isinstance(pool, redis.SentinelConnectionPool):
        sentinels = [s.connection_pool.connection_kwargs for s in pool.sentinel_manager.sentinels]
        hosts = ",".join(f"{_host(s['host'])}:{s['port']}" for s in sentinels)
        url = f"{scheme}-sentinel://{login}{hosts}/{_quoted(pool.service_name)}/{database}"
    elif "path" in settings:
        url = f"redis+unix://{quote(settings['path'])}?db={database}"
        url += f"&username={_quoted(user)}" if user else ""
        url += f"&password={_quoted(password)}" if password else ""
    else:
        host, port = settings.get("host", "localhost"), settings.get("port", 6379)
        url = f"{scheme}://{login}{_host(host)}:{port}/{database}"
    options: ClientOptions = {
        "lazy": True,
        "prefix": "",
        "connect_timeout": settings.get("socket_connect_timeout"),
        "request_timeout": settings.get("socket_timeout"),
    }
    if tls:
        if settings.get("ssl_cert_reqs", "required") not in ("required", ssl.CERT_REQUIRED):
            raise InvalidArgument("locks need a server whose certificate is checked")
        options["tls_ca"] = settings.get("ssl_ca_certs")
        options["tls_cert"] = settings.get("ssl_certfile")
        options["tls_key"] = settings.get("ssl_keyfile")
    return url, options


def _quoted(text: str | None) -> str:
    return quote(text or "", safe="")


def _host(host: str) -> str:
    return f"[{host}]" if ":" in host else host
