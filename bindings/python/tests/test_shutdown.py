"""Threads that run Python code inside a native call while the interpreter shuts down."""

import pytest

from support import ENDED_DAEMON, Program

pytestmark = pytest.mark.slow

# `stall` returns while the interpreter clears its modules. Python stops other threads by then.
PRELUDE = """
import builtins, logging, os, sys, threading, time
import fencelock
client = fencelock.connect("memory:")
logger = logging.getLogger("fencelock")
inside = threading.Event()
resumed, resume = os.pipe()

def stall(*_, **__):
    inside.set()
    os.read(resumed, 1)

class Shutdown:
    def __del__(self, write=os.write, sleep=time.sleep, resume=resume):
        write(resume, b".")
        sleep(0.5)
        write(1, b"survived")
sys.modules["shutdown"] = Shutdown()

# `logging` waits for its handlers at exit, so a handler's call must return.
class Locking(logging.Handler):
    def emit(self, record):
        inside.set()
        lock.acquire()

class Stalling:
    def __del__(self, main=threading.get_ident()):
        if threading.get_ident() != main:
            stall()

local = threading.local()

def keep_in_thread_local(record):
    local.value = Stalling()
    inside.set()

def fail_at_exit(record):
    variable = Stalling()
    inside.set()
    lock.acquire()

def warn():
    global lost
    lost = client.lock("lost", ttl=0.5, renew=False).acquire()
    lost.lost.wait()

def daemon(timeout):
    threading.Thread(target=lambda: lock.acquire(timeout=timeout), daemon=True).start()

lock = client.lock("a")
lease = lock.acquire()
"""

CASES = {
    "logging": "logger.addFilter(stall); warn()",
    "a failure of logging": "logger.addFilter(lambda _: 1 / 0); sys.unraisablehook = stall; warn()",
    "a thread-local of logging": "logger.addFilter(keep_in_thread_local); warn()",
    "a failure of logging at exit": "logger.addFilter(fail_at_exit); warn()",
    "an exception": "fencelock.LockTimeout.__init__ = stall; daemon(0)",
    "a long wait": "threading.main_thread = stall; daemon(None)",
    "an import": "builtins.__import__ = stall; daemon(0)",
    "an argument": "daemon(type('Seconds', (), {'__float__': stall})())",
    "a handler that waits for a lock": "logger.addHandler(Locking()); warn()",
    "a handler of a daemon thread": "logger.addHandler(Locking()); "
    "threading.Thread(target=logger.warning, args=['a'], daemon=True).start()",
}


@pytest.mark.parametrize("case", CASES)
def test_g7_exit_is_clean_while_native_code_calls_python(case: str) -> None:
    with Program(PRELUDE + CASES[case] + "\ninside.wait()") as program:
        errors = ENDED_DAEMON if case == "a handler of a daemon thread" else ""
        assert program.end(errors=errors) == "survived"


# `logging` only waits for the first handler. The second one then has the lock of `sys.stdout`.
SLOW_STDOUT = """
import io
class Slow(logging.Handler):
    def emit(self, record):
        inside.set()
        time.sleep(1.5)

class Pipe(io.FileIO):
    def write(self, data, sleep=time.sleep, write=os.write):
        sleep(0.2)
        return write(1, data)

sys.stdout = io.TextIOWrapper(io.BufferedWriter(Pipe(1, "w", closefd=False)))
logging.basicConfig(handlers=[Slow(), logging.StreamHandler(sys.stdout)])
warn()
inside.wait()
"""


def test_g7_exit_waits_for_a_warning_that_is_being_logged() -> None:
    with Program(PRELUDE + SLOW_STDOUT) as program:
        output = program.end()
    assert output.startswith("WARNING:fencelock:")
    assert output.endswith("survived")
