#!/usr/bin/env python3
"""Breaks one rule of the protocol at a time and shows which named tests fail.

    tests/chaos/mutate.py [--list] [NAME ...]      (a backend, "mongodb:" say, is a part of a name)

Each mutant in `mutants/` changes the text of a script or of the core, in a copy of the work tree.
The copy is built and tested like the real one until a test fails. The script fails if no test sees
a mutant, or if a mutant no longer applies. A full run takes about an hour. The tests of MongoDB and
ZooKeeper need their servers (tests/services/run).
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
import threading
import time
from dataclasses import dataclass
from pathlib import Path

from mutants import client, mongodb, quorum, redis, zookeeper

ROOT = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")) / "mutants"
TREE = TARGET / "tree"
# A mutant may make a test wait forever. The tests that still run then count as failed.
LIMIT = 120
# The first word of a mutant's name is its backend, which selects the tests. The selections run in
# this order until one fails, so the quick tests of the protocol come first.
SELECTIONS = {
    "mongodb": [
        ["--lib", "mongodb::"],
        ["--test", "contract", "::mongodb::"],
        # These tests start their own servers, because they stop members and change answers.
        ["--test", "mongodb_deployments", "g1_what_only_the_primary_has_is_no_grant"],
        ["--test", "mongodb_deployments", "g8_a_first_step_that_met_another_is_sent_again"],
    ],
    "zookeeper": [
        ["--lib", "zookeeper::"],
        ["--test", "contract", "::zookeeper::"],
        ["--test", "zookeeper_deployments", "rights::missing_rights"],
    ],
    "quorum": [
        ["--lib", "quorum::"],
        ["--test", "redis_deployments", "quorum::"],
        ["--test", "contract", "::quorum_slow::"],
    ],
    "sentinel": [["--test", "redis_deployments", "sentinel::"]],
    "client": [["--lib", "--", "waiter::", "leases::"], ["--lib"], ["--test", "contract"]],
}
# Tests for mutants without a backend in their name. They change Redis scripts and connections.
OF_REDIS = [
    ["--lib", "redis::"],
    ["--test", "contract", "redis"],
    ["--test", "redis_deployments", "g4_a_client_leaves_a_primary_that_became_a_replica"],
]


@dataclass
class Mutant:
    name: str
    edits: list[tuple[str, str, str]]


MUTANTS = [
    Mutant(name, [tuple(edits[i : i + 3]) for i in range(0, len(edits), 3)])
    for part in (redis, quorum, mongodb, zookeeper, client)
    for name, *edits in part.MUTANTS
]


def sync() -> None:
    """Copies the work tree. Unchanged files keep their time, so that builds are short."""
    listed = subprocess.run(
        ["git", "ls-files", "-coz", "--exclude-standard"], cwd=ROOT, capture_output=True, check=True
    )
    wanted = {name for name in listed.stdout.decode().split("\0") if name}
    wanted = {name for name in wanted if (ROOT / name).is_file()}
    for name in wanted:
        source, copy = ROOT / name, TREE / name
        if not copy.exists() or copy.read_bytes() != source.read_bytes():
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(source, copy)
    for path in [p for p in TREE.rglob("*") if p.is_file()]:
        if str(path.relative_to(TREE)) not in wanted:
            path.unlink()


def apply(edits: list[tuple[str, str, str]]) -> dict[Path, str]:
    """Changes the copy and returns the original texts."""
    before: dict[Path, str] = {}
    for name, old, new in edits:
        path = TREE / name
        text = path.read_text()
        before.setdefault(path, text)
        if text.count(old) != 1:
            restore(before)
            raise SystemExit(f"{name} has {text.count(old)} times, not once:\n{old}")
        path.write_text(text.replace(old, new))
    return before


def restore(before: dict[Path, str]) -> None:
    for path, text in before.items():
        path.write_text(text)


def run_tests(selection: list[str], limit: float = 1800) -> tuple[bool, list[str]]:
    """Returns true if the build succeeded, and the name of the first test that failed."""
    cargo = ["cargo", "test", "-p", "fencelock", "--all-features"]
    environment = os.environ | {
        # Reuses the libraries that the other tests have built.
        "CARGO_TARGET_DIR": str(TARGET.parent),
        "CARGO_INCREMENTAL": "1",
        "RUST_BACKTRACE": "0",
        # Tests mostly wait, so several can run at once.
        "RUST_TEST_THREADS": "4",
    }
    build = subprocess.run(
        [*cargo, "--no-run", *selection], cwd=TREE, env=environment, capture_output=True, text=True
    )
    if build.returncode != 0:
        print(build.stderr[-3000:], file=sys.stderr)
        return False, []
    process = subprocess.Popen(
        [*cargo, *selection], cwd=TREE, env=environment, text=True, start_new_session=True,
        stdout=subprocess.PIPE, stderr=subprocess.DEVNULL,
    )
    timer = threading.Timer(limit, os.killpg, [process.pid, 9])
    timer.start()
    try:
        for line in process.stdout:
            if failed := re.match(r"test (.+?) \.\.\. FAILED", line):
                os.killpg(process.pid, 9)
                return True, [failed[1]]
    finally:
        timer.cancel()
        process.communicate()
    return True, [] if process.returncode == 0 else ["(did not end)"]


def misfits(chosen: list[Mutant]) -> list[str]:
    """Returns the mutants that no longer apply, because their rule has moved or is gone."""
    found = []
    for m in chosen:
        try:
            restore(apply(m.edits))
        except SystemExit as error:
            found.append(f"{m.name}: {error}")
    return found


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--list", action="store_true", help="only name the mutants")
    parser.add_argument("name", nargs="*", help="only those whose name contains one of these")
    options = parser.parse_args()
    chosen = [m for m in MUTANTS if not options.name or any(n in m.name for n in options.name)]
    if options.list:
        print("\n".join(m.name for m in chosen))
        return 0
    sync()
    if found := misfits(chosen):
        print("\n".join(found))
        return 1
    limits: dict[tuple[str, ...], float] = {}
    for selection in [s for m in chosen for s in SELECTIONS.get(m.name.split(":")[0], OF_REDIS)]:
        if tuple(selection) in limits:
            continue
        start = time.monotonic()
        built, failed = run_tests(selection)
        if not built or failed:
            print(f"the tests fail without any mutant: {failed}")
            return 1
        # This includes the time to build, so that the limit also suits a busy machine.
        limits[tuple(selection)] = max(LIMIT, 2 * (time.monotonic() - start))
    survivors = []
    for number, m in enumerate(chosen, 1):
        start = time.monotonic()
        before = apply(m.edits)
        try:
            for selection in SELECTIONS.get(m.name.split(":")[0], OF_REDIS):
                built, failed = run_tests(selection, limits[tuple(selection)])
                if not built or failed:
                    break
        finally:
            restore(before)
        if not built:
            result = "DOES NOT BUILD"
        elif not failed:
            result = "SURVIVED"
        else:
            result = failed[0].rsplit("::", 1)[-1]
        if not failed:
            survivors.append(m.name)
        seconds = time.monotonic() - start
        print(f"{number}/{len(chosen)} {m.name} -> {result} ({seconds:.0f} s)", flush=True)
    if survivors:
        print("\nno test fails on: " + "; ".join(survivors))
    return bool(survivors)


if __name__ == "__main__":
    sys.exit(main())
