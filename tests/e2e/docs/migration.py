"""Shared parts of the tests that run the rows of the migration tables."""

import os
import re
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pages

MIGRATE = "core/docs/migrate/README.md"
LIBRARIES = "core/docs/migrate/libraries.md"
REDIS_PY = "redis-py"


def section(library: str) -> str:
    return pages.text(LIBRARIES).split(f"\n## {library}\n")[1].split("\n## ")[0]


def replacement(library: str, old: str) -> list[str]:
    """Returns the code that a library's table offers in place of `old`."""
    (row,) = re.findall(rf"^\|[^|]*{re.escape(old)}[^|]*\|(.*)", section(library), re.MULTILINE)
    return re.findall(r"`([^`]+)`", row)


@contextmanager
def own_server(*kind: str) -> Iterator[tuple[str, Callable[[str], None]]]:
    """Runs `testkit serve`, and yields the server's URL and a function that sends a request."""
    command, pipe = [os.environ["FENCELOCK_TEST_KIT"], "serve", *kind], subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True) as kit:
        assert kit.stdout

        def request(line: str) -> None:
            print(line, file=kit.stdin, flush=True)
            assert kit.stdout and kit.stdout.readline() == "ok\n"

        yield kit.stdout.readline().strip(), request
