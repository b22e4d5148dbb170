#!/usr/bin/env python3
"""Plants one bug at a time in a copy of the work tree, and fails if no test catches a bug.

`mutants/` has the bugs that cargo-mutants can't make: those in Lua, and those for the simulator.
`make planted-bugs` runs this script with the server that the tests need.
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
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from mutants import quorum, redis, simulated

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
CARGO_TEST = ["cargo", "test", "-p", "fencelock"]
# A mutant may make a test hang, which counts as a failure after this many seconds or more.
MIN_TIMEOUT = 120
BASELINE_TIMEOUT = 1800
# The selections run in this order until one fails, so the quick tests of the scripts come first.
REDIS_SELECTIONS = ["--lib redis", "--test contract redis"]
QUORUM_SELECTIONS = [
    "--lib quorum::",
    "--test deployments quorum::",
    "--test contract ::quorum_slow::",
]
# The simulator must catch the mutants with this prefix, within this many seeds.
SIMULATED = "simulated: "
MAX_SEEDS = 20_000
# The tests in this file must run the first failing seed of each of those mutants.
SEEDS_FILE = "tests/sim/tests/seeds.rs"
# Other mutants get this many seeds if no test catches them.
LAST_RESORT_SEEDS = 2_000


class SeedFailure(NamedTuple):
    seed: int
    message: str


@dataclass
class Mutant:
    name: str
    # Each edit is a file, its old text and its new text.
    edits: list[tuple[str, str, str]]

    def selections(self) -> list[str]:
        if self.name.startswith(SIMULATED):
            return []
        return QUORUM_SELECTIONS if self.name.startswith("quorum:") else REDIS_SELECTIONS

    def seeds(self) -> int:
        """Returns the number of seeds to simulate after the selections have passed."""
        return MAX_SEEDS if self.name.startswith(SIMULATED) else LAST_RESORT_SEEDS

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
    for module in (redis, quorum, simulated)
    for name, *edits in module.MUTANTS
]


def read_numbers(constant: str) -> list[int]:
    found = re.search(rf"const {constant}:[^=]*=([^;]*);", (ROOT / SEEDS_FILE).read_text())
    if not found:
        sys.exit(f"{SEEDS_FILE} has no constant {constant}")
    return [int(number) for number in re.findall(r"\d[\d_]*", found[1])]


def read_fixed_seeds() -> set[int]:
    """Returns the seeds that `make test-all` simulates."""
    return {*range(*read_numbers("SEED_COUNT")), *read_numbers("LATER_SEEDS")}


def copy_work_tree() -> None:
    """Updates the copy. Unchanged files keep their modification time, so that builds are short."""
    # The sources may have no repository, or that of another user.
    empty = str(COPY.with_name("empty.git"))
    subprocess.run(["git", "init", "--quiet", "--bare", empty], check=True)
    git = ["git", "--git-dir", empty, "--work-tree", ".", "ls-files", "-coz", "--exclude-standard"]
    listed = subprocess.run(git, cwd=ROOT, capture_output=True, text=True, check=True).stdout
    names = {name for name in listed.split("\0") if (ROOT / name).is_file()}
    for name in names:
        source, copy = ROOT / name, COPY / name
        if not copy.exists() or copy.read_bytes() != source.read_bytes():
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(source, copy)
    for path in [Path(folder, name) for folder, _, files in os.walk(COPY) for name in files]:
        if str(path.relative_to(COPY)) not in names:
            path.unlink()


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


def first_failure(selection: str, timeout: float) -> str | None:
    """Runs tests until one fails, and returns its name."""
    words = [*CARGO_TEST, *selection.split()]
    subprocess.run([*words, "--no-run", "--quiet"], cwd=COPY, env=ENVIRONMENT, check=True)
    with subprocess.Popen(
        [*words, "--", "--include-ignored"],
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
    words = ["cargo", "run", "--quiet", "--profile", "simulation", "-p", "fencelock-sim"]
    environment = ENVIRONMENT | {"SEED": "", "FROM": str(first), "SEEDS": str(seeds)}
    run = subprocess.run(words, cwd=COPY, env=environment, stdout=subprocess.PIPE, text=True)
    if failures := re.findall(r"^SEED=(\d+) .*?: (.*)", run.stdout, re.MULTILINE):
        return min(SeedFailure(int(seed), message) for seed, message in failures)
    run.check_returncode()
    return None


def print_table(failures: dict[str, SeedFailure]) -> None:
    """Prints the first seed and the check that found each planted bug, after a complete run."""
    names = [name for name, *_ in simulated.MUTANTS]
    if not all(name in failures for name in names):
        return
    print("| Planted bug | First failing seed | Failed check |\n|---|--:|---|")
    for name in names:
        seed, message = failures[name]
        print(f"| {name.removeprefix(SIMULATED)} | {seed} | {message.split(':')[0]} |")


def check_applies(mutants: list[Mutant]) -> list[str]:
    problems = []
    for mutant in mutants:
        try:
            mutant.mutated_files(ROOT)
        except LookupError as error:
            problems.append(f"{mutant.name}: {error}")
    return problems


def check_caught(mutants: list[Mutant], fixed_seeds: set[int]) -> list[str]:
    copy_work_tree()
    timeouts: dict[str, float] = {}
    for selection in [selection for mutant in mutants for selection in mutant.selections()]:
        if selection not in timeouts:
            start = time.monotonic()
            if failure := first_failure(selection, BASELINE_TIMEOUT):
                return [f"a test fails without any mutant: {failure}"]
            # This includes the time to build, so that the timeout also suits a busy machine.
            timeouts[selection] = max(MIN_TIMEOUT, 2 * (time.monotonic() - start))
    failures: dict[str, SeedFailure] = {}

    def catcher(mutant: Mutant) -> str | None:
        for selection in mutant.selections():
            if failure := first_failure(selection, timeouts[selection]):
                return failure
        if found := first_failing_seed(mutant.seeds()):
            failures[mutant.name] = found
            return f"SEED={found.seed}: {found.message}"
        return None

    problems = []
    for number, mutant in enumerate(mutants, 1):
        print(f"{number}/{len(mutants)} {mutant.name}", flush=True)
        with applied(mutant):
            if test := catcher(mutant):
                print(f"    caught by {test}", flush=True)
            else:
                problems.append(f"{mutant.name}: SURVIVED")
    for seed in sorted({found.seed for found in failures.values()}):
        if first_failing_seed(1, first=seed):
            return [*problems, f"SEED={seed} fails without any mutant"]
    for name, (seed, _) in failures.items():
        if name.startswith(SIMULATED) and seed not in fixed_seeds:
            problems.append(f"{name}: add the seed {seed} to LATER_SEEDS in {SEEDS_FILE}")
    print_table(failures)
    return problems


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("words", nargs="*", help="select the mutants with one of these in the name")
    parser.add_argument("--check", action="store_true", help="only check that each mutant applies")
    options = parser.parse_args()
    mutants = [m for m in MUTANTS if any(word in m.name for word in options.words or [""])]
    if not mutants:
        sys.exit(f"no mutant matches {options.words}")
    fixed_seeds = read_fixed_seeds()
    problems = check_applies(mutants)
    if not problems and not options.check:
        problems = check_caught(mutants, fixed_seeds)
    print("\n".join([*problems, f"{len(mutants)} mutants, {len(problems)} problems"]))
    sys.exit(bool(problems))


if __name__ == "__main__":
    main()
