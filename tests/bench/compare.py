#!/usr/bin/env python3
"""Compares two optimised builds of fencelock-bench, in turns, and prints a table.

usage: testkit run redis,mongodb,zookeeper tests/bench/compare.py OLD NEW
"""

import json
import os
import subprocess
import sys
from statistics import median
from typing import Any

ROUNDS = 3
# The clients, the callers and the timeout in seconds; see src/sections/crowd.rs.
CROWDS = {
    "8 callers": ("4", "8", "0"),
    "10,000, patient": ("4", "10000", "0"),
    "10,000, for 1 s each": ("4", "10000", "1"),
    "200 clients": ("200", "200", "0"),
}
CYCLES = {"Redis": 1000, "MongoDB": 30, "ZooKeeper": 100}


def ask(program: str, arguments: list[str], request: object = None) -> Any:
    """Starts an agent, and returns its first reply."""
    command = [program, "agent", *arguments]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as agent:
        assert agent.stdin and agent.stdout
        if request:
            print(json.dumps(request), file=agent.stdin, flush=True)
        reply = agent.stdout.readline()
        agent.kill()
    return json.loads(reply)


def rate(program: str, server: str, crowd: str | None) -> float:
    """Returns the grants per second in a crowd, or of a free lock."""
    url = os.environ[f"FENCELOCK_TEST_{server.upper()}_URL"]
    if crowd is None:
        return 1e9 / float(
            median(ask(program, ["driver", url, "fencelock"], ["cycles", CYCLES[server]]))
        )
    grants, _, _, errors = ask(program, ["crowd", url, "fencelock", *CROWDS[crowd]])
    if errors:
        print(f"{program}, {server}, {crowd}: {errors} errors", file=sys.stderr)
    return float(grants)


def cell(programs: list[str], server: str, crowd: str | None) -> str:
    rounds = ROUNDS if crowd else 5 * ROUNDS
    turns = [[rate(program, server, crowd) for program in programs] for _ in range(rounds)]
    before, after = (median(rates) for rates in zip(*turns, strict=True))
    return f"{median(new / old for old, new in turns):.2f} ({before:.0f}, then {after:.0f})"


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    print("| Server | A free lock |", " | ".join(CROWDS), "|")
    print("|---|--:|" + "--:|" * len(CROWDS))
    for server in CYCLES:
        cells = [cell(sys.argv[1:], server, crowd) for crowd in [None, *CROWDS]]
        print("|", " | ".join([server, *cells]), "|", flush=True)


if __name__ == "__main__":
    main()
