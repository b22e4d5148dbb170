#!/usr/bin/env python3
"""Prints the conformance tests of one language as JSON. Each has plain steps for one backend.

usage: tests/conformance/cases.py LANGUAGE

First checks every case against format.toml. A misspelt word is therefore an error, and never a test
that checks nothing.

With FENCELOCK_TEST_TIER=quick, it prints only the tests of the quick tier.

To add a language, list it under the capabilities in format.toml, and write a runner:

1. Make one test of each printed entry, under its `name`. Skip an entry that has a text in `skip`.
2. Give each test an empty space of its `backend`, and make sure that FENCELOCK_URL isn't set.
3. Run the `steps` in order, and allow each 30 s. If your timers may fire early, wait longer.
4. If a step fails, print its number and its JSON. At the end, force all clients to close.
"""

import json
import os
import re
import sys
import tomllib
from collections import Counter
from collections.abc import Iterator, Set
from pathlib import Path
from typing import Any

FOLDER = Path(__file__).parent
ERRORS = (FOLDER / "../../core/src/error.rs").read_text("utf-8")

Object = dict[str, Any]


FORMAT: Object = tomllib.loads((FOLDER / "format.toml").read_text("utf-8"))
STEPS, CAPABILITIES, BACKENDS = FORMAT["steps"], FORMAT["capabilities"], FORMAT["backends"]
LOCK_ARGUMENTS = STEPS["lock"]["arguments"].split()

QUICK = os.environ.get("FENCELOCK_TEST_TIER") == "quick"
ROOM_MS = 20_000  # the delay that a quick case must survive
SHORT_WAIT_MS = 250  # a timeout below this is there to expire
PATIENT = {"connect_timeout_ms": 25_000, "request_timeout_ms": 25_000}


def long_text(value: Object) -> Object | str:
    return value["repeat"] * value["times"] + value.get("then", "") if "repeat" in value else value


def filled(value: Any, row: Object) -> Any:
    """Replaces each "$key" by the row's value of that key."""
    if isinstance(value, str) and value.startswith("$"):
        return row[value[1:]]
    if isinstance(value, list):
        return [filled(item, row) for item in value]
    if isinstance(value, dict):
        return {key: filled(item, row) for key, item in value.items()}
    return value


def cases(able: set[str]) -> Iterator[Object]:
    """Yields all cases. A case with rows comes once for each row."""
    for path in sorted(FOLDER.glob("*.json")):
        file = json.loads(path.read_text("utf-8"), object_hook=long_text)
        check_keys(file, {"about", "cases"}, {"tables"})
        for case in file["cases"]:
            optional = {"about", "rows", "needs", "backends", "slow_on", "values"}
            check_keys(case, {"id", "steps"}, optional)
            for row in file["tables"][case["rows"]] if "rows" in case else [{}]:
                steps = filled(case["steps"], row) if row else case["steps"]
                yield {
                    "name": ".".join([path.stem, case["id"], *([row["id"]] if row else [])]),
                    "needs": case.get("needs", []) + row.get("needs", []),
                    "backends": case.get("backends"),
                    "slow_on": case.get("slow_on", []),
                    "values": "rows" in case or case.get("values", False),
                    "steps": list(plain(steps, file.get("tables", {}), able)),
                }


def plain(steps: list[Object], tables: Object, able: set[str]) -> Iterator[Object]:
    """Repeats the steps of each `for_each`."""
    for step in steps:
        if step["do"] != "for_each":
            yield step
            continue
        check_keys(step, {"do", "row", "steps"})
        for row in tables[step["row"]]:
            if able.issuperset(row.get("needs", [])):
                yield from filled(step["steps"], row)


def tests(language: str) -> list[Object]:
    able = {word for word, row in CAPABILITIES.items() if language in row["languages"].split()}
    if not able:
        raise SystemExit(f"format.toml has no capability of the language {language!r}")
    found = []
    for case in cases(able):
        is_slow = any(map(bounds_time, case["steps"]))
        steps = case["steps"] if is_slow else [patient(step) for step in case["steps"]]
        lacking = [need for need in case["needs"] if need not in able]
        everywhere = ["memory"] if case["values"] and language != "rust" else BACKENDS
        for backend in case["backends"] or everywhere:
            is_in_tier = language == "rust" or backend in ("memory", "redis")
            if QUICK and (is_slow or backend in case["slow_on"] or not is_in_tier):
                continue
            found.append(
                {
                    "name": f"{case['name']}[{backend}]",
                    "backend": backend,
                    "skip": f"needs {', '.join(lacking)}" if lacking else None,
                    "steps": [] if lacking else [on(backend, with_options(it)) for it in steps],
                }
            )
    return found


