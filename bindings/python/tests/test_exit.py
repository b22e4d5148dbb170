"""Tests of a process that ends while calls are in flight. It ends quickly and quietly with code 0,
and releases its leases."""

import signal
import socket
import time
from contextlib import ExitStack

import pytest

import fencelock
from support import HANG_TIMEOUT, Program, RedisServer, wait_until

pytestmark = pytest.mark.slow

PRELUDE = """
import asyncio, atexit, sys, threading, time
import fencelock
url, name = sys.argv[1:]
client = fencelock.connect(url)
lock = client.lock(name, ttl=10)

@atexit.register
def last():
    print(time.monotonic(), flush=True)

def daemon(target):
    threading.Thread(target=target, daemon=True).start()

def queued():
    while not client.inspect(name).queue:
        time.sleep(0.001)
"""

CASES = {
    "a held lease": "lease = lock.acquire()",
    "a held lease in a cycle": "lease = [lock.acquire()]; lease.append(lease)",
    "a forgotten lease": """
import logging
logging.getLogger("fencelock").addHandler(logging.NullHandler())
logging.getLogger("fencelock").propagate = False
lock.acquire()
""",
    "a renewal": """
leases = [client.lock(f"{name}/{n}", ttl=4.5).acquire() for n in range(50)]
time.sleep(1.5)  # a third of the ttl: the first renewal
lease = lock.acquire()
""",
    "a wait in a daemon thread": """
lease = lock.acquire()
for _ in range(3):
    daemon(lock.acquire)
queued()
""",
    "a daemon thread that goes on": """
def work():
    while True:
        with client.lock(name + "/other"):
            pass
for _ in range(3):
    daemon(work)
lease = lock.acquire()
time.sleep(0.05)
""",
    "waits for a loss": """
lease = lock.acquire()
daemon(lease.lost.wait)
time.sleep(0.05)
""",
    "a task that waits": """
async def main():
    global lease
    lease = await lock.acquire_async()
    asyncio.ensure_future(lock.acquire_async())
    while not (await client.inspect_async(name)).queue:
        pass
asyncio.run(main())
""",
    "a loop that just ends": """
async def main():
    global lease, wait
    lease = await lock.acquire_async()
    wait = lock.acquire_async(timeout=600)
    wait.send(None)
    while not (await client.inspect_async(name)).queue:
        pass
loop = asyncio.new_event_loop()
loop.run_until_complete(main())
loop.close()
""",
    "a loop in a daemon thread": """
ready = threading.Event()
async def main():
    async with lock:
        ready.set()
        await asyncio.sleep(60)
daemon(lambda: asyncio.run(main()))
ready.wait()
""",
    "sys.exit inside a block": """
with lock as lease:
    sys.exit()
""",
    "a closed client": """
import logging
logging.getLogger("fencelock").addHandler(logging.NullHandler())
lease = lock.acquire()
client.close()
""",
    "a reentrant lock": "lease = client.rlock(name).acquire()",
    "a warning in flight": """
import logging
logging.getLogger("fencelock").addHandler(logging.NullHandler())
logging.getLogger("fencelock").propagate = False
lost = client.lock(name + "/lost", ttl=0.1, renew=False).acquire()
lost.lost.wait()
lease = lock.acquire()
""",
    "use at exit": """
lease = lock.acquire()
def late():
    lease.renew()
    lease.release()
    with fencelock.connect("memory:") as own, own.lock("a"):
        lock.acquire()
# This is registered before the first connect, so it runs after fencelock's handler.
at_end.append(late)
""",
}


@pytest.mark.parametrize("case", CASES)
def test_g7_exit_is_quick_and_quiet_and_releases(shared_url: str, name: str, case: str) -> None:
    prelude = PRELUDE
    if case == "use at exit":
        prelude = (
            """
import atexit
at_end = []
atexit.register(lambda: at_end[0]())
"""
            + PRELUDE
        )
    with fencelock.connect(shared_url) as client:
        with Program(prelude + CASES[case], shared_url, name) as program:
            output = program.end()
            ended = time.monotonic()
        assert ended - float(output.split()[-1]) < 2.5

        def released() -> bool:
            info = client.inspect(name)
            return info.state == "free" and not info.queue

        wait_until(released, limit=5)  # without a release, the ttl of 10 s would have to pass


