"""A replacement for redis-py's lock with the same interface. You change only one import.

    from fencelock.compat import RedisLock

    with RedisLock(redis.Redis(), "orders/42", timeout=30, blocking_timeout=5):
        ...

It uses the same key as ``redis.lock.Lock``, so both exclude each other while you migrate.
"""

import contextlib
import logging
import ssl
import threading
import time
import weakref
from collections.abc import Iterator
from types import SimpleNamespace, TracebackType
from typing import Any, Literal, Self
from urllib.parse import quote

import redis
from redis.exceptions import LockError, LockNotOwnedError

from ._client import Client, ClientOptions, connect
from ._errors import AuthFailed, InvalidArgument, LockLost, LockTimeout, Unavailable
from ._lease import Lease

__all__ = ["RedisLock"]

_log = logging.getLogger("fencelock")


class RedisLock:
    """A replacement for ``redis.lock.Lock`` with the same arguments.

    ``client`` is a client of fencelock or a ``redis.Redis``. For a ``redis.Redis``, fencelock
    connects to the same server with the same credentials.

    ``timeout`` is the ttl in seconds. With None, fencelock renews the lock until you release it. If
    the process ends before, the lock expires instead of staying forever. ``sleep`` has no effect,
    because nothing polls.
    """

    def __init__(
        self,
        client: redis.Redis | Client,
        name: str | bytes,
        timeout: float | None = None,
        sleep: float = 0.1,
        blocking: bool = True,
        blocking_timeout: float | None = None,
        thread_local: bool = True,
        raise_on_release_error: bool = True,
    ) -> None:
        self.redis = client
        self.name = name
        self.timeout = timeout
        self.sleep = sleep
        self.blocking = blocking
        self.blocking_timeout = blocking_timeout
        self.thread_local = thread_local
        self.raise_on_release_error = raise_on_release_error
        self.local: Any = threading.local() if thread_local else SimpleNamespace()
        self._client = client if isinstance(client, Client) else _client_for(client)
        self._name = name if isinstance(name, str) else bytes(name).decode()
        self._lock = self._client.lock(self._name, ttl=timeout or 30.0, renew=not timeout)

    def acquire(
        self,
        sleep: float | None = None,
        blocking: bool | None = None,
        blocking_timeout: float | None = None,
        token: str | bytes | None = None,
    ) -> bool:
        """Returns True if it got the lock. ``Client.inspect`` shows ``token``."""
        if blocking is None:
            blocking = self.blocking
        if blocking_timeout is None:
            blocking_timeout = self.blocking_timeout
        lock = self._lock
        if token is not None:
            text = token if isinstance(token, str) else bytes(token).decode()
            ttl, renew = self.timeout or 30.0, not self.timeout
            lock = self._client.lock(self._name, ttl=ttl, renew=renew, metadata=text)
        try:
            with _redis_py_errors(self._name):
                wait = blocking and blocking_timeout != 0
                lease = lock.acquire(timeout=blocking_timeout) if wait else lock.try_acquire()
        except LockTimeout:
            return False
        if lease is not None:
            self.local.end = time.monotonic() + (self.timeout or 0)
            self.local.lease = lease
        return lease is not None

    def locked(self) -> bool:
        """Returns True unless the lock is free."""
        with _redis_py_errors(self._name):
            return self._lock.locked()

    def owned(self) -> bool:
        """Returns True if this thread holds the lock through this object. Asks the server."""
        lease = self._lease()
        with _redis_py_errors(self._name):
            return lease is not None and self._client.inspect(self._name).owner == lease.owner

    def release(self) -> None:
        """Releases the lock. Raises LockNotOwnedError if it was lost, LockError if not acquired."""
        lease = self._held("release", "not owned or already unlocked")
        self.local.lease = None
        with _redis_py_errors(self._name):
            lease.release()

    def extend(self, additional_time: float, replace_ttl: bool = False) -> Literal[True]:
        """Adds to the remaining time, or replaces it. It never shortens the remaining time."""
        lease = self._held("extend", "unlocked")
        # Right after a handover, `lease.remaining` is only a part of the timeout.
        left = 0 if replace_ttl else max(0, self.local.end - time.monotonic())
        return self._renew(lease, additional_time + left)

    def reacquire(self) -> Literal[True]:
        """Sets the remaining time to ``timeout`` again."""
        return self._renew(self._held("reacquire", "unlocked"), self.timeout or 0)

    def _renew(self, lease: Lease, ttl: float) -> Literal[True]:
        if self.timeout is None:
            raise LockError("Cannot extend a lock with no timeout", lock_name=self._name)
        end = time.monotonic() + ttl
        with _redis_py_errors(self._name):
            lease.renew(ttl)
        self.local.end = max(self.local.end, end)
        return True

    def _lease(self) -> Lease | None:
        lease: Lease | None = getattr(self.local, "lease", None)
        return lease

    def _held(self, action: str, reason: str) -> Lease:
        lease = self._lease()
        if lease is None:
            raise LockError(f"Cannot {action} a lock that is {reason}", lock_name=self._name)
        return lease

    def __enter__(self) -> Self:
        if self.acquire():
            return self
        raise LockError("Unable to acquire lock within the time specified", lock_name=self._name)

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        try:
            self.release()
        except LockError as error:
            if self.raise_on_release_error:
                raise
            _log.warning("%s, on leaving its block", error)


@contextlib.contextmanager
def _redis_py_errors(name: str) -> Iterator[None]:
    """Raises the exceptions of redis-py, so that the handlers of a service still catch them."""
    try:
        yield
    except LockLost as error:
        raise LockNotOwnedError(str(error), lock_name=name) from error
    except Unavailable as error:
        raise redis.ConnectionError(str(error)) from error
    except AuthFailed as error:
        raise redis.AuthenticationError(str(error)) from error


_clients: weakref.WeakKeyDictionary[redis.ConnectionPool, Client] = weakref.WeakKeyDictionary()
_clients_lock = threading.Lock()


def _client_for(client: redis.Redis) -> Client:
    """Returns a fencelock client for the same server. Each pool has one."""
    if not isinstance(client, redis.Redis):
        raise TypeError(
            f"client must be a redis.Redis or a client of fencelock.connect(), not "
            f"{type(client).__name__}"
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
