"""G9: a forked child can't use the parent's leases, and its clients connect again."""

import subprocess
import sys
from pathlib import Path

import pytest

import fencelock
from conftest import server_url
from support import Program

pytestmark = pytest.mark.slow

PRELUDE = """
import asyncio, multiprocessing, os, sys, threading, time, warnings
warnings.simplefilter("ignore", DeprecationWarning)  # fork with threads; that is what we test
import fencelock
url, name = sys.argv[1:]
client = fencelock.connect(url)
lock = client.lock(name, ttl=3.0)

def assert_child_succeeds(pid):
    _, status = os.waitpid(pid, 0)
    assert status == 0, status

def forked(call):
    try:
        call()
    except fencelock.Forked:
        return
    raise AssertionError(f"{call} did not raise Forked")
"""


def run(code: str, url: str, name: str) -> None:
    with Program(PRELUDE + code, url, name) as program:
        program.end()


def test_g9_the_child_touches_nothing(shared_url: str, name: str) -> None:
    code = """
rlock = client.rlock(name + "/r")
rlock.acquire()
lease = lock.acquire()
lost = lease.lost
owner = lease.owner
pid = os.fork()
if pid == 0:
    assert not lease.held and lease.remaining == 0
    assert lease.token and lease.name == name  # plain facts
    for call in (
        lease.check, lease.renew, lease.release, lease.__enter__, lost.is_set, lost.wait,
        lambda: asyncio.run(lease.release_async()), lambda: asyncio.run(lost.wait_async()),
    ):
        forked(call)
    assert not rlock.held
    time.sleep(3.1)  # past its deadline as well
    assert not lease.held
    del lease
    del lock
    with client:
        pass
    del client
    sys.exit()
assert_child_succeeds(pid)
assert lease.held
assert client.inspect(name).owner == owner
assert not lost.wait(3.1)
lease.release()
"""
    run(code, shared_url, name)


def test_g9_leaving_a_block_in_the_child(shared_url: str, name: str) -> None:
    code = """
pid = None
with lock as lease:
    with lock.acquire(timeout=0.0) if pid else lease:
        pid = os.fork() if pid is None else pid
        if pid:
            assert_child_succeeds(pid)
            assert lease.held and client.inspect(name).owner == lease.owner
if pid == 0:
    async def main():
        async with client:
            pass
    asyncio.run(main())
    os._exit(0)
assert not lock.locked()
"""
    run(code, shared_url, name)


def test_g9_the_child_cancels_no_call_of_the_parent(fork_url: str, name: str) -> None:
    # A thread of the parent may have held a mutex of the engine during the fork, so this could
    # hang.
    code = """
stop = False
def work(number):
    mine = client.lock(f"{name}/{number}")
    while not stop:
        with mine:
            pass
threads = [threading.Thread(target=work, args=(n,)) for n in range(3)]
for thread in threads:
    thread.start()
completions = fencelock._native.Completions()
with lock as lease:
    for _ in range(200):
        calls = [lease._native.watch.wait_lost(None) for _ in range(20)]
        for call in calls:
            call.start(completions)
        pid = os.fork()
        for call in calls:
            call.cancel()
        if pid == 0:
            os._exit(0)
        assert_child_succeeds(pid)
stop = True
for thread in threads:
    thread.join()
"""
    run(code, fork_url, name)


@pytest.mark.skipif(sys.platform == "darwin", reason="a child doesn't inherit the loop's kqueue")
def test_g9_a_child_that_leaves_an_event_loop_reads_no_reply_for_its_parent(
    fork_url: str, name: str
) -> None:
    code = """
# This is a plain callback, because asyncio hangs if a child leaves the task that forked it.
def fork():
    global tasks
    tasks = asyncio.all_tasks()  # asyncio forgets them in the child
    pid = os.fork()
    if pid == 0:
        sys.exit()
    assert_child_succeeds(pid)

async def work():
    locks = [client.lock(f"{name}/{number}") for number in range(10)]
    for _ in range(10):
        acquiring = [asyncio.ensure_future(lock.acquire_async()) for lock in locks]
        asyncio.get_running_loop().call_soon(fork)  # by then, the requests are in flight
        leases = await asyncio.gather(*acquiring)
        assert [lease.name for lease in leases] == [lock.name for lock in locks]
        for lease in leases:
            await lease.release_async()

with asyncio.Runner() as runner:
    try:
        runner.run(work())
    except SystemExit:  # the child runs the loop again, to cancel its tasks
        for task in tasks:
            task.cancel()
        runner.get_loop().run_until_complete(asyncio.gather(*tasks, return_exceptions=True))
"""
    run(code, fork_url, name)