def bounds_time(step: Object) -> bool:
    """Returns whether the step has a time limit, or a range of times, that a stall could exceed."""
    if step.get("error") in ("INVALID_ARGUMENT", "UNSUPPORTED", "CLOSED"):
        return False
    if step["do"] in ("lock", "lock_all") and "timeout_ms" in step:
        # A short timeout of a lock is there to expire, like an expected TIMEOUT.
        is_short = isinstance(step["timeout_ms"], int) and step["timeout_ms"] < SHORT_WAIT_MS
        step = step | {"timeout_ms": 0} if is_short else step
    if step.get("error") == "TIMEOUT":
        return bool(step.get("timeout_ms", 0) >= SHORT_WAIT_MS)
    words = step | step.get("shows", {})
    times = {key: value for key, value in words.items() if key.endswith("_ms")} | url_times(step)
    if "at_most_ms" in times:
        times["range"] = [times.pop("at_least_ms"), times.pop("at_most_ms")]
    spans = [time[1] - time[0] if isinstance(time, list) else time for time in times.values()]
    return any(isinstance(span, int | float) and 0 < span < ROOM_MS for span in spans)


def url_times(step: Object) -> dict[str, int]:
    found = re.findall(r"(fl\.\w+_ms)=(\d+)", f"{step.get('url')} {step.get('query')}")
    return {key: int(value) for key, value in found}


def patient(step: Object) -> Object:
    """Gives a client of the test's backend long timeouts, unless the step sets its own."""
    if step["do"] != "connect" or "url" in step:
        return step
    return {key: ms for key, ms in PATIENT.items() if f"fl.{key}" not in url_times(step)} | step


def with_options(step: Object) -> Object:
    """Lists the options of a lock, so that a runner can fail on one that it doesn't know."""
    if step["do"] not in ("lock", "lock_all"):
        return step
    return step | {"options": [key for key in step if f"{key}?" in LOCK_ARGUMENTS]}


def on(backend: str, step: Object) -> Object:
    """Replaces the rest of the ttl, which ZooKeeper doesn't know."""
    if backend != "zookeeper" or "shows" not in step:
        return step
    unknown = dict.fromkeys({"ttl_left_ms"} & step["shows"].keys())
    return {**step, "shows": {**step["shows"], **unknown}}


# The functions below check the cases against format.toml.


def check_keys(found: Object, required: Set[str], optional: Set[str] = frozenset()) -> None:
    missing, unknown = required - found.keys(), found.keys() - required - optional
    if missing or unknown:
        raise SystemExit(f"missing keys {missing}, unknown keys {unknown}: {str(found)[:1000]}")


def check_same(what: str, found: Set[str], wanted: Set[str]) -> None:
    if found != wanted:
        raise SystemExit(f"the cases and format.toml do not agree on {what}: {found ^ wanted}")


def check(cases: list[Object]) -> None:
    steps = [step for case in cases for step in case["steps"]]
    check_same("steps", {step["do"] for step in steps}, STEPS.keys())
    for step in steps:
        arguments = STEPS[step["do"]]["arguments"].split()
        result = STEPS[step["do"]].get("result", "").split()
        needed = arguments if "error" in step else arguments + result
        required = {"do", *(word for word in needed if not word.endswith("?"))}
        optional = {word.strip("?") for word in arguments + result}
        check_keys(step, required, optional | FORMAT["any_step"].keys())
        check_keys(step.get("shows", {}), set(), FORMAT["shows"].keys())

    needs = {need for case in cases for need in case["needs"]}
    check_same("capabilities", needs, CAPABILITIES.keys())
    backends = {backend for case in cases for backend in case["backends"] or BACKENDS}
    check_same("backends", backends, BACKENDS.keys())
    provoked = {step["error"] for step in steps if "error" in step}
    kinds = set(re.findall(r'ErrorKind::\w+ => "(\w+)"', ERRORS))
    check_same("errors", provoked ^ FORMAT["not_provoked"].keys(), kinds)
    for name, uses in Counter(case["name"] for case in cases).items():
        if uses > 1:
            raise SystemExit(f"{uses} cases have the name {name}")


if len(sys.argv) != 2:
    raise SystemExit(__doc__)
check(list(cases(able=set(CAPABILITIES))))
print("[\n" + ",\n".join(map(json.dumps, tests(sys.argv[1]))) + "\n]")