# The work only ends when the test says so, while the program is exiting.
WORK_DURING_EXIT = """
import atexit, multiprocessing, os, sys, threading
holding, done = threading.Event(), threading.Event()

def work():
    with fencelock.connect(sys.argv[1]).lock(sys.argv[2], ttl=600).acquire():
        holding.set()
        os.read(0, 1)
        done.set()

def wait_for_work():
    print("exiting", flush=True)
    done.wait()

def start(daemon):
    threading.Thread(target=work, daemon=daemon).start()
    holding.wait()

def child():
    os.dup2(stdin, 0)
    start(daemon=False)
    threading.Thread(target=lambda: (threading.main_thread().join(), wait_for_work())).start()
"""
EXITS = {
    "an exit function": "atexit.register(wait_for_work); import fencelock; start(daemon=True)",
    "a child of multiprocessing": """
import fencelock
stdin = os.dup(0)
multiprocessing.get_context("fork").Process(target=child).start()
""",
}


@pytest.mark.parametrize("case", EXITS)
def test_g13_the_exit_releases_last(shared_url: str, name: str, case: str) -> None:
    code = WORK_DURING_EXIT + EXITS[case]
    with fencelock.connect(shared_url) as client, Program(code, shared_url, name) as program:
        assert program.line() == "exiting"
        with pytest.raises(fencelock.LockTimeout):
            client.lock(name).acquire(timeout=1)
        program.say("")
        program.end()
        client.lock(name).acquire(timeout=HANG_TIMEOUT).release()


DAEMON_IN_A_CHILD = """
import multiprocessing, sys, threading
import fencelock
client, name = fencelock.connect(sys.argv[1]), sys.argv[2]

def daemon(target):
    threading.Thread(target=target, daemon=True).start()

def work(entered):
    with client.lock(name, ttl=600):
        entered.set()
        threading.Event().wait()

def locking():
    entered = threading.Event()
    daemon(lambda: work(entered))
    entered.wait()
    daemon(client.lock(name + "/taken").acquire)
    while not client.inspect(name + "/taken").queue:
        pass

def idle():
    global lease
    daemon(threading.Event().wait)
    lease = client.lock(name, ttl=600).acquire()

multiprocessing.get_context("fork").Process(target=globals()[sys.argv[3]]).start()
"""


def test_g13_a_forked_child_leaves_the_lease_of_a_daemon_thread_but_ends_its_waits(
    redis_url: str, name: str
) -> None:
    with fencelock.connect(redis_url) as client, client.lock(name + "/taken"):
        with Program(DAEMON_IN_A_CHILD, redis_url, name, "locking") as program:
            _, errors = program.process.communicate(timeout=HANG_TIMEOUT)
        assert client.inspect(name).state == "held"
        assert "closed while it holds locks" in errors
        assert not client.inspect(name + "/taken").queue
        client.force_release(name)


def test_g13_a_forked_child_releases_next_to_a_daemon_thread_without_locks(
    redis_url: str, name: str
) -> None:
    with Program(DAEMON_IN_A_CHILD, redis_url, name, "idle") as program:
        assert program.process.wait(HANG_TIMEOUT) == 0
    with fencelock.connect(redis_url) as client:
        client.lock(name).acquire(timeout=HANG_TIMEOUT).release()


# The job waits for longer than the exit ever lets a wait continue.
LAST_JOB = """
import atexit, sys, threading, time
IMPORT

def work():
    with client.lock("a", timeout=TIMEOUT):
        print("done")

@atexit.register
def finish():
    time.sleep(6.5)
    lease.release()
    worker.join()

client = fencelock.connect("memory:")
lease = client.lock("a").acquire()
(worker := threading.Thread(target=work, daemon=True)).start()
"""
LAZY_IMPORTS = {
    "lazy import": "lazy import fencelock",
    "all lazy": "sys.set_lazy_imports('all')\nimport fencelock",
}


def test_g13_an_exit_function_finishes_the_last_job_after_a_lazy_import() -> None:
    with ExitStack() as stack:
        programs = [
            stack.enter_context(Program(LAST_JOB.replace("IMPORT", line).replace("TIMEOUT", limit)))
            for line in LAZY_IMPORTS.values()
            for limit in ("None", "60")
        ]
        assert [program.end() for program in programs] == ["done\n"] * 4