@pytest.mark.skipif(sys.platform == "darwin", reason="a child doesn't inherit the loop's kqueue")
def test_g9_a_child_on_its_parents_event_loop_gets_an_error_and_keeps_no_lock(
    fork_url: str, name: str
) -> None:
    code = """
import signal

async def block():
    async with lock:
        pass

async def block_of_a_lease():
    async with lock.acquire():
        pass

async def release():
    await lock.acquire().release_async()

def release_from_outside_the_loop():
    return lock.acquire().release_async()

loop = asyncio.new_event_loop()
for work in block, block_of_a_lease, release, release_from_outside_the_loop:
    loop.run_until_complete(block())
    pid = os.fork()
    if pid == 0:
        signal.alarm(20)  # ends a child that hangs
        try:
            loop.run_until_complete(work())
        except fencelock.Unsupported as error:
            assert "asyncio.run" in str(error), error
            asyncio.run(block())  # this would wait for a lease that was left behind
            os._exit(0)
        os._exit(1)
    assert_child_succeeds(pid)
loop.close()
"""
    run(code, fork_url, name)


def test_g9_the_parents_client_and_locks_work_in_the_child(fork_url: str, name: str) -> None:
    code = """
rlock = client.rlock(name + "/r")
with lock as lease, rlock:
    for number in range(3):
        pid = os.fork()
        if pid == 0:
            assert lock.try_acquire() is None and rlock.try_acquire() is None
            own = client.lock(name + "/child", ttl=3.0)
            with own as held:
                assert not held.lost.wait(0 if number else 1.8)
                assert f"pid={os.getpid()} " in client.inspect(own.name).metadata
            async def main():
                async with own as held:
                    assert held.held
            asyncio.run(main())
            forgotten = own.acquire()  # its exit releases it
            sys.exit()
        assert_child_succeeds(pid)
        assert not client.lock(name + "/child").locked()
        assert lease.held
client.close()
pid = os.fork()
if pid == 0:
    try:
        lock.acquire()
    except fencelock.Closed:
        sys.exit()
assert_child_succeeds(pid)
"""
    run(code, fork_url, name)


@pytest.mark.parametrize("same", [True, False])
def test_g9_a_new_client_in_the_child_works(fork_url: str, name: str, same: bool) -> None:
    code = f"""
lease = lock.acquire()
for number in range(3):
    pid = os.fork()
    if pid == 0:
        child = fencelock.connect(url if {same} else "memory:")
        own = child.lock(name + "/child", ttl=3.0)
        with own as held:
            assert not held.lost.wait(0 if number else 1.8)
            assert held.held
        async def main():
            async with own as held:
                assert held.held
        asyncio.run(main())
        if {same}:
            assert child.inspect(name).owner == lease.owner
        forgotten = own.acquire()  # its exit releases it
        sys.exit()
    assert_child_succeeds(pid)
    assert not client.lock(name + "/child").locked()
assert lease.held
"""
    run(code, fork_url, name)


def test_g9_a_new_zookeeper_client_in_the_child_fails_at_once(name: str) -> None:
    code = """
lease = lock.acquire()
pid = os.fork()
if pid == 0:
    start = time.monotonic()
    for call in lambda: fencelock.connect(url), client.lock("other").acquire:
        try:
            call()
        except fencelock.Unsupported as error:
            assert "fork" in str(error)
        else:
            raise AssertionError("connected")
    assert time.monotonic() - start < 4
    with fencelock.connect("memory:").lock(name):
        sys.exit()
assert_child_succeeds(pid)
assert lease.held
"""
    run(code, server_url("zookeeper"), name)


