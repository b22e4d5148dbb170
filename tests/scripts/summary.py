#!/usr/bin/env python3
"""Adds up the results of the steps of `make test`. The last line is `N passed, N failed`.

Each step leaves its output in LOGS/STEP.log, JUnit reports in LOGS/STEP/, and LOGS/STEP.ok if it
succeeded. A step that failed without a failed test counts as one failure, so a red run never reads
"0 failed". The exit code is 1 unless something passed and nothing failed.
"""

import argparse
import os
import re
import sys
import xml.etree.ElementTree as ElementTree
from collections import Counter
from pathlib import Path

COLOUR = re.compile(r"\x1b\[[0-9;]*m")
CARGO_START = re.compile(r"^running \d+ tests?$", re.M)
CARGO_RESULT = re.compile(r"^test result: \w+\. (\d+) passed; (\d+) failed; (\d+) ignored;", re.M)
CARGO_FAILURE = re.compile(r"^---- ([^\n]+?) ----$(.*?)(?=^---- |^failures:$|\Z)", re.M | re.S)
JAVA_FRAME = re.compile(r"^\s+at .+\)\n", re.M)
OUTCOMES = ["passed", "failed", "skipped"]
WHY_SKIPPED = "cases for other languages or versions, and in the quick tier also Node's slow tests"
MAX_FAILURES_SHOWN, MAX_LINES_SHOWN = 10, 30

# The name and the output of each failure.
failures: list[tuple[str, str]] = []


def cargo(log: str) -> Counter[str]:
    """Counts the tests of all programs that cargo ran. A program that died is one failure."""
    results = CARGO_RESULT.findall(log)
    count = Counter(failed=max(0, len(CARGO_START.findall(log)) - len(results)))
    for result in results:
        count.update(dict(zip(OUTCOMES, map(int, result), strict=True)))
    if count["failed"]:
        failures.extend(CARGO_FAILURE.findall(log) or [("a test program died", log)])
    return count


def junit(file: Path) -> Counter[str]:
    """Counts the tests of one report. A truncated report is one failure."""
    try:
        tests = ElementTree.parse(file).iter("testcase")
    except ElementTree.ParseError as error:
        failures.append((str(file), str(error)))
        return Counter(failed=1)
    count: Counter[str] = Counter()
    for test in tests:
        children = {child.tag: child for child in test}
        if (failure := children.get("failure", children.get("error"))) is not None:
            count["failed"] += 1
            # CTest leaves the message empty, and only records the test's output.
            output = failure.text or failure.get("message") or test.findtext("system-out") or ""
            failures.append((f"{test.get('classname')}::{test.get('name')}", output))
        else:
            count["skipped" if "skipped" in children else "passed"] += 1
    return count


def step(logs: Path, name: str) -> Counter[str]:
    log = COLOUR.sub("", (logs / f"{name}.log").read_text(errors="replace"))
    count = sum(map(junit, sorted(logs.glob(f"{name}/*.xml"))), cargo(log))
    if not count["failed"] and not (logs / f"{name}.ok").exists():
        count["failed"] = 1
        failures.append((f"make {name}", log))
    return count


def shortened(output: str) -> list[str]:
    """Returns the first and last lines: a test gives its reason first, and a step gives it last."""
    lines, half = JAVA_FRAME.sub("", output).strip().splitlines(), MAX_LINES_SHOWN // 2
    return lines if len(lines) <= MAX_LINES_SHOWN else [*lines[:half], "…", *lines[-half:]]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--without", action="append", default=[], help="a missing language or server"
    )
    parser.add_argument("logs", type=Path)
    parser.add_argument("steps", nargs="+")
    options = parser.parse_args()
    counts = {name: step(options.logs, name) for name in options.steps}
    total = sum(counts.values(), Counter[str]())

    print(f"\n{'step':<18}", *(f"{outcome:>8}" for outcome in OUTCOMES))
    for name, count in counts.items():
        if count.total():
            print(f"{name:<18}", *(f"{count[outcome]:>8}" for outcome in OUTCOMES))
    if total["skipped"]:
        print(f"\n{total['skipped']} skipped: {WHY_SKIPPED}")
    for group in options.without:
        print(f"\nSKIPPED {group}: `make tools-{group}` names the missing tools")
        if group == "java":
            print("SKIPPED zookeeper: the server needs Java")
        if os.environ.get("CI"):
            total["failed"] += 1
            failures.append((group, "its tools are missing, and CI allows no skip"))
    for number, (name, output) in enumerate(failures):
        lines = shortened(output) if number < MAX_FAILURES_SHOWN else []
        print(f"\nFAILED {name}", *lines, sep="\n    ")
    print(f"\n{total['passed']} passed, {total['failed']} failed")
    return 0 if total["passed"] and not total["failed"] else 1


sys.exit(main())
