"""A replacement for redis-py's lock with the same interface. You change only one import.

    from fencelock.compat import RedisLock

    with RedisLock(redis.Redis(), "orders/42", timeout=30, blocking_timeout=5):
        ...

It uses the same key as ``redis.lock.Lock``, so both exclude each other while you migrate.
"""

import contextlib
import functools
import importlib
import logging
import math
import ssl
import threading
import time
import weakref
from collections.abc import Iterator
from contextvars import ContextVar
from types import TracebackType
from typing import Any
from urllib.parse import quote

import redis
import redis.lock
from redis.exceptions import LockNotOwnedError

from ._client import Client, ClientOptions, connect
from ._errors import AuthFailed, Closed, InvalidArgument, LockTimeout, Unavailable
from ._exit_guard import guarded_exit, pending_exit
from ._lease import Lease
from ._lock import Lock
from ._python310 import Self
from ._wait import uses_gevent

__all__ = ["RedisLock"]

_log = logging.getLogger("fencelock")

# The lease only lasts until redis-py's token replaces it. Waiters poll three times per ttl.
_LEASE_TTL = 3.0

# KEYS: the lock.  ARGV: the lease's owner id, the token, the arguments of SET for the expiry.
_REPLACE_LEASE = """
local holder = redis.call('GET', KEYS[1])
if holder and string.find(holder, ARGV[1], 1, true) then
  return redis.call('SET', KEYS[1], unpack(ARGV, 2))
end
"""

# KEYS: the lock.  ARGV: the token, the timeout in ms.  It keeps a longer expiry from `extend`.
_RENEW = """
if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end
local left = redis.call('PTTL', KEYS[1])
if left >= 0 and left < tonumber(ARGV[2]) then redis.call('PEXPIRE', KEYS[1], ARGV[2]) end
return 1
"""

# The monotonic time until which `do_acquire` waits.
_deadline = ContextVar("deadline", default=0.0)


class RedisLock(redis.lock.Lock):
    """A ``redis.lock.Lock`` that is renewed inside ``with``, and whose callers wait in a queue.

    Once acquired, it is an ordinary lock of redis-py. Its key holds the token, and outlives the
    process. redis-py's scripts extend and release it, or the scripts that you put in their place.

    Inside ``with``, a thread renews the lock after each third of ``timeout``. After a bare
    ``acquire``, the lock expires as in redis-py. ``renew=True`` renews in both cases, until the
    release or the end of the process. ``renew=False`` never renews.

    fencelock connects to the client's server with the same credentials. With fakeredis it connects
    nowhere, and callers poll. Raises TypeError unless the client is a ``redis.Redis``. Raises
    InvalidArgument for a name that fencelock rejects, and for TLS without a check of the
    certificate.
    """

    def __init__(self, *args: Any, renew: bool | None = None, **kwargs: Any) -> None:
        if renew is not None and not isinstance(renew, bool):
            raise TypeError(f"renew must be True, False or None, not {renew!r}")
        self._renews = renew
        # The event that stops the renewals of each token.
        self._renewals: dict[bytes, threading.Event] = {}
        super().__init__(*args, **kwargs)

    def __enter__(self) -> Self:
        statement = pending_exit(self)
        super().__enter__()
        token = self.local.token
        try:
            if statement is not None:
                statement.when_dropped = functools.partial(self._stop_renewing, token)
            if self._renews is None:
                self._start_renewing(token)
            return self
        except BaseException:
            self.release()
            raise

    @guarded_exit
    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc_value: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        super().__exit__(exc_type, exc_value, traceback)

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
            is_acquired = bool(super().acquire(sleep, blocking, blocking_timeout, token))
        finally:
            _deadline.reset(previous)
        if not is_acquired or not self._renews:
            return is_acquired
        try:
            self._start_renewing(self.local.token)
            return True
        except BaseException:
            self.release()
            raise

    def do_acquire(self, token: str) -> bool:
        """Acquires the lock with this token. Outside of ``acquire``, it makes one attempt."""
        queue = self._queue()
        if queue is None:
            return bool(super().do_acquire(token))
        expiry = ["PX", int(self.timeout * 1000)] if self.timeout else []
        with _redis_py_errors():
            lease = _acquire_by(queue, _deadline.get())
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
        self._stop_renewing(expected_token)
        super().do_release(expected_token)
        with contextlib.suppress(Closed):  # the process is ending; the waiter also polls
            if (queue := self._queue()) is not None:
                queue._native_for_call().hand_over_if_free()

    def _start_renewing(self, token: bytes) -> None:
        if not self.timeout:
            return
        self._stop_renewing(token)
        renew = functools.partial(self._renew_until, token=token, timeout=float(self.timeout))
        if uses_gevent():  # its sockets belong to one thread, and threads may be unpatched
            stop = self._renewals[token] = importlib.import_module("gevent.event").Event()
            importlib.import_module("gevent").spawn(renew, stop)
        else:
            stop = self._renewals[token] = threading.Event()
            threading.Thread(
                target=renew, args=[stop], name="fencelock-renewal", daemon=True
            ).start()

    def _stop_renewing(self, token: str | bytes) -> None:
        stop = self._renewals.pop(bytes(self.redis.get_encoder().encode(token)), None)
        if stop is not None:
            stop.set()

    def _renew_until(self, stop: threading.Event, token: bytes, timeout: float) -> None:
        pause = timeout / 3
        while not stop.wait(pause):
            try:
                renew = self.redis.register_script(_RENEW)
                if not renew(keys=[self.name], args=[token, int(timeout * 1000)]):
                    break
                pause = timeout / 3
            except Exception as error:
                _log.warning('lock "%s": a renewal failed, retrying: %s', self.name, error)
                pause = timeout / 10
        if not stop.is_set():
            _log.warning('lock "%s": lost, because its key expired or was removed', self.name)

    def _queue(self) -> Lock | None:
        """Returns the fencelock lock with the same key, or None for fakeredis."""
        client = _client_for(self.redis)
        if client is None:
            return None
        key = bytes(self.redis.get_encoder().encode(self.name))
        # redis-py's token replaces each grant, so a turn would pass on a grant that is gone.
        return client.lock(key.decode(errors="surrogateescape"), ttl=_LEASE_TTL, fair=True)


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


def _client_for(client: redis.Redis) -> Client | None:
    """Returns a fencelock client for the same server, or None for fakeredis. Each pool has one."""
    if not isinstance(client, redis.client.Redis):  # a test may have patched `redis.Redis`
        kind = type(client)
        raise TypeError(
            f"RedisLock needs a redis.Redis, not {kind.__module__}.{kind.__name__}; keep "
            "redis-py's lock for this client, or use fencelock.connect(url).lock(name)"
        )
    pool = client.connection_pool
    # A fake has an address too, where a real server may be running.
    if any(base.__module__.startswith("fakeredis.") for base in pool.connection_class.__mro__):
        return None
    with _clients_lock:
        found = _clients.get(pool)
        if found is None or found.closed:
            url, options = _address(pool)
            found = _clients[pool] = connect(url, **options)
        return found


def _address(pool: redis.ConnectionPool) -> tuple[str, ClientOptions]:
    """Returns the URL and the options that match the settings of the pool."""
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
