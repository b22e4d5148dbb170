"""One run of a fenced block: acquire, begin, write the fence, run the body, commit and release."""

from __future__ import annotations

import asyncio
import logging
import os
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple

from .. import _native, _python310
from .._block import current_owner, running_callbacks
from .._errors import Closed, FencelockError, Forked, InvalidArgument, LockTimeout, Unfenced
from . import uncommitted
from .connection import Connection, Retry, describe, report_failure
from .coroutines import clean_up, maybe_await
from .target import Target

Start = Literal["own", "unverified", "joined"]

DEADLOCK_TIMEOUT = 5.0
"""The timeout in seconds for a block that has none, if the holder may be waiting for its caller."""

_IN_FAILED_TRANSACTION = "25P02"

_log = logging.getLogger("fencelock")
_open: ContextVar[tuple[Block, ...]] = ContextVar("fencelock_blocks", default=())
_in_use: dict[int, Block] = {}
"""The outermost block on each session or connection, by the id of that object."""


def open_blocks() -> tuple[Block, ...]:
    """Returns the open blocks of this context, outermost first, also those of a parent task."""
    return tuple(block for block in _open.get() if block in block.scope.blocks)


class Options(NamedTuple):
    """The options of ``transaction`` that apply to all targets."""

    timeout: float | None
    evict_stale: bool
    commit: bool


@dataclass
class Scope:
    """The state that a block shares with the blocks that are nested in its transaction."""

    blocks: list[Block] = field(default_factory=list)
    """The open blocks, outermost first."""
    connections: list[Connection] = field(default_factory=list)
    by_name: dict[str, Block] = field(default_factory=dict)
    """The first block that took each name."""
    acquired: list[Any] = field(default_factory=list)
    """The leases of nested blocks that have ended. The outermost block releases them."""
    failure: BaseException | None = None
    is_committing: bool = False

    def fail(self, error: BaseException) -> BaseException:
        """Records an error that forbids the commit, even if the body catches it."""
        self.failure = self.failure or error
        return error

    def check(self) -> None:
        """Raises the error that ``fail`` has recorded."""
        if self.failure is not None:
            raise self.failure

    async def verify(self) -> None:
        """Raises unless each fenced transaction can commit."""
        self.check()
        try:
            for connection in self.connections:
                await connection.verify(self.blocks[0].lease.held)
        except Exception as error:
            self.fail(error)
            raise


