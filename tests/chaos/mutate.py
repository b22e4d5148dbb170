#!/usr/bin/env python3
"""Breaks one rule of a protocol at a time, and shows which test fails.

Each mutant in `mutants/` replaces text in core, in a copy of the work tree. The script tests that
copy, and fails if no test catches a mutant. `make mutants` runs it with the servers that the tests
need. A full run takes about an hour.
"""

import argparse
import os
import re
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from mutants import client, mongodb, quorum, redis, simulated, transaction, zookeeper

ROOT = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
COPY = TARGET / "mutants" / "tree"
ENVIRONMENT = os.environ | {
    # The copy shares the target folder with the real tree, to reuse the compiled dependencies.
    "CARGO_TARGET_DIR": str(TARGET),
    # Cargo hashes this wrapper into the file names of the workspace's crates. Without the wrapper,
    # a mutated build would replace the real one, and look up to date afterwards.
    "RUSTC_WORKSPACE_WRAPPER": "/usr/bin/env",
    "CARGO_INCREMENTAL": "1",
    "RUST_BACKTRACE": "0",
    # Tests mostly wait, so several can run at once.
    "RUST_TEST_THREADS": "4",
}
PACKAGE = ["-p", "fencelock", "--all-features"]
# A mutant may make a test hang, which counts as a failure after this many seconds or more.
MIN_TIMEOUT = 120
BASELINE_TIMEOUT = 1800
# The first word of a mutant's name is its backend, which selects the tests. The selections run in
# this order until one fails, so the quick tests of the protocol come first.
SELECTIONS = {
    "mongodb": [
        ["--lib", "mongodb::"],
        ["--test", "contract", "::mongodb::"],
        # These tests start their own servers, because they stop members and change replies.
        ["--test", "deployments", "g1_a_write_without_a_majority_is_not_a_grant"],
        ["--test", "deployments", "g8_a_first_write_is_retried_after_a_duplicate_key_error"],
    ],
    "zookeeper": [
        ["--lib", "zookeeper::"],
        ["--test", "contract", "::zookeeper::"],
        ["--test", "deployments", "permissions::missing_permissions"],
    ],
    "quorum": [
        ["--lib", "quorum::"],
        ["--test", "deployments", "quorum::"],
        ["--test", "contract", "::quorum_slow::"],
    ],
    "sentinel": [["--test", "deployments", "sentinel::"]],
    "client": [["--lib", "--", "waiter::", "leases::"], ["--lib"], ["--test", "contract"]],
    "transaction": [["--lib", "transaction::"]],
}
# Tests for mutants without a backend in their name. They change Redis scripts and connections.
REDIS_SELECTIONS = [
    ["--lib", "redis::"],
    ["--test", "contract", "redis"],
    ["--test", "deployments", "g4_a_client_leaves_a_primary_that_became_a_replica"],
]
# The simulator must catch the mutants with this prefix, within this many seeds.
SIMULATED = "simulated: "
MAX_SEEDS = 20_000
# The central ones must fail within the seeds of `make test`; see tests/sim/tests/seeds.rs.
FIXED_SEEDS = 92
# Other mutants get this many seeds if no test catches them, unless they have one of these prefixes.
LAST_RESORT_SEEDS = 2_000
UNSIMULATED = ("mongodb:", "zookeeper:", "transaction:")


class SeedFailure(NamedTuple):
    seed: int
    message: str


@dataclass
class Mutant:
    name: str
    # Each edit is a file, its old text and its new text.
    edits: list[tuple[str, str, str]]

    def selections(self) -> list[list[str]]:
        if self.name.startswith(SIMULATED):
            return []
        return SELECTIONS.get(self.name.split(":")[0], REDIS_SELECTIONS)

    def seeds(self) -> int:
        """Returns the number of seeds to simulate after the selections have passed."""
        if self.name.startswith(SIMULATED):
            is_central = any(self.name == name for name, *_ in simulated.CENTRAL)
            return FIXED_SEEDS if is_central else MAX_SEEDS
        return 0 if self.name.startswith(UNSIMULATED) else LAST_RESORT_SEEDS

    def mutated_files(self, root: Path) -> dict[Path, str]:
        """Returns the new text of each file. Raises LookupError if an edit doesn't apply."""
        files: dict[Path, str] = {}
        for name, old, new in self.edits:
            path = root / name
            text = files.get(path) or (path.read_text() if path.exists() else "")
            if text.count(old) != 1:
                raise LookupError(f"{name} has this text {text.count(old)} times, not once:\n{old}")
            files[path] = text.replace(old, new)
        return files


