"""The code of core follows the tables of layers in core/ARCHITECTURE.md."""

import re
from pathlib import Path

import pytest

CORE = Path(__file__).parents[3] / "core"
SRC = CORE / "src"
# The folder that each table describes, by the title of its section.
FOLDERS = {"Layers": SRC, "Inside the Redis backend": SRC / "backend" / "redis"}


def layers(title: str) -> dict[str, int]:
    """Returns the row of each module in a table. The top row is 0."""
    section = (CORE / "ARCHITECTURE.md").read_text("utf-8").partition(f"## {title}")[2]
    section = section.partition("\n## ")[0]
    rows = re.findall(r"^\| (`.*?) \|", section, re.MULTILINE)
    return {name: row for row, cell in enumerate(rows) for name in re.findall(r"`(\w+)", cell)}


def module_of(path: Path, folder: Path = SRC) -> str:
    return path.relative_to(folder).parts[0].removesuffix(".rs")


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


@pytest.mark.parametrize("title", FOLDERS)
def test_the_table_lists_every_module(title: str) -> None:
    folder = FOLDERS[title]
    modules = {module_of(path, folder) for path in sources() if folder in path.parents}
    assert set(layers(title)) == modules


@pytest.mark.parametrize("title", FOLDERS)
def test_imports_point_down(title: str) -> None:
    row, folder = layers(title), FOLDERS[title]
    root = "::".join(["crate", *folder.relative_to(SRC).parts])
    upward = []
    for path, code in sources().items():
        if folder not in path.parents:
            continue
        # Enough `super::` also lead to the root of the folder.
        depth = len(path.relative_to(folder).parts) - (path.name == "mod.rs")
        for name in re.findall(rf"\b(?:{root}::|(?:super::){{{depth}}})(\w+|\{{)", code):
            # A name that isn't a module is an item of the folder's own file, in the top row.
            if row.get(name, 0) < row[module_of(path, folder)]:
                upward.append(f"{path.relative_to(SRC)} imports {root}::{name}")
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