class Block:
    """One entry into a ``Transaction``. ``source`` is a lock, a reentrant lock or a lease."""

    lease: Any = None
    outer: Block | None = None
    """The enclosing block whose transaction this block joins."""
    savepoint: str | None = None
    """The name of the savepoint around the body, once it is set."""
    is_reentry = False
    """True if enclosing blocks have written all names in this transaction."""
    in_body = False
    has_ended = False

    def __init__(self, source: Any, target: Target, options: Options) -> None:
        self.name: str = source.name
        self.target = target
        self.options = options
        self.scope = Scope()
        self._source = source
        self._lock = source._lock_for_fence()
        self._client = self._lock and self._lock._client
        self._names = set(source.tokens if self._lock is None else self._lock._native.names)
        self._owner = (os.getpid(), current_owner())
        self._acquired: Any = None
        self._earlier: list[uncommitted.UncommittedFence] = []
        self._must_undo = self._has_written = False

    @property
    def is_mine(self) -> bool:
        """True in the task or thread that entered the block."""
        return self._owner == (os.getpid(), current_owner())

    def error(self, failure: Literal["pool_timeout", "autocommit", "ended"]) -> FencelockError:
        """Returns one of the core's errors."""
        error: FencelockError = self._fence.error(failure)
        return error

    def failed_statement_error(self) -> Unfenced:
        """Returns the error for a body that has caught a failure which prevents the commit."""
        return Unfenced(
            f'lock "{self.name}": a statement failed and the block continued, so its work can\'t '
            "commit. Put a savepoint around a statement that may fail"
        )

    # Entering.

    async def enter(self) -> Any:
        """Runs all steps before the body, and returns the value for the body."""
        try:
            await self._prepare()
            while not await self._attempt():
                pass
            for name in self.lease.tokens:
                self.scope.by_name.setdefault(name, self)
            self.in_body = True
            _open.set((*open_blocks(), self))
            return self.target.value
        except BaseException as error:
            await self.end(error)
            raise

    async def _prepare(self) -> None:
        """Finds the transactions and leases that the caller has already, and starts the timeout."""
        enclosing = [block for block in open_blocks() if block.is_mine]
        joinable = (block for block in reversed(enclosing) if not block.scope.is_committing)
        self.outer = next(filter(self.target.joins, joinable), None)
        if self.outer is None:
            self._claim_target()
        else:
            self.scope = self.outer.scope
            self.is_reentry = self._names <= {n for b in self.scope.blocks for n in b.lease.tokens}
            self.target.join(self.outer.target)
        self.scope.blocks.append(self)

        if self._lock is None:
            self._source.check()
            self.lease = self._source
        else:
            self.lease = self._find_lease(enclosing)
        for block in open_blocks():
            if block.scope is not self.scope and self._names & block.scope.by_name.keys():
                self._limit_timeout()  # both targets may lead to the same database
        for record in uncommitted.find(self._names):
            await self._check_uncommitted(record)
        self._fence = self._new_fence(self.lease or self._source)

    def _claim_target(self) -> None:
        if self.target.is_pool:
            if not self.options.commit:
                raise TypeError(
                    f'lock "{self.name}": with commit=False, pass a session or connection that '
                    "you can commit after the block"
                )
            return
        user = _in_use.setdefault(id(self.target.identity), self)
        if user is not self and not (user.is_mine and user.scope.is_committing):
            raise InvalidArgument(
                f'lock "{self.name}": another task or thread has a transaction block on this '
                "session or connection. Give each task or thread its own, or pass a pool"
            )

    def _find_lease(self, enclosing: list[Block]) -> Any:
        """Returns the lease under which an enclosing transaction has these names, or None."""
        scopes = [self.scope, *(block.scope for block in enclosing)]
        holders = (scope.by_name.get(name) for scope in scopes for name in self._names)
        leases = [
            block.lease
            for block in filter(None, holders)
            if block.scope is self.scope
            or (block.lease.held and block._client in (None, self._client))
        ]
        for lease in leases:
            if self.is_reentry or self._names <= lease.tokens.keys():
                return lease
        if leases:
            raise InvalidArgument(
                f'lock "{self.name}": an enclosing transaction holds some of its names, so it '
                "would wait for itself. Take all names in the outermost block, with lock_all"
            )
        return None

    async def _check_uncommitted(self, record: uncommitted.UncommittedFence) -> None:
        """Finds out if the caller's open transaction still holds the row of an earlier block."""
        handle, is_open = record.handle(), record.is_open()
        if not any(self.target.identity is each for each in (record.target(), handle)):
            if is_open and record.owner == hash(self._owner):
                self._limit_timeout()
            return
        connection = await self.target.reopen(handle)
        if connection is None:
            return
        if connection.dialect == "postgresql":  # only this server can tell
            fence = record.fence
            try:
                await self.target.call(lambda: connection.run_procedure(fence, fence.verify(False)))
            except Unfenced:
                return
            is_open = True
        self._limit_timeout()
        if is_open and self._names <= record.lease.tokens.keys():
            self._earlier.append(record)

    def _limit_timeout(self) -> None:
        if self.options.timeout is None:
            self.options = self.options._replace(timeout=DEADLOCK_TIMEOUT)

    def _new_fence(self, source: Any) -> _native.Fence:
        timeout, evict_stale, _ = self.options
        return _native.Fence(source._native_for_fence(), timeout, evict_stale)

    async def _attempt(self) -> bool:
        """Acquires, begins and writes the fence. Returns False if that must be repeated."""
        if self.lease is None:
            await self._acquire()
        try:
            await self._begin()
        except Retry as retry:
            await self._undo(retry)
            await self.target.close()
            self.target.has_begun = False
            self.scope.connections.clear()
            if retry.release and self._acquired is not None:
                await self._release([self._acquired])
                self.lease = self._acquired = None
            sleep = asyncio.sleep if self.target.is_async else time.sleep
            await maybe_await(sleep(retry.delay))
            return False
        await self.target.call(lambda: self.target.before_body(self))
        if self._needs_savepoint():
            await self.target.call(self._set_savepoints)
        return True

    async def _acquire(self) -> None:
        timeout = 0 if self._earlier else self._fence.time_left()
        try:
            if self.target.is_async:
                self._acquired = await self._source.acquire_async(timeout=timeout)
            else:
                self._acquired = self._source.acquire(timeout=timeout)
        except LockTimeout:
            if not self._earlier:
                raise
        self.lease = self._acquired or self._earlier[0].lease

    async def _begin(self) -> None:
        self._must_undo = True
        if self.outer is not None:
            await self.target.call(self._join_outer)
            return
        try:
            await self.target.connect(self)
            await self.target.call(lambda: self.target.begin(self))
        except Exception as error:
            if not self.scope.connections and not isinstance(error, FencelockError):
                report_failure(self._fence, error)  # SQLite's BEGIN may find the database busy
            raise

    async def _join_outer(self) -> None:
        self.scope.check()
        for connection in () if self.is_reentry else self.scope.connections:
            try:
                await self.check_join(connection)
            except InvalidArgument as error:
                raise InvalidArgument(
                    f'lock "{self.name}": the transaction of lock "{self.scope.blocks[0].name}" is '
                    "open, and its snapshot may be older than this lock. Take both names at once, "
                    "with lock_all"
                ) from error
            try:
                await self._write(connection, "joined")
            except BaseException as error:
                self.scope.fail(error)  # a deadlock may have undone the outer block's writes
                raise

    def _needs_savepoint(self) -> bool:
        """Returns True if the transaction both began before the block and continues after it."""
        if self.outer is not None or self.target.has_outer_transaction:
            return True
        return not self.options.commit and not self.target.has_begun

    async def _set_savepoints(self) -> None:
        self.savepoint = f"fencelock_block_{len(self.scope.blocks)}"
        for connection in self.scope.connections:
            connection.check(self)
            await self.target.set_savepoint(self, connection)

    # The steps that targets call.

    @asynccontextmanager
    async def waiting_for_pool(self) -> AsyncIterator[float | None]:
        """Yields the time limit in seconds, and raises LockTimeout for an error after that time.

        It cancels an asynchronous wait. A blocking wait must apply the limit itself.
        """
        limit = self._fence.pool_timeout()
        started = time.monotonic()
        try:
            async with _python310.timeout(limit) if self.target.is_async else nullcontext():
                yield limit
        except Exception as error:
            # Timers may fire slightly early.
            if limit is not None and time.monotonic() - started > limit - 0.005:
                raise self.error("pool_timeout") from error
            raise

    async def check_join(self, connection: Connection) -> None:
        """Raises InvalidArgument if the open transaction may read from an older snapshot."""
        holds_rows = self._names <= connection.written.keys() or any(
            record.handle() is connection.handle for record in self._earlier
        )
        if not holds_rows and connection.may_have_old_snapshot():
            fence = self._new_fence(self.lease)
            await connection.run_procedure(fence, fence.check_join(connection.dialect))

    async def add(self, connection: Connection, start: Start) -> None:
        """Writes the fences of all open blocks in the transaction of a connection."""
        self.scope.connections.append(connection)
        for block in self.scope.blocks:
            if not block.is_reentry:
                await block._write(connection, start)
            if block.savepoint is not None:
                await block.target.set_savepoint(block, connection)

    async def _write(self, connection: Connection, start: Start) -> None:
        # A fence counts the retries of the entry, but can only describe one successful write.
        fence = self._new_fence(self.lease) if self._has_written else self._fence
        await connection.write(fence, self.lease, start)
        self._has_written = True

    # Leaving.

    async def exit(self, error: BaseException | None) -> None:
        """Commits unless the body has raised ``error``, and ends the block."""
        try:
            if error is None:
                await self.target.call(self._complete)
        except BaseException as failure:
            await self.end(failure)
            raise
        await self.end(error)

    async def _complete(self) -> None:
        scope = self.scope
        scope.check()
        await self.target.after_body(self)
        if self.savepoint is None:
            await scope.verify()
        else:
            await self._release_savepoints()
        if self.outer is None and self.options.commit:
            scope.is_committing = True
            with running_callbacks((each._client, each.lease) for each in scope.by_name.values()):
                await self.target.commit()
        self._must_undo = False

    async def _release_savepoints(self) -> None:
        """This also proves that the fence is in place, because the savepoint is younger."""
        try:
            for connection in self.scope.connections:
                await self.target.release_savepoint(self, connection)
        except Exception as error:
            if describe(error)[0] == _IN_FAILED_TRANSACTION:
                raise self.failed_statement_error() from error
            raise self.scope.fail(self.error("ended")) from error

    async def end(self, error: BaseException | None) -> None:
        """Undoes the work after an error, and releases. Call it again if it was interrupted."""
        if isinstance(error, GeneratorExit) and self.target.is_async and not self.is_mine:
            self._leave()  # the task is being collected, so it can't wait
            return
        try:
            if error is not None:
                await self._undo(error)
        except BaseException as interruption:
            if not self.target.is_async:  # a cancellation doesn't stop the rollback
                await self._undo(interruption)
            raise
        finally:
            leases = self._leave()
            await self.target.close()
        await self._release(leases)
        self.has_ended = True

    async def _undo(self, error: BaseException) -> None:
        async def roll_back_to_savepoint() -> None:
            await self.target.roll_back_to_savepoint(self)
            self._must_undo = False

        if self._must_undo and self.in_body and self.savepoint is not None:
            await clean_up(lambda: self.target.call(roll_back_to_savepoint), self.target.is_async)
        if self._must_undo and (self.in_body or self.target.has_begun):
            if self.outer is None:
                with suppress(Exception):  # the caller must see the first error
                    await self.target.roll_back(self, error)
                self.scope.connections.clear()
            else:
                text = "its nested block failed, and the database can't undo only that part"
                cure = "Catch the error outside the outermost block"
                self.scope.fail(Unfenced(f'lock "{self.name}": {text}. {cure}')).__cause__ = error
        self._must_undo = False

    def _leave(self) -> list[Any]:
        """Unregisters the block. Starts to release its leases, and returns them."""
        scope = self.scope
        if self in scope.blocks:
            scope.blocks.remove(self)
        _open.set(open_blocks())
        if _in_use.get(id(self.target.identity)) is self:
            del _in_use[id(self.target.identity)]
        leases = [] if self._acquired is None else [self._acquired]
        if self.outer is None:
            leases += scope.acquired
            scope.by_name.clear()
            if self.target.has_outer_transaction or not scope.is_committing:
                for connection in scope.connections:
                    self.remember_fences(connection)
        elif self.in_body and scope.blocks:
            scope.acquired += leases
            return []
        for lease in leases:
            with suppress(FencelockError):
                lease._abandon()
        return leases

    def remember_fences(self, connection: Connection) -> None:
        """Records the fences in a transaction that stays open after the block."""
        if connection.dialect == "sqlite" or not connection.written:
            return  # a holder that finds SQLite busy gives its lock back
        target, handle = map(uncommitted.reference, (self.target.identity, connection.handle))
        owner, is_open = hash(self._owner), connection.track_transaction()
        for fence, lease in set(connection.written.values()):
            uncommitted.remember(
                uncommitted.UncommittedFence(lease, fence, owner, target, handle, is_open)
            )

    async def _release(self, leases: list[Any]) -> None:
        """Only logs errors, because an error would make the caller repeat a valid commit."""
        for lease in leases:
            try:
                await lease.release_async() if self.target.is_async else lease.release()
            except (Closed, Forked):
                pass
            except FencelockError as error:
                _log.warning("the release after a transaction failed: %s", error)