MUTANTS = [
    Mutant(name, list(zip(edits[0::3], edits[1::3], edits[2::3], strict=True)))
    for module in (redis, quorum, mongodb, zookeeper, client, transaction, simulated)
    for name, *edits in module.MUTANTS
]


def copy_work_tree() -> None:
    """Updates the copy. Unchanged files keep their modification time, so that builds are short."""
    git = ["git", "ls-files", "-coz", "--exclude-standard"]
    listed = subprocess.run(git, cwd=ROOT, capture_output=True, text=True, check=True).stdout
    names = {name for name in listed.split("\0") if (ROOT / name).is_file()}
    for name in names:
        source, copy = ROOT / name, COPY / name
        if not copy.exists() or copy.read_bytes() != source.read_bytes():
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(source, copy)
    # Unlike a recursive glob, this walk never follows the link below.
    for path in [Path(folder, name) for folder, _, files in os.walk(COPY) for name in files]:
        if str(path.relative_to(COPY)) not in names:
            path.unlink()
    # Tests that start their own servers find the programs there.
    tools = COPY / "target" / "tools"
    if not tools.is_symlink():
        tools.parent.mkdir(exist_ok=True)
        tools.symlink_to(ROOT / "target" / "tools")


@contextmanager
def applied(mutant: Mutant) -> Iterator[None]:
    mutated = mutant.mutated_files(COPY)
    originals = {path: path.read_text() for path in mutated}
    try:
        for path, text in mutated.items():
            path.write_text(text)
        yield
    finally:
        for path, text in originals.items():
            path.write_text(text)


def cargo(command: str, *arguments: str) -> str:
    """Runs cargo in the copy, and returns its output. Raises CalledProcessError if cargo fails."""
    words = ["cargo", command, *PACKAGE, *arguments]
    return subprocess.run(
        words, cwd=COPY, env=ENVIRONMENT, capture_output=True, text=True, check=True
    ).stdout


def first_failure(selection: list[str], timeout: float) -> str | None:
    """Runs tests until one fails, and returns its name."""
    cargo("test", "--no-run", *selection)
    with subprocess.Popen(
        ["cargo", "test", *PACKAGE, *selection],
        cwd=COPY,
        env=ENVIRONMENT,
        text=True,
        start_new_session=True,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
    ) as process:
        timer = threading.Timer(timeout, os.killpg, [process.pid, signal.SIGKILL])
        timer.start()
        try:
            for line in process.stdout or ():
                if line.startswith("running 0 tests"):
                    sys.exit(f"no test matches {selection}")
                if failed := re.match(r"test (.+?) \.\.\. FAILED", line):
                    os.killpg(process.pid, signal.SIGKILL)
                    return failed[1].rsplit("::", 1)[-1]
            return "(the tests hang or crash)" if process.wait() else None
        finally:
            timer.cancel()


def first_failing_seed(seeds: int, first: int = 0) -> SeedFailure | None:
    """Simulates the seeds from `first` until one fails."""
    words = ["cargo", "run", "--profile", "simulation", "-p", "fencelock-sim"]
    environment = ENVIRONMENT | {"SEED": "", "FROM": str(first), "SEEDS": str(seeds)}
    run = subprocess.run(words, cwd=COPY, env=environment, capture_output=True, text=True)
    if failures := re.findall(r"^SEED=(\d+) .*?: (.*)", run.stdout, re.MULTILINE):
        return min(SeedFailure(int(seed), message) for seed, message in failures)
    run.check_returncode()
    return None