@pytest.mark.parametrize("how", LAZY_IMPORTS)
def test_g13_an_exit_function_gets_warnings_and_errors_after_a_lazy_import(how: str) -> None:
    code = f"""
import atexit, logging, queue, sys, threading
{LAZY_IMPORTS[how]}
warnings = queue.Queue()
logging.getLogger("fencelock").addFilter(lambda record: warnings.put(record.getMessage()))

def campaign():
    try:
        client.lock("a").acquire()
    except fencelock.Closed:
        print("closed")

@atexit.register
def finish():
    lost = client.lock("b", ttl=0.5, renew=False).acquire()
    print(warnings.get(timeout=10).split(":")[0].split(" (")[0])
    client.close()
    follower.join()

client, leader = fencelock.connect("memory:x"), fencelock.connect("memory:x")
lease = leader.lock("a").acquire()
(follower := threading.Thread(target=campaign, daemon=True)).start()
"""
    with Program(code) as program:
        assert program.end().splitlines() == ["lease lost", "closed"]


FIRST_USE = """
import atexit, multiprocessing, os, sys, threading, warnings
lazy import fencelock
warnings.simplefilter("ignore", DeprecationWarning)

def use():
    global lease
    lease = fencelock.connect(sys.argv[1]).lock(sys.argv[2], ttl=600).acquire()
    print("held", flush=True)

def in_child(target):
    multiprocessing.get_context("fork").Process(target=target).start()
"""
FIRST_USES = {
    "exit function": "atexit.register(use)",
    "thread": "threading.Thread(target=use).start()",
    "fork": "os.wait() if os.fork() else use()",
    "child": "in_child(use)",
    "exit function of a child": "in_child(lambda: atexit.register(use))",
    "fork handler of a child": "os.register_at_fork(after_in_child=use); in_child(use_another)",
    "all lazy": "sys.set_lazy_imports('all'); use()",
}


@pytest.mark.parametrize("case", FIRST_USES)
def test_g13_the_exit_releases_after_a_first_import_at_any_moment(
    shared_url: str, name: str, case: str
) -> None:
    another = "def use_another(): fencelock.connect('memory:').lock('a').acquire().release()\n"
    with Program(FIRST_USE + another + FIRST_USES[case], shared_url, name) as program:
        assert program.end() == "held\n"
    with fencelock.connect(shared_url) as client:
        assert not client.lock(name).locked()


@pytest.mark.parametrize("imports", ["import fencelock", ""], ids=["after import", "before import"])
def test_g13_an_exit_function_can_drain_threads_that_wait(
    shared_url: str, name: str, imports: str
) -> None:
    code = f"""
import atexit, queue, sys, threading, time
{imports}
jobs = queue.Queue()
atexit.register(jobs.join)
import fencelock
lock = fencelock.connect(sys.argv[1]).lock(sys.argv[2])

def work():
    jobs.get()
    with lock:
        time.sleep(0.3)
        print("done")
    jobs.task_done()

lock.acquire().release()
for job in range(3):
    jobs.put(job)
    threading.Thread(target=work, daemon=True).start()
"""
    with Program(code, shared_url, name) as program:
        assert program.end().split() == ["done"] * 3


def test_g7_an_exit_by_ctrl_c_releases(shared_url: str, name: str) -> None:
    code = PRELUDE + "lease = lock.acquire(); raise KeyboardInterrupt"
    with fencelock.connect(shared_url) as client, Program(code, shared_url, name) as program:
        assert program.process.wait(HANG_TIMEOUT) == -signal.SIGINT
        wait_until(lambda: not client.lock(name).locked(), limit=5)


def test_g7_exit_from_many_daemon_threads_20_times(shared_url: str, name: str) -> None:
    code = (
        PRELUDE
        + """
def work(number):
    mine = client.lock(f"{name}/{number % 3}", ttl=1)
    while True:
        with mine:
            pass
async def main(number):
    while True:
        lease = await client.lock(f"{name}/{number}").acquire_async(timeout=60)
        await lease.release_async()
for number in range(4):
    daemon(lambda number=number: work(number))
    daemon(lambda number=number: asyncio.run(main(number)))
time.sleep(0.05)
"""
    )
    for _ in range(20):
        with Program(code, shared_url, name) as program:
            program.end()