def test_g9_fork_while_threads_work(fork_url: str, name: str) -> None:
    code = """
stop = False
def work(number):
    mine = client.lock(f"{name}/{number % 2}")
    while not stop:
        with mine:
            pass
threads = [threading.Thread(target=work, args=(n,)) for n in range(4)]
for thread in threads:
    thread.start()
for number in range(30):
    pid = os.fork()
    if pid == 0:
        with lock:
            pass
        if number % 3 == 0:
            with fencelock.connect(url).lock(name):
                pass
        sys.exit() if number % 2 else os._exit(0)
    assert_child_succeeds(pid)
stop = True
for thread in threads:
    thread.join()
"""
    run(code, fork_url, name)


@pytest.mark.parametrize("method", ["fork", "spawn", "forkserver"])
def test_g9_multiprocessing(fork_url: str, name: str, method: str) -> None:
    code = f"""
import fencelock, multiprocessing, sys, warnings
warnings.simplefilter("ignore", DeprecationWarning)

def work(url, name, number):
    global client, forgotten
    if "client" not in globals():  # else it is the parent's
        client = fencelock.connect(url)
    with client.lock(name):
        pass
    forgotten = client.lock(f"{{name}}/{{number}}").acquire()

if __name__ == "__main__":
    url, name = sys.argv[1:]
    client = fencelock.connect(url)
    context = multiprocessing.get_context("{method}")
    processes = [context.Process(target=work, args=(url, name, n)) for n in range(3)]
    for process in processes:
        process.start()
    for process in processes:
        process.join()
        assert process.exitcode == 0
    for number in range(3):
        assert not client.lock(f"{{name}}/{{number}}").locked()
"""
    # spawn and forkserver import the main module, so it must be a file.
    wrapper = f"""
import pathlib, runpy, subprocess, sys, tempfile
with tempfile.TemporaryDirectory() as folder:
    file = pathlib.Path(folder, "program.py")
    file.write_text({code!r})
    sys.exit(subprocess.call([sys.executable, file, *sys.argv[1:]]))
"""
    with Program(wrapper, fork_url, name) as program:
        program.end()


def test_g9_a_child_does_not_continue_the_turn_of_its_parent(fork_url: str, name: str) -> None:
    code = """
lock = client.lock(name)
lease = lock.acquire()
waiter = threading.Thread(target=lambda: lock.acquire().release())
waiter.start()
pid = os.fork()
if pid == 0:
    forked(lease.release)
    del lease
    assert lock.try_acquire() is None
    os._exit(0)
assert_child_succeeds(pid)
lease.release()
waiter.join()
"""
    run(code, fork_url, name)


@pytest.mark.parametrize("lazy", [False, True])
def test_g9_a_child_can_wait_on_macos_after_its_parent_has_waited(
    redis_url: str, name: str, lazy: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if sys.platform == "linux":
        source, model = Path(__file__).with_name("macos_parker.c"), tmp_path / "macos_parker.so"
        subprocess.run(["cc", "-shared", "-fPIC", source, "-o", model], check=True)
        monkeypatch.setenv("LD_PRELOAD", str(model))
    code = f"""
client = fencelock.connect(url, lazy={lazy})
with client.lock(name):
    pid = os.fork()
    if pid == 0:
        try:
            client.lock(name).acquire(timeout=0.2)
        except fencelock.LockTimeout:
            os._exit(0)
        os._exit(1)
    assert_child_succeeds(pid)
"""
    run(code, redis_url, name)


@pytest.mark.parametrize("scheme", ["redis", "mongodb", "zookeeper"])
def test_g9_an_unused_lazy_client_starts_no_thread(scheme: str, name: str) -> None:
    code = """
import asyncio, os, sys, warnings, fencelock
warnings.simplefilter("error")
url, name = sys.argv[1:]

async def start_and_stop():
    async with await fencelock.connect_async(url, lazy=True) as unused:
        pass
    return unused

with fencelock.connect(url, lazy=True) as closed:
    pass
assert closed.closed and asyncio.run(start_and_stop()).closed
client = fencelock.connect(url, lazy=True)
lock = client.lock(name)
assert not client.stats() and len(os.listdir("/proc/self/task")) == 1
if os.fork() == 0:
    lock.acquire().release()
    os._exit(0)
assert os.wait()[1] == 0
lock.acquire()
"""
    with Program(code, server_url(scheme), name) as program:
        program.end()
    with fencelock.connect(server_url(scheme)) as client:
        assert client.inspect(name).state == "free", "the exit releases"
