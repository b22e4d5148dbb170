"""A name plus options."""

import functools
import weakref
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, TypeVar

from . import _exit, _native
from ._aio import run, used_by_running_loop
from ._block import LOCK_TIMEOUT, Block, Timeout, check_not_kept
from ._caller import active_trace, current_owner, link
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

    ``acquire`` and ``release`` work as in ``threading``, with two exceptions. A wait that times out
    raises LockTimeout. Only the task or thread that has acquired this object can release it.
    """

    __slots__ = ("__dict__", "__weakref__", "_client", "_leases", "_native", "_options")

    def __init__(self, client: _native.Client, names: list[str], options: dict[str, Any]) -> None:
        self._client = client
        self._options = options
        self._native = client.lock(names, options)
        # The leases of each owner. A forgotten lease warns when its owner or this object is gone.
        self._leases: weakref.WeakKeyDictionary[object, list[Lease]] = weakref.WeakKeyDictionary()
        super().__init__(self._native.name)

    if not TYPE_CHECKING:  # pdoc omits the methods of a private base class
        acquire = Block.acquire
        acquire_async = Block.acquire_async
        try_acquire_async = Block.try_acquire_async
        release = Block.release
        release_async = Block.release_async
        skip_if_locked = Block.skip_if_locked

    def _derive(self, names: list[str], **changed_options: Any) -> "Lock":
        return Lock(self._client, names, self._options | changed_options)

    def _acquire(self, timeout: Timeout) -> Lease:
        return self._wait(timeout, functools.partial(self._add_lease, current_owner()))

    async def _acquire_async(self, owner: object, timeout: Timeout) -> Lease:
        return wrap_and_link(
            await self._wait_async(timeout), functools.partial(self._add_lease, owner)
        )

    def _add_lease(self, owner: object, native: _native.Lease) -> Lease:
        """Wraps a new lease of the owner, and forgets the owner's leases that have ended."""
        lease = Lease(native)
        self._leases[owner] = [old for old in self._leases.get(owner, ()) if old.held] + [lease]
        return lease

    def _unreleased(self, owner: object) -> list[Lease]:
        return [lease for lease in self._leases.get(owner, ()) if not lease._is_released]

    def _wait(self, timeout: Timeout, make: Callable[[_native.Lease], Wrapped]) -> Wrapped:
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

    def _wait_async(self, timeout: Timeout) -> Awaitable[_native.Lease]:
        return run(self._acquire_call(timeout), self._name)

    def _acquire_call(self, timeout: Timeout) -> _native.Call:
        if (self._native.timeout if timeout is LOCK_TIMEOUT else timeout) != 0:
            check_not_kept(self._client, self._native)
        return self._native_for_call().acquire(timeout is LOCK_TIMEOUT, timeout, active_trace())

    def _try_acquire_call(self) -> _native.Call:
        return self._native_for_call().try_acquire(active_trace())

    def _native_for_call(self) -> _native.Lock:
        _exit.register()  # at each use, because this process may be a new fork
        return self._native

    def try_acquire(self) -> Lease | None:
        """Acquires the lock if it is free and has no waiters, else returns None.

        It never queues. Raises the errors of ``acquire``, except LockTimeout.
        """
        wrap = wrap_optional(functools.partial(self._add_lease, current_owner()))
        return wait_for_lease(self._try_acquire_call(), wrap)

    async def _try_acquire_async(self, owner: object) -> Lease | None:
        wrap = wrap_optional(functools.partial(self._add_lease, owner))
        return wrap(await run(self._try_acquire_call()))

    def _native_for_fence(self) -> _native.Lock:
        return self._native

    def _plain_lock(self) -> "Lock":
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
