"""An empty folder for each test, and the packages."""

import os
import shutil
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
# The modules that make programs of the code on pages.
sys.path.insert(0, str(ROOT / "tests" / "e2e" / "docs"))

TOOLS = ("cargo", "cc", "cmake", "java", "node", "pkg-config", "tar")


def one(dist: Path, pattern: str) -> Path:
    """Returns the one file that matches the pattern."""
    found = [*dist.glob(pattern)]
    assert len(found) == 1, f"{pattern} in {dist}: {found}"
    return found[0]


@pytest.fixture(scope="session")
def dist() -> Path:
    folder = os.environ.get("FENCELOCK_TEST_DIST")
    assert folder, "FENCELOCK_TEST_DIST is not set: run the tests with `make test-packages`"
    return ROOT / folder


@pytest.fixture
def workdir(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Makes an empty folder with a new home. The environment only has variables for tools."""
    # Find these folders before the home changes, because rustup keeps its toolchains there.
    rust = {"CARGO_HOME": ".cargo", "RUSTUP_HOME": ".rustup"}
    homes = {name: os.environ.get(name, str(Path.home() / home)) for name, home in rust.items()}
    found = [shutil.which(tool) for tool in TOOLS]
    folders = [str(Path(tool).parent) for tool in found if tool]
    for name in list(os.environ):
        if not name.startswith(("FENCELOCK_TEST_", "SSL_CERT", "RUSTUP_")):
            monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("PATH", ":".join(dict.fromkeys([*folders, "/usr/bin", "/bin"])))
    monkeypatch.setenv("LANG", "C.UTF-8")
    for name, home in homes.items():
        monkeypatch.setenv(name, home)
    folder = tmp_path / "clean"
    folder.mkdir()
    monkeypatch.chdir(folder)
    return folder
