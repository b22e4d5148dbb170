"""Each installed package passes the conformance cases on its platform."""

import json
import re
import subprocess
import uuid
from pathlib import Path
from typing import Any

import pytest
from conftest import server_url
from platforms import ROOT, program

Object = dict[str, Any]

WINDOWS = ["windows/rust", "windows/python3.15", "windows/node", "windows/java"]
LINUX = [
    "linux/python3.15t",
    *("aarch64/rust", "aarch64/python3.15", "aarch64/node"),
    *("musl/rust", "musl/node", "musl-aarch64/rust", "musl-aarch64/node"),
]
WASM = ["wasm/node", "wasm/deno", "wasm/bun", "wasm/workerd", "wasi/rust"]
RUNS = [
    *((name, backend) for name in WINDOWS + LINUX + WASM for backend in ("memory", "redis")),
    *((name, backend) for name in WINDOWS for backend in ("file", "mongodb", "zookeeper")),
    ("musl/rust", "file"),
]
OPTIONS = {"redis": "prefix={}:", "mongodb": "collection=fencelock.{}", "zookeeper": "root=/{}"}


def space(backend: str, folder: str) -> Object:
    name = f"conformance-{uuid.uuid4()}"
    if backend in ("memory", "file"):
        url = f"memory:{name}" if backend == "memory" else f"file://{folder}/{name}"
        return {"url": url, "server": None}
    server = server_url(backend)
    url = f"{server}{'&' if '?' in server else '?'}fl.{OPTIONS[backend].format(name)}"
    return {"url": url, "server": [server, f"{name}:"] if backend == "redis" else None}


def is_possible(case: Object, system: str) -> bool:
    """Returns False if the case needs a URL that the platform rejects. Other tests show that."""
    missing = {"windows": r"redis\+unix|file", "wasm": r"redis\+unix|file|mongodb|zookeeper"}
    schemes = missing.get(system.replace("wasi", "wasm"))
    urls = [str(step.get("url")) for step in case["steps"]]
    return not case["skip"] and not (schemes and any(re.match(schemes, url) for url in urls))


@pytest.mark.parametrize(("name", "backend"), sorted(RUNS))
def test_cases(name: str, backend: str, tmp_path: Path, request: pytest.FixtureRequest) -> None:
    system, runtime = name.split("/")
    language = "node" if system == "wasm" else re.sub(r"[\d.]+t?", "", runtime)
    printed = subprocess.check_output([ROOT / "tests/conformance/cases.py", language])
    folder = f"/Z:{tmp_path}" if system == "windows" else str(tmp_path)
    cases = [
        case | space(backend, folder)
        for case in json.loads(printed)
        if case["backend"] == backend and is_possible(case, system)
    ]
    if runtime == "workerd":
        outcomes = request.getfixturevalue("worker")("cases", *cases)
    else:
        (program(name).folder / "cases.json").write_text(json.dumps(cases))
        lines = program(name).run("cases", stdin=json.dumps(cases)).splitlines()
        outcomes = [json.loads(line) for line in lines if line.startswith("{")]
    request.node.user_properties.append(("cases", len(cases)))
    failures = [
        f"{outcome['name']}: {outcome['error']}" for outcome in outcomes if outcome["error"]
    ]
    assert not failures, "\n".join(failures)
    assert cases and sorted(o["name"] for o in outcomes) == sorted(c["name"] for c in cases)
