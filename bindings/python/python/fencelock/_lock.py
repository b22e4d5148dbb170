"""A name plus options."""

from collections.abc import Awaitable, Callable
from typing import TypeVar

from . import _exit, _native
from ._aio import run, used_by_running_loop
from ._block import LOCK_TIMEOUT, Block, UseLockTimeout, check_not_kept
from ._caller import caller, link
from ._errors import InvalidArgument
from ._info import LockInfo, from_json
from ._lease import Lease, wait_for_lease
from ._transactional import Transactional
from ._wait import wait

Wrapped = TypeVar("Wrapped", bound=Lease)


def wrap_optional(
    make: Callable[[_native.Lease], Wrapped],
) -> Callable[[_native.Lease | None], Wrapped | None]:
    """Wraps the result of ``try_acquire``. None stays None."""
    return lambda native: None if native is None else make(native)


def wrap_and_link(native: _native.Lease, make: Callable[[_native.Lease], Wrapped]) -> Wrapped:
    """Wraps the result of ``acquire``, and links the active span to the previous holder."""
    lease = make(native)
    link(native)
    return lease


class Lock(Block, Transactional):
    """A lock: a name plus options. Creating a lock doesn't acquire anything.

    ``Client.lock`` returns it. You can use it repeatedly, and share it between threads and tasks,
    which then exclude each other. It isn't reentrant; ``Client.rlock`` is.
    """

    __slots__ = ("__dict__", "__weakref__", "_client", "_native")

    def __init__(self, client: _native.Client, native: _native.Lock) -> None:
        super().__init__(native.name)
        self._client = client
        self._native = native

    def acquire(self, *, timeout: float | UseLockTimeout | None = LOCK_TIMEOUT) -> Lease:
        """Waits for the lock, without the GIL. Ctrl-C works.

        ``timeout`` in seconds: 0 = one attempt, None = wait forever, default = the lock's own. The
        first attempt always gets its reply, within the request timeout. Apart from that, the call
        returns within ``timeout`` + 50 ms.

        Raises LockTimeout, AuthFailed, Conflict, Unsupported, Closed, InvalidArgument. Raises
        Unavailable when an outage lasts until the timeout, or for 30 s without one. A failed
        acquire leaves nothing behind.

        In a coroutine, this blocks the event loop, so use ``async with`` there. It never waits for
        a task of the same loop, but raises InvalidArgument at once.
        """
        return self._wait(timeout, Lease)

    async def acquire_async(
        self, *, timeout: float | UseLockTimeout | None = LOCK_TIMEOUT
    ) -> Lease:
        """``acquire`` for asyncio. It never blocks the loop. A cancelled call leaves nothing
        behind."""
        return wrap_and_link(await self._wait_async(timeout), Lease)

    def _wait(
        self, timeout: float | UseLockTimeout | None, make: Callable[[_native.Lease], Wrapped]
    ) -> Wrapped:
        call = self._acquire_call(timeout)
        is_one_attempt = (self._native.timeout if timeout is LOCK_TIMEOUT else timeout) == 0
        if is_one_attempt or not used_by_running_loop(self.name):
            return wait_for_lease(call, lambda native: wrap_and_link(native, make))
        lease = wait_for_lease(self._try_acquire_call(), wrap_optional(make))
        if lease is None:
            raise InvalidArgument(
                f'lock "{self.name}": a task of this event loop uses it, and a blocking call would '
                "stop that task: use `async with lock:` or `await lock.acquire_async()`"
            )
        return lease

    def _wait_async(self, timeout: float | UseLockTimeout | None) -> Awaitable[_native.Lease]:
        return run(self._acquire_call(timeout), self._name)

    def _acquire_call(self, timeout: float | UseLockTimeout | None) -> _native.Call:
        if (self._native.timeout if timeout is LOCK_TIMEOUT else timeout) != 0:
            check_not_kept(self._client, self._native)
        return self._native_for_call().acquire(timeout is LOCK_TIMEOUT, timeout, *caller())

    def _try_acquire_call(self) -> _native.Call:
        return self._native_for_call().try_acquire(*caller())

    def _native_for_call(self) -> _native.Lock:
        _exit.register()  # at each use, because this process may be a new fork
        return self._native

    def try_acquire(self) -> Lease | None:
        """Acquires the lock if it is free and has no waiters, else returns None.

        It never queues. Raises the errors of ``acquire``, except LockTimeout.
        """
        return wait_for_lease(self._try_acquire_call(), wrap_optional(Lease))

    async def try_acquire_async(self) -> Lease | None:
        """``try_acquire`` for asyncio. Cancel-safe."""
        return wrap_optional(Lease)(await run(self._try_acquire_call()))

    def _native_for_fence(self) -> _native.Lock:
        return self._native

    def _lock_for_fence(self) -> "Lock":
        return self

    def locked(self) -> bool:
        """Returns True unless the lock is free. The result may be out of date when you read it."""
        infos = (
            from_json(LockInfo, wait(self._client.inspect(name))) for name in self._native.names
        )
        return any(info.state != "free" for info in infos)

    async def locked_async(self) -> bool:
        """``locked`` for asyncio."""
        for name in self._native.names:
            if from_json(LockInfo, await run(self._client.inspect(name))).state != "free":
                return True
        return False
