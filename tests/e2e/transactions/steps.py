"""A buyer that a test moves through one purchase, step by step."""

import os
import subprocess

from shop import program
from sqlalchemy import URL

LIMIT = 60.0


class Buyer:
    """A process that prints each point it reaches, and continues when told."""

    def __init__(
        self,
        language: str,
        database: URL,
        product: str,
        way: str,
        ttl: float = 1,
        until: str = "locked",
        locks: str | None = None,
    ) -> None:
        locks = locks or os.environ["FENCELOCK_TEST_REDIS_URL"]
        self.process = subprocess.Popen(
            program(language, database, locks),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        self.say(f"{product},{way},{ttl}")
        self.reach(until)

    def say(self, line: str) -> None:
        assert self.process.stdin is not None and self.process.stdout is not None
        self.process.stdin.write(line + "\n")
        self.process.stdin.flush()
        self.point = self.process.stdout.readline().strip()
        assert self.point, f"it ended with {self.process.wait(LIMIT)}"

    def reach(self, *points: str) -> None:
        while self.point not in points:
            self.say("")

    def end(self) -> None:
        self.reach("done")
        self.process.communicate(timeout=LIMIT)
        assert self.process.returncode == 0
