#!/usr/bin/env python3
"""Adds up the results that the steps of `make test` left in their log folder, and judges the run.

usage: tests/scripts/summary.py LOGS

Reads the files of tests/steps, and the junit files `STEP*.xml` and `STEP/*.xml` of each language's
test runner. The last line is `N passed, N failed`. A step can also fail without a failed test, for example by a
build error. It then counts as one failure, so a red run never reads "0 failed". The exit code
is 1 unless something passed and nothing failed.

LOGS/skipped lists the languages whose tools can't be had. If `CI` is set, each is a failure.
"""

import os
import re
import sys
import xml.etree.ElementTree as ElementTree
from dataclasses import dataclass, field
from pathlib import Path

# Words in a junit file's name, with the language of its tests.
JUNIT = {
    "python": "Python",
    "node": "Node",
    "java": "Java",
    "c": "C",
    "kotlin": "Kotlin",
    "languages": "together",
    "sales": "sales",
    "examples": "examples",
    "docs": "pages",
    "packages": "packages",
}

# Tests that cargo runs are in Rust, except those of the command, which count as shell tests.
CARGO = {"test-cli": "shell"}

COLOUR = re.compile(r"\x1b\[[0-9;]*m")
RUNNING = re.compile(r"running (\d+) tests?$")
RESULT = re.compile(r"test result: \w+\. (\d+) passed; (\d+) failed; (\d+) ignored;")
FAILURE = re.compile(
    r"^---- ([^\n]+?)(?: stdout)? ----$(.*?)(?=^---- |^failures:$|\Z)", re.M | re.S
)
FRAME = re.compile(r"^\s+at .+\)$", re.M)

# These limits are enough to find the cause. If all tests share a fault, the first ones show it.
FAILURES_SHOWN, LINES_SHOWN, LETTERS_SHOWN = 10, 40, 800


@dataclass
class Count:
    passed: int = 0
    failed: int = 0
    skipped: int = 0
    failures: list[tuple[str, str]] = field(default_factory=list)
    """The name of each failed test, and its message."""

    def __iadd__(self, other: "Count") -> "Count":
        self.passed += other.passed
        self.failed += other.failed
        self.skipped += other.skipped
        self.failures += other.failures
        return self


def cargo(log: str) -> Count:
    """Returns the totals of all test programs that cargo started, doc tests included.

    A program that died has announced its tests but has no result line. It counts as one failure.
    """
    log = COLOUR.sub("", log)
    count, open_programs = Count(), 0
    for line in log.splitlines():
        if RUNNING.match(line):
            count.failed += open_programs
            open_programs = 1
        elif found := RESULT.match(line):
            passed, failed, skipped = map(int, found.groups())
            count += Count(passed, failed, skipped)
            open_programs = 0
    count.failed += open_programs
    # pytest also prints lines that look like the title of a failure.
    count.failures = FAILURE.findall(log) if count.failed else []
    return count


def junit(file: Path) -> Count:
    """Returns the totals of one file. A truncated file counts as one failure."""
    count = Count()
    try:
        tests = ElementTree.parse(file).iter("testcase")
    except ElementTree.ParseError:
        return Count(failed=1)
    for test in tests:
        inside = {child.tag: child for child in test}
        if (fault := inside.get("failure", inside.get("error"))) is not None:
            count.failed += 1
            name = f"{test.get('classname', file.stem)}::{test.get('name')}"
            # CTest leaves the message empty, and only records the test's output.
            said = fault.text or fault.get("message") or test.findtext("system-out", "")
            count.failures.append((name, said))
        elif "skipped" in inside:
            count.skipped += 1
        else:
            count.passed += 1
    return count


def language(file: Path) -> str:
    """Returns the language of a junit file, from the first known word of its name."""
    return next(JUNIT[word] for word in re.split(r"[-./]", str(file)) if word in JUNIT)


def read(file: Path) -> str:
    return file.read_text(errors="replace") if file.exists() else ""


def in_short(said: str) -> str:
    """Returns the start and the end: a test gives its reason first, and a step gives it last.

    The frames of Java's stack traces would hide the causes between them.
    """
    words = " ".join(FRAME.sub("", said).split())
    if len(words) <= LETTERS_SHOWN:
        return words
    return f"{words[: LETTERS_SHOWN // 2]} … {words[-LETTERS_SHOWN // 2 :]}"


def show(failures: list[tuple[str, str]]) -> None:
    for name, said in failures[:FAILURES_SHOWN]:
        lines = said.strip().splitlines()
        print(f"\n---- {name}", *lines[-LINES_SHOWN:], sep="\n    ")
    for name, _ in failures[FAILURES_SHOWN:]:
        print(f"\n---- {name}")


def main() -> int:
    logs = Path(sys.argv[1])
    ended = {row[0]: row[1:] for row in map(str.split, read(logs / "steps.tsv").splitlines())}
    languages = {name: Count() for name in ["Rust", *CARGO.values(), *JUNIT.values()]}
    total = Count()
    steps: list[tuple[str, ...]] = []

    for step in read(logs / "planned").split():
        code, *took = ended.get(step, ("never ended", "-", "-"))
        log = read(logs / f"{step}.log")
        count = cargo(log)
        languages[CARGO.get(step, "Rust")] += count
        for file in sorted([*logs.glob(f"{step}*.xml"), *logs.glob(f"{step}/*.xml")]):
            suite = junit(file)
            languages[language(file.relative_to(logs))] += suite
            count += suite
        if code != "0" and not count.failed:
            total += Count(failed=1, failures=[(f"make {step}", log)])
        steps.append((step, "ok" if code == "0" else "FAILED", *took))
    for count in languages.values():
        total += count
    skipped = read(logs / "skipped").split()
    for name in skipped if os.environ.get("CI") else []:
        total += Count(failed=1, failures=[(name, "its tools are missing, and CI allows no skip")])

    show(total.failures)
    print(f"\n{'step':<16}{'result':>8}{'seconds':>9}{'% of a core':>13}")
    for step, result, seconds, busy in steps:
        print(f"{step:<16}{result:>8}{seconds:>9}{busy:>13}")
    print(f"\n{'tests':<16}{'passed':>8}{'failed':>9}{'skipped':>9}")
    for name, count in languages.items():
        if count != Count():
            print(f"{name:<16}{count.passed:>8}{count.failed:>9}{count.skipped:>9}")
    for name in skipped:
        print(f"\nSKIPPED {name}: `make tools-{name}` names the missing tools")
        if name == "java":
            print("SKIPPED zookeeper: the server needs Java")
    if total.failed:
        # Repeats the failures in short, because a truncated log keeps its last lines.
        for name, said in total.failures[:FAILURES_SHOWN]:
            print(f"\nFAILED {name}: {in_short(said)}")
    print(f"\n{total.passed} passed, {total.failed} failed")
    return 0 if total.passed and not total.failed else 1


sys.exit(main())