def test_exit_while_connecting_to_a_silent_server(name: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"redis://127.0.0.1:{silent.getsockname()[1]}/"
        code = """
import atexit, sys, threading, time
import fencelock
threading.Thread(target=fencelock.connect, args=(sys.argv[1],), daemon=True).start()
sys.stdin.readline()
atexit.register(lambda: print(time.monotonic(), flush=True))
"""
        with Program(code, url) as program:
            connection, _ = silent.accept()
            program.say("now")
            output = program.end()
            assert time.monotonic() - float(output) < 3
            connection.close()


def test_an_uncaught_exception_is_printed_as_usual(shared_url: str, name: str) -> None:
    with Program(PRELUDE + "with lock:\n    raise KeyError('mine')", shared_url, name) as program:
        program.process.wait(HANG_TIMEOUT)
        assert program.process.returncode == 1
        assert program.process.stderr is not None
        errors = program.process.stderr.read()
        assert errors.count("Traceback") == 1 and errors.endswith("KeyError: 'mine'\n")
    with fencelock.connect(shared_url) as client:
        assert not client.lock(name).locked()


WAITING = (
    PRELUDE
    + """
def state(*_):
    return client.inspect(name)
try:
    WAIT
except KeyboardInterrupt:
    print(time.monotonic(), flush=True)
while client.inspect(name).queue:
    time.sleep(0.001)
print("empty", flush=True)
"""
)

WAITS = {
    "with": "with lock: raise AssertionError",
    "acquire": "lock.acquire()",
    "acquire with a limit": "lock.acquire(timeout=60)",
    "rlock": "client.rlock(name).acquire()",
    "asyncio": "asyncio.run(lock.acquire_async())",
}


@pytest.mark.parametrize("wait", WAITS)
def test_g7_ctrl_c_while_waiting(shared_url: str, name: str, wait: str) -> None:
    code = WAITING.replace("WAIT", WAITS[wait])
    with fencelock.connect(shared_url) as client, client.lock(name) as lease:
        with Program(code, shared_url, name) as program:
            wait_until(lambda: client.inspect(name).queue)
            time.sleep(0.2)  # well inside the wait
            sent = time.monotonic()
            program.send(signal.SIGINT)
            assert float(program.line()) - sent < 2
            assert program.line() == "empty"
            program.end()
        assert lease.held
    assert client.closed


def test_g7_ctrl_c_while_waiting_for_a_loss(shared_url: str, name: str) -> None:
    code = (
        PRELUDE
        + """
lease = lock.acquire()
print("waiting", flush=True)
try:
    lease.lost.wait()
except KeyboardInterrupt:
    print(time.monotonic(), flush=True)
assert lease.held
lease.release()
"""
    )
    with Program(code, shared_url, name) as program:
        assert program.line() == "waiting"
        time.sleep(0.2)
        sent = time.monotonic()
        program.send(signal.SIGINT)
        assert float(program.line()) - sent < 2
        program.end()


def test_a_signal_handler_that_returns_does_not_end_the_wait(shared_url: str, name: str) -> None:
    code = (
        PRELUDE
        + """
import signal
signal.signal(signal.SIGUSR1, lambda *_: print("seen", flush=True))
with lock:
    print("entered", flush=True)
"""
    )
    with fencelock.connect(shared_url) as client:
        lease = client.lock(name).acquire()
        with Program(code, shared_url, name) as program:
            wait_until(lambda: client.inspect(name).queue)
            program.send(signal.SIGUSR1)
            assert program.line() == "seen"
            lease.release()
            assert program.line() == "entered"
            program.end()


def test_g7_the_exit_logs_an_outage_of_the_last_block(own_redis: RedisServer) -> None:
    code = """
import sys, fencelock
with fencelock.connect(sys.argv[1], request_timeout=0.7).lock("a"):
    print("held", flush=True)
    input()
"""
    with Program(code, own_redis.url) as program:
        assert program.line() == "held"
        own_redis.freeze()
        _, errors = program.process.communicate("\n", timeout=HANG_TIMEOUT)
        assert program.process.returncode == 0
        assert "the release continues in the background" in errors
