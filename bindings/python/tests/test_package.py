"""Tests of the package itself: exceptions, types and stubs."""

import pickle
import subprocess
import sys
from pathlib import Path

import pytest

import fencelock
from fencelock import FencelockError, LockInfo, WaiterInfo, _errors, _native


def classes() -> list[type[FencelockError]]:
    found: list[type[FencelockError]] = []
    for name in fencelock.__all__:
        value = getattr(fencelock, name)
        if isinstance(value, type) and issubclass(value, FencelockError):
            found.append(value)
    return found


def test_every_kind_of_error_has_its_class() -> None:
    codes = _native.error_codes()
    assert len(codes) == len(set(codes)) >= 11
    assert set(codes) == set(_errors.BY_CODE)
    for code in codes:
        error = _errors.from_code(code, "text", "cause", None, None)
        # Unknown codes become `Internal`. Only its own code may do so here.
        assert (type(error) is fencelock.Internal) == (code == "INTERNAL")
        assert (error.code, type(error).code, str(error)) == (code, code, "text")
        assert error.__notes__ == ["cause: cause"]
        assert type(error) in classes()
        copy = pickle.loads(pickle.dumps(error))
        assert (type(copy), copy.args) == (type(error), error.args)


def test_the_exceptions_extend_the_builtin_ones() -> None:
    assert issubclass(fencelock.LockTimeout, TimeoutError)
    assert issubclass(fencelock.Unavailable, ConnectionError)
    assert issubclass(fencelock.InvalidArgument, ValueError)
    assert issubclass(fencelock.NotOwner, RuntimeError)
    assert {cls.__name__ for cls in classes()} == {
        *("FencelockError", "LockTimeout", "LockLost", "Unavailable", "InvalidArgument"),
        *("AuthFailed", "Unsupported", "Conflict", "Cancelled", "Closed", "Forked", "Internal"),
        *("NotOwner", "Unfenced"),
    }


def test_infos_are_values() -> None:
    waiter = WaiterInfo("o", 1, None)
    info = LockInfo("a", "held", "o", 1, 2, None, "m", (waiter,))
    assert info == pickle.loads(pickle.dumps(info))
    assert hash(info) == hash(LockInfo("a", "held", "o", 1, 2, None, "m", (waiter,)))


def test_public_names_have_docstrings_and_reprs() -> None:
    for name in fencelock.__all__:
        value = getattr(fencelock, name)
        assert not callable(value) or value.__doc__, name
    with fencelock.connect("memory:") as client:
        assert repr(client) == "<fencelock.Client>"
        lock = client.lock("a")
        assert repr(lock) == "<fencelock.Lock 'a'>"
        assert repr(client.rlock("a")) == "<fencelock.RLock 'a'>"
        lease = lock.acquire()
        assert repr(lease) == f"<fencelock.Lease 'a' token={lease.token} held>"
        assert len(lease.owner) == 32 and lease.name == lock.name == "a"
        assert repr(lease.lost) == "<fencelock.Lost of 'a'>"
        lease.release()
        assert repr(lease) == f"<fencelock.Lease 'a' token={lease.token} not held>"
    assert repr(client) == "<fencelock.Client closed>"


@pytest.mark.slow
def test_the_stubs_are_those_of_the_native_module(tmp_path: Path) -> None:
    checked = subprocess.run(
        [sys.executable, "-m", "mypy.stubtest", "fencelock._native", "--ignore-disjoint-bases"],
        cwd=tmp_path,
        capture_output=True,
        text=True,
    )
    assert checked.returncode == 0, checked.stdout + checked.stderr
