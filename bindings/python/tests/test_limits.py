"""Endless names and huge values end in a short error, and many names cost no quadratic work."""

import pickle
import subprocess
import sys
from collections.abc import Callable
from typing import Any

import pytest

import fencelock
from fencelock import InvalidArgument

HUGE: Any = "x" * 1_000_000

ENDLESS = """
import itertools, resource, fencelock
client = fencelock.connect("memory:")
resource.setrlimit(resource.RLIMIT_DATA, (512 << 20,) * 2)
resource.setrlimit(resource.RLIMIT_CPU, (20, 20))
try:
    client.lock_all({})
except (fencelock.InvalidArgument, TypeError) as error:
    print(error)
"""


@pytest.mark.parametrize(
    ("names", "words"),
    [
        ("map(str, itertools.count())", "too many names"),
        ("itertools.repeat('a')", "too many names"),
        ("(f'{n:1000000}' for n in itertools.count())", "is too long"),
        ("(bytes(1000000) for n in itertools.count())", "must be str"),
    ],
)
def test_g10_endless_names_are_refused_within_a_cap_on_memory(names: str, words: str) -> None:
    command = [sys.executable, "-c", ENDLESS.format(names)]
    ended = subprocess.run(command, capture_output=True, text=True, check=False)
    assert words in ended.stdout, ended.stderr


def test_g10_a_lock_has_up_to_100_000_names() -> None:
    with fencelock.connect("memory:") as client:
        assert len(client.lock_all(map(str, range(100_000)))._native.names) == 100_000
        with pytest.raises(InvalidArgument, match="up to 100000"):
            client.lock_all(map(str, range(100_001)))


@pytest.mark.parametrize(
    "mistake",
    [
        lambda client: client.lock("a", **{HUGE: 1}),
        lambda client: client.lock("a").acquire(blocking=HUGE),
        lambda client: client.lock("a").transaction(None, commit=HUGE),
        lambda client: client.lock("{" + "x" * 1000 + "}")(eval(f"lambda {'y' * 5000}: 0")),
    ],
)
def test_g10_the_errors_of_the_binding_are_short(mistake: Callable[[Any], object]) -> None:
    with fencelock.connect("memory:") as client, pytest.raises((TypeError, ValueError)) as error:
        mistake(client)
    assert len(str(error.value)) <= 3000
    assert str(pickle.loads(pickle.dumps(error.value))) == str(error.value)


def test_the_tokens_are_built_once_and_a_change_of_them_does_not_reach_the_binding() -> None:
    with fencelock.connect("memory:") as client, client.lock_all(["a", "b"]) as lease:
        assert lease.tokens is lease.tokens
        lease.tokens.clear()
        with pytest.raises(InvalidArgument, match="itself"):
            client.lock("b").acquire()
