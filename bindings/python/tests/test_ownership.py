"""Only the task or thread that acquired a lock can release it without the lease."""

import asyncio
import gc
import inspect
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from fencelock import Client, InvalidArgument, Lease, Lock, LockTimeout, NotOwner
from support import HANG_TIMEOUT

pytestmark = pytest.mark.parametrize("url", ["memory"], indirect=True)

FORMS: dict[str, Callable[[Client], Lock]] = {
    "lock": lambda client: client.lock("a"),
    "rlock": lambda client: client.rlock("a"),
    "lock_all": lambda client: client.lock_all(["a", "b"]),
    "reader": lambda client: client.lock("a", shared=True),
    "semaphore": lambda client: client.lock("a", limit=2),
}
ACQUIRES = ["acquire", "try_acquire", "acquire_async", "try_acquire_async"]


@pytest.fixture(params=FORMS)
def lock(request: pytest.FixtureRequest, client: Client) -> Lock:
    return FORMS[request.param](client)


async def call(step: Callable[[], Any]) -> Any:
    result = step()
    return await result if inspect.iscoroutine(result) else result


def in_new_task(step: Callable[[], Any]) -> Any:
    """Runs a step in its own task, as a notebook runs a cell."""
    return asyncio.run(call(step))


def in_new_thread(step: Callable[[], Any]) -> Any:
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(in_new_task, step).result()


@pytest.mark.parametrize("acquire", ACQUIRES)
@pytest.mark.parametrize("elsewhere", [in_new_task, in_new_thread])
def test_g6_only_the_lease_releases_after_its_task_has_ended(
    lock: Lock, acquire: str, elsewhere: Any
) -> None:
    lease = in_new_task(getattr(lock, acquire))
    for release in lock.release, lock.release_async:
        with pytest.raises(NotOwner):
            elsewhere(release)
        with pytest.raises(NotOwner):
            release()
    assert lease.held
    elsewhere(lease.release)
    assert not lock.locked()


def test_g6_another_thread_cannot_end_one_of_several_blocks(client: Client) -> None:
    lock = client.lock("a", shared=True)
    with lock as first, lock as second:
        with pytest.raises(InvalidArgument, match=r'^lock "a": this block was entered in another'):
            in_new_thread(lambda: lock.__exit__(None, None, None))
        assert first.held and second.held


@pytest.mark.parametrize("remedy", ["release", "release_async"])
def test_the_error_begins_with_its_usual_causes_and_names_a_safe_remedy(
    lock: Lock, remedy: str
) -> None:
    lease = in_new_task(lock.acquire)
    with pytest.raises(NotOwner) as error:
        in_new_task(lock.release)
    text = str(error.value)
    assert text.startswith(f'lock "{lock.name}": it was already released, or its acquire failed.')
    assert f"lease.{remedy}()" in text
    assert "force_release" not in text  # after a failed acquire, that would break a rival's lock
    in_new_task(getattr(lease, remedy))
    assert not lock.locked()


@pytest.mark.parametrize("wrap", [asyncio.gather, asyncio.shield, asyncio.create_task])
def test_g6_the_finally_of_a_failed_job_never_frees_the_lease_of_a_helper(
    lock: Lock, wrap: Any
) -> None:
    leases: list[Lease] = []

    async def helper() -> None:
        leases.append(await lock.acquire_async(timeout=0))

    async def main() -> None:
        await wrap(helper())
        with pytest.raises(NotOwner):
            try:
                await wrap(helper())
            except LockTimeout:
                pass
            finally:
                await lock.release_async()
        assert all(lease.held for lease in leases)

    asyncio.run(main())


WRAPPERS: dict[str, Callable[[Any], Any]] = {
    "wait_for": lambda coroutine: asyncio.wait_for(coroutine, HANG_TIMEOUT),
    "gather": asyncio.gather,
    "shield": asyncio.shield,
    "create_task": asyncio.create_task,
}


@pytest.mark.parametrize("acquire", ["acquire_async", "try_acquire_async"])
@pytest.mark.parametrize("wrapper", WRAPPERS)
def test_the_caller_owns_an_acquire_that_another_task_awaits(
    lock: Lock, acquire: str, wrapper: str
) -> None:
    async def main() -> None:
        await WRAPPERS[wrapper](getattr(lock, acquire)())
        assert lock.held
        await WRAPPERS[wrapper](lock.release_async())

    asyncio.run(main())
    assert not lock.locked()


@pytest.mark.parametrize("wrapper", WRAPPERS)
def test_another_task_owns_an_acquire_that_a_decorator_calls_there(
    lock: Lock, wrapper: str
) -> None:
    async def retrying() -> Lease:
        return await lock.acquire_async()

    async def main() -> None:
        result = await WRAPPERS[wrapper](retrying())
        lease = result[0] if wrapper == "gather" else result
        if wrapper == "wait_for":  # it starts no task
            await lock.release_async()
        else:
            with pytest.raises(NotOwner):
                await lock.release_async()
            await lease.release_async()

    asyncio.run(main())
    assert not lock.locked()


@pytest.mark.parametrize("acquire", ACQUIRES)
def test_a_lease_that_a_task_forgets_warns_although_its_lock_lives(
    lock: Lock, acquire: str, caplog: pytest.LogCaptureFixture
) -> None:
    gc.collect()  # the leases of earlier tests may warn too
    caplog.clear()
    assert in_new_task(getattr(lock, acquire))
    gc.collect()  # frees the task
    gc.collect()  # frees the holds of a reentrant lock
    # The log's thread may still deliver the losses of earlier tests, which use the same name.
    (line,) = [line for line in caplog.messages if not line.startswith("lease lost")]
    assert f'"{lock.name}" stays held' in line
    assert lock.locked()