def publish(failures: dict[str, SeedFailure]) -> None:
    """Prints the table of planted bugs and writes it to the results, if it is complete."""
    names = [name for name, *_ in simulated.MUTANTS]
    if not all(name in failures for name in names):
        return
    rows = ["| Planted bug | First failing seed | Failed check |", "|---|--:|---|"]
    for name in names:
        seed, message = failures[name]
        rows.append(f"| {name.removeprefix(SIMULATED)} | {seed} | {message.split(':')[0]} |")
    table = "\n".join(rows)
    print(table)
    script = ROOT / "tests" / "scripts" / "publish.py"
    subprocess.run([sys.executable, script, "planted bugs"], input=table, text=True, check=True)


def for_each(mutants: list[Mutant], problem: Callable[[Mutant], str | None]) -> list[str]:
    """Applies each mutant to the copy in turn, and returns the problems."""
    problems = []
    for number, mutant in enumerate(mutants, 1):
        print(f"{number}/{len(mutants)} {mutant.name}", flush=True)
        with applied(mutant):
            try:
                message = problem(mutant)
            except subprocess.CalledProcessError as error:
                message = f"DOES NOT COMPILE\n{error.stderr[-3000:]}"
        if message:
            print(f"    {message}", flush=True)
            problems.append(f"{mutant.name}: {message.splitlines()[0]}")
    return problems


def check_applies(mutants: list[Mutant]) -> list[str]:
    problems = []
    for mutant in mutants:
        try:
            mutant.mutated_files(ROOT)
        except LookupError as error:
            problems.append(f"{mutant.name}: {error}")
    return problems


def check_compiles(mutants: list[Mutant]) -> list[str]:
    def check(_: Mutant | None = None) -> None:
        # With `--examples`, the dependencies have the same features as in tests, and are reused.
        cargo("check", "--lib", "--examples")

    copy_work_tree()
    check()
    in_rust = [m for m in mutants if any(file.endswith(".rs") for file, _, _ in m.edits)]
    return for_each(in_rust, check)


def check_caught(mutants: list[Mutant]) -> list[str]:
    copy_work_tree()
    timeouts: dict[tuple[str, ...], float] = {}
    for selection in [selection for mutant in mutants for selection in mutant.selections()]:
        if tuple(selection) not in timeouts:
            start = time.monotonic()
            if failure := first_failure(selection, BASELINE_TIMEOUT):
                return [f"a test fails without any mutant: {failure}"]
            # This includes the time to build, so that the timeout also suits a busy machine.
            timeouts[tuple(selection)] = max(MIN_TIMEOUT, 2 * (time.monotonic() - start))
    failures: dict[str, SeedFailure] = {}

    def survival(mutant: Mutant) -> str | None:
        for selection in mutant.selections():
            if failure := first_failure(selection, timeouts[tuple(selection)]):
                print(f"    caught by {failure}", flush=True)
                return None
        if mutant.seeds() and (found := first_failing_seed(mutant.seeds())):
            print(f"    caught by SEED={found.seed}: {found.message}", flush=True)
            failures[mutant.name] = found
            return None
        return "SURVIVED"

    problems = for_each(mutants, survival)
    for seed in sorted({found.seed for found in failures.values()}):
        if first_failing_seed(1, first=seed):
            return [*problems, f"SEED={seed} fails without any mutant"]
    publish(failures)
    return problems


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("words", nargs="*", help="select the mutants with one of these in the name")
    parser.add_argument("--list", action="store_true", help="only print the names")
    parser.add_argument(
        "--check",
        choices=["applies", "compiles", "caught"],
        default="caught",
        help="only check that each mutant applies, or also compiles; neither needs a server",
    )
    options = parser.parse_args()
    mutants = [m for m in MUTANTS if any(word in m.name for word in options.words or [""])]
    if not mutants:
        sys.exit(f"no mutant matches {options.words}")
    if options.list:
        print("\n".join(mutant.name for mutant in mutants))
        return
    problems = check_applies(mutants)
    try:
        if not problems and options.check == "compiles":
            problems = check_compiles(mutants)
        if not problems and options.check == "caught":
            problems = check_caught(mutants)
    except subprocess.CalledProcessError as error:
        sys.exit(f"the build fails without any mutant:\n{error.stderr}")
    print("\n".join([*problems, f"{len(mutants)} mutants, {len(problems)} problems"]))
    sys.exit(bool(problems))


if __name__ == "__main__":
    main()
