"""The code of core follows the table of layers in core/ARCHITECTURE.md."""

import re
from pathlib import Path

CORE = Path(__file__).parents[3] / "core"
SRC = CORE / "src"


def layers() -> dict[str, int]:
    """Returns the row of each top-level module in the table. The top row is 0."""
    section = (CORE / "ARCHITECTURE.md").read_text("utf-8").partition("## Layers")[2]
    section = section.partition("\n## ")[0]
    rows = re.findall(r"^\| (`.*?) \|", section, re.MULTILINE)
    return {name: row for row, cell in enumerate(rows) for name in re.findall(r"`(\w+)", cell)}


def module_of(path: Path) -> str:
    return path.relative_to(SRC).parts[0].removesuffix(".rs")


def sources() -> dict[Path, str]:
    """Returns the code of each file, without its comments and its tests."""
    code = {}
    for path in SRC.rglob("*.rs"):
        if not {"tests", "tests.rs", "testing.rs"} & set(path.relative_to(SRC).parts):
            text = path.read_text("utf-8").partition("#[cfg(test)]\nmod tests {")[0]
            code[path] = re.sub(r"(?m)(^|\s)//.*", "", text)
    return code


def files_with(pattern: str) -> list[Path]:
    return [path for path, code in sources().items() if re.search(pattern, code)]


def test_the_table_lists_every_module() -> None:
    assert set(layers()) == {module_of(path) for path in sources()}


def test_imports_point_down() -> None:
    row = layers()
    upward = []
    for path, code in sources().items():
        # Enough `super::` also lead to the root of the crate.
        depth = len(path.relative_to(SRC).parts) - (path.name == "mod.rs")
        for name in re.findall(rf"\b(?:crate::|(?:super::){{{depth}}})(\w+|\{{)", code):
            # A name that isn't a module is an export of lib.rs, in the top row.
            if row.get(name, 0) < row[module_of(path)]:
                upward.append(f"{path.relative_to(SRC)} imports crate::{name}")
    assert upward == []


def test_the_protocol_has_no_io_clock_or_randomness() -> None:
    impure = files_with(r"tokio|std::(fs|io|net|thread)|::(now|random)\b")
    pure = {SRC / "protocol", SRC / "fence" / "machine"}
    assert [path for path in impure if pure & set(path.parents)] == []


def test_simulated_code_takes_timers_and_tasks_from_the_runtime() -> None:
    unsimulated = {"runtime", "file", "mongodb", "zookeeper", "unix"}
    direct = files_with(r"tokio::(time|spawn|task::spawn)|select! \{(?!\s*biased)")
    assert [path for path in direct if not unsimulated & set(path.relative_to(SRC).parts)] == []


def test_only_the_runtime_asks_the_system_for_time_or_randomness() -> None:
    system = r"SystemTime|time::(\{[^}]*)?\bInstant|clock_gettime|getrandom|fastrand|\brand::"
    assert {module_of(path) for path in files_with(system)} == {"runtime"}
