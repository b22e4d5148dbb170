"""make and its scripts stop with a clear message where they can't work, and harm nothing."""

import importlib.metadata
import os
import re
import shutil
import subprocess
import tomllib
from pathlib import Path

import pages
import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from pages import ROOT

MAKEFILES = ["Makefile", "tests/tests.mk", "tests/versions.mk"]
TARGETS = re.findall(
    r"^([a-z-]+):.*## ", "".join((ROOT / name).read_text() for name in MAKEFILES), re.MULTILINE
)
IN_ANY_FOLDER = {"help", "demo", "clean", "node", "java", "uniffi", "c", "cli", "wasm"}


def script(file: Path, code: str) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(f"#!/bin/sh\n{code}\n")
    file.chmod(0o755)


def clone(folder: Path, tools: str = "") -> Path:
    """Copies the makefiles, and replaces tools.sh by some lines of code."""
    script(folder / "tests/scripts/tools.sh", tools)
    for name in [*MAKEFILES, "tests/scripts/summary.py"]:
        shutil.copy(ROOT / name, folder / name)
    return folder


def run(folder: Path, *command: str | Path, **variables: str) -> tuple[int, str]:
    """Returns the exit code and the output. The command doesn't inherit the outer make's state."""
    env = {"PATH": os.environ["PATH"], "HOME": str(folder)} | variables
    ended = subprocess.run(
        command, cwd=folder, env=env, capture_output=True, text=True, timeout=120
    )
    return ended.returncode, ended.stdout + ended.stderr


@pytest.mark.parametrize("name", ["work projects", "work;x", "work&x", "wor?", "work'x", "work$x"])
def test_a_path_that_a_shell_would_change_stops_make_before_any_command(
    tmp_path: Path, name: str
) -> None:
    folder = clone(tmp_path / name / "fencelock", tools="touch changed")
    script(tmp_path / "work/thesis", "")
    before = sorted(tmp_path.rglob("*"))
    for target in [*sorted(set(TARGETS) - IN_ANY_FOLDER), "steps", "dev-c"]:
        status, output = run(folder, "make", "demo", target)
        assert status and "Move this clone" in output, target
    assert sorted(tmp_path.rglob("*")) == before


def test_the_other_targets_never_put_the_path_in_a_command(tmp_path: Path) -> None:
    folder = clone(tmp_path / "work projects")
    for name in ("package.json", "package-lock.json"):
        script(folder / "bindings/node" / name, "")
    status, output = run(folder, "make", "--dry-run", *IN_ANY_FOLDER, "tools-rust")
    assert status == 0 and "work projects" not in output, output


def test_an_unusual_but_harmless_path_is_accepted(tmp_path: Path) -> None:
    assert run(clone(tmp_path / "zoë@2,a=b%2F+~"), "make", "--dry-run", "lint-java")[0] == 0


@pytest.mark.parametrize("prefix", ["~/my tools", "{}/my tools"])
def test_an_installation_gets_its_prefix_as_one_argument(tmp_path: Path, prefix: str) -> None:
    folder = clone(tmp_path / "work projects")
    script(folder / "bindings/cli/install.sh", 'printf "[%s]" "$@"')
    _, output = run(folder, "make", "cli", "BUILD=true", f"PREFIX={prefix.format(folder)}")
    assert f"[{folder}/target/release][{folder}/my tools]" in output


@pytest.mark.parametrize(
    "command", [["bindings/packaging/dist.sh"], ["tests/scripts/tools.sh", "conda"]]
)
def test_a_script_replaces_no_folder_outside_target(tmp_path: Path, command: list[str]) -> None:
    script(tmp_path / "thesis", "")
    status, output = run(ROOT, *command, tmp_path, "nothing")
    assert status and "must be below" in output
    assert (tmp_path / "thesis").exists()


def test_on_another_system_the_tests_stop_and_name_each_languages_commands(tmp_path: Path) -> None:
    folder = clone(tmp_path / "clone", tools="touch changed")
    script(tmp_path / "bin/uname", "echo Darwin")
    status, output = run(folder, "make", "test", PATH=f"{tmp_path}/bin:{os.environ['PATH']}")
    assert status and not (folder / "changed").exists()
    assert all(
        words in output for words in ("Linux", "cargo test", "pytest", "npm test", "mvn test")
    )


@pytest.mark.parametrize("server", ["mongodb", "postgresql"])
@pytest.mark.parametrize("ci", ["", "true"])
def test_a_missing_server_is_named_and_only_fails_ci(tmp_path: Path, server: str, ci: str) -> None:
    folder = clone(tmp_path, tools=f'case "$*" in *{server}*) exit 1; esac')
    with (folder / "Makefile").open("a") as makefile:
        makefile.write("one:\n\t@echo 'test result: ok. 1 passed; 0 failed; 0 ignored;'\n")
    status, output = run(folder, "make", "test", "SETUP=help", "BUILDS=help", "TESTS=one", CI=ci)
    assert f"SKIPPED {server}" in output
    assert f"\n1 passed, {1 if ci else 0} failed\n" in output
    assert bool(status) == bool(ci)


def on_a_mac(folder: Path, rust: str | None) -> dict[str, str]:
    """Makes a clone with the real tools.sh. Each program that could fetch only leaves a trace."""
    clone(folder)
    for name in ("Cargo.toml", "tests/scripts/tools.sh"):
        shutil.copy(ROOT / name, folder / name)
    stubs = {
        "uname": "echo Darwin",
        "cargo": f"echo cargo {rust}" if rust else "exit 127",
        **dict.fromkeys(["cc", "javac", "node"], ""),
        **dict.fromkeys(["apt-get", "micromamba"], f"touch {folder}/fetched"),
        "python3": f'[ "$1" != -m ] || touch {folder}/fetched',
    }
    for name, code in stubs.items():
        script(folder / "bin" / name, code)
    return {"PATH": f"{folder}/bin:{os.environ['PATH']}"}


@pytest.mark.parametrize("target", ["demo", "python", "node", "java", "uniffi", "cli", "dist"])
def test_a_mac_without_rust_fetches_nothing_and_names_rustup(tmp_path: Path, target: str) -> None:
    status, output = run(tmp_path, "make", target, **on_a_mac(tmp_path, rust=None))
    assert status and "with rustup" in output, output
    assert not (tmp_path / "fetched").exists()


@pytest.mark.parametrize("rust", ["1.96.0", "1.99.1", "1.100.0", "1.101.0"])
def test_a_mac_only_prints_something_if_its_rust_is_too_old(tmp_path: Path, rust: str) -> None:
    status, output = run(tmp_path, "make", "tools-rust", **on_a_mac(tmp_path, rust))
    if rust.startswith("1.9"):
        assert status and "install Rust 1.100 or later" in output
    else:
        assert (status, output) == (0, "")
    assert not (tmp_path / "fetched").exists()


def test_linux_takes_no_rust_that_is_too_old(tmp_path: Path) -> None:
    path = on_a_mac(tmp_path, "1.96.0")
    script(tmp_path / "bin/uname", "echo Linux")
    script(tmp_path / "bin/micromamba", 'echo "$@" >asked; exit 1')
    status, output = run(tmp_path, "make", "tools-rust", **path)
    assert status and "with rustup" in output
    assert (tmp_path / "asked").read_text().endswith(" rust>=1.100\n")


def test_lint_skips_each_target_that_rustup_cannot_add(tmp_path: Path) -> None:
    file = clone(tmp_path) / "tests/scripts/check-targets.sh"
    shutil.copy(ROOT / file.relative_to(tmp_path), file)
    script(tmp_path / "bin/rustc", "echo missing")
    script(tmp_path / "bin/rustup", 'echo "$@" | grep -q windows')
    script(tmp_path / "bin/cargo", 'echo "checked $5"')
    status, output = run(tmp_path, file, PATH=f"{tmp_path}/bin:{os.environ['PATH']}")
    assert status == 0 and re.findall(r"^(\w+) (\w+)", output, re.MULTILINE) == [
        ("SKIPPED", "wasm32"),
        ("SKIPPED", "aarch64"),
        ("checked", "x86_64"),
    ]


@pytest.mark.parametrize("jdk", ["17", "24.0.2", "25", "25.0.3", "27"])
def test_each_release_of_a_jdk_from_25_is_accepted(tmp_path: Path, jdk: str) -> None:
    path = on_a_mac(tmp_path, "1.100.0")
    is_new = int(jdk[:2]) >= 25
    script(tmp_path / "bin/mvn", "")
    script(
        tmp_path / "bin/javac",
        f'[ "$1" != --release ] || [ "$2" -le {jdk[:2]} ] && echo javac {jdk}',
    )
    status, output = run(tmp_path, "make", "tools-java", **path)
    assert (status == 0, "too old: java" not in output) == (is_new, is_new), output


@pytest.mark.parametrize("fits", [False, True])
def test_maven_only_gets_a_java_home_that_can_build_the_jars(tmp_path: Path, fits: bool) -> None:
    home = tmp_path / "my jdk"
    script(home / "bin/javac", f"echo javac; exit {0 if fits else 2}")
    folder = clone(tmp_path, tools='echo "$JAVA_HOME"')
    assert run(folder, "make", "tools-java", JAVA_HOME=str(home))[1] == f"{home if fits else ''}\n"


@pytest.mark.parametrize("maven", ["3.6.3", "3.9.16", "3.10.0", "4.0.0"])
def test_linux_replaces_an_old_maven(tmp_path: Path, maven: str) -> None:
    path = on_a_mac(tmp_path, None)
    script(tmp_path / "bin/uname", "echo Linux")
    script(tmp_path / "package/bin/mvn", "echo Apache Maven 3.10.3")
    unpack = 'for word; do last=$word; done; cp -r package "${last#*=}"'
    script(
        tmp_path / "bin/mvn", f'[ "$1" = --version ] || {{ {unpack}; }}; echo Apache Maven {maven}'
    )
    assert run(tmp_path, "make", "tools-java", **path)[0] == 0
    assert (tmp_path / "target/tools/bin/mvn").exists() == (maven in ("3.6.3", "3.9.16"))


def test_an_environment_is_fetched_again_if_its_packages_change(tmp_path: Path) -> None:
    path = on_a_mac(tmp_path, None)
    script(tmp_path / "bin/micromamba", 'mkdir "$5" && echo "$9" >>asked')
    for package in ("redis-server=7.0", "redis-server=7.0", "redis-server=8.8"):
        run(tmp_path, "tests/scripts/tools.sh", "conda", tmp_path / "target/redis", package, **path)
    assert (tmp_path / "asked").read_text().split() == ["redis-server=7.0", "redis-server=8.8"]


def test_a_folder_whose_name_is_not_ascii_gets_a_locale_for_the_jvm(tmp_path: Path) -> None:
    folder = clone(tmp_path / "下载", tools="locale charmap")
    assert run(folder, "make", "tools-java", LC_ALL="C") == (0, "UTF-8\n")


def test_the_users_url_reaches_the_demo_and_the_examples_but_no_test(tmp_path: Path) -> None:
    folder = clone(tmp_path)
    with (folder / "Makefile").open("a") as makefile:
        makefile.write("one:\n\t@env >seen; echo 'test result: ok. 1 passed; 0 failed; 0 ignored;'")
    for program in ("target/tools/bin/cargo", ".venv/bin/python"):
        script(folder / program, 'echo "got $FENCELOCK_URL"')
    exported = {"FENCELOCK_URL": "memory:", "FENCELOCK_PASSWORD": "secret", "FORCE_COLOR": "1"}
    steps = ["SETUP=help", "BUILDS=help", "TESTS=one", "BUILT=yes"]
    status, output = run(folder, "make", "demo", "test", "examples", *steps, **exported)
    assert status == 0 and output.count("got memory:") == 2, output
    assert not [name for name in exported if name in (folder / "seen").read_text()]


def test_the_pages_are_found_without_git(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    shutil.copy(ROOT / ".gitignore", tmp_path)
    for name in ("core/README.md", "target/README.md"):
        script(tmp_path / name, "")
    monkeypatch.setattr(pages, "ROOT", tmp_path)
    assert pages.files("*.md") == ["core/README.md"]


@pytest.mark.parametrize("python", ["3.14.8", "3.15.9", "3.16.0a1", "3.20.1"])
def test_only_the_pinned_packages_limit_the_version_of_python(tmp_path: Path, python: str) -> None:
    path = on_a_mac(tmp_path, "1.100.0")
    script(tmp_path / "bin/python3", f"echo Python {python}")
    for program in ("node", "npm", "redis-server", "redis-cli", "mongod", "postgres"):
        script(tmp_path / "bin" / program, "echo 26.0.0")
    others = [f"tools-{group}" for group in ("rust", "node", "redis", "mongodb", "postgresql")]
    assert run(tmp_path, "make", *others, **path) == (0, "")
    fits = python.startswith("3.15")
    status, output = run(tmp_path, "make", "tools-python", **path)
    assert (status == 0, "need Python 3.15" not in output) == (fits, fits), output
    assert not (tmp_path / "fetched").exists()


def test_linux_fetches_a_python_that_fits_the_pins(tmp_path: Path) -> None:
    path = on_a_mac(tmp_path, None)
    script(tmp_path / "bin/uname", "echo Linux")
    script(tmp_path / "bin/python3", "echo Python 3.16.0")
    script(tmp_path / "package/bin/python3", "echo Python 3.15.0")
    script(tmp_path / "bin/micromamba", 'cp -r package "$5"')
    assert run(tmp_path, "make", "tools-python", **path)[0] == 0
    assert run(tmp_path, "target/tools/bin/python3") == (0, "Python 3.15.0\n")
    assert not (tmp_path / "fetched").exists()


def test_the_constraints_pin_each_python_package_that_make_installs() -> None:
    constraints = (ROOT / "tests/constraints.txt").read_text()
    assert "://" not in constraints and "--hash" not in constraints
    pinned = dict(re.findall(r"^([\w-]+)==(\S+)", constraints, re.MULTILINE))
    project = tomllib.loads((ROOT / "bindings/python/pyproject.toml").read_text())["project"]
    lines = (ROOT / "tests/requirements.txt").read_text().splitlines()
    lines += project["optional-dependencies"]["test"]
    needed = [Requirement(line.partition("  #")[0]) for line in lines if not line.startswith("#")]
    for package in needed:
        installed = importlib.metadata.distribution(package.name)
        assert installed.version == pinned.get(canonicalize_name(package.name)), package
        for each in map(Requirement, installed.requires or []):
            applies = (
                each.marker is None or each.marker.evaluate({"extra": extra})
                for extra in ["", *package.extras]
            )
            if any(applies) and each not in needed:
                needed.append(each)


def test_a_step_is_announced_while_it_runs(tmp_path: Path) -> None:
    folder = clone(tmp_path)
    with (folder / "Makefile").open("a") as makefile:
        makefile.write("one:\n\t@cp output during\n")
    run(folder, "sh", "-c", "make test SETUP=one BUILDS=help TESTS=help >output")
    *_, warning, step = (folder / "during").read_text().splitlines()
    assert "compiles for several minutes" in warning
    assert step.split() == ["make", "one", "started"]


@pytest.mark.parametrize("skipped", [0, 3])
def test_one_line_explains_the_skipped_tests_above_the_total(tmp_path: Path, skipped: int) -> None:
    folder = clone(tmp_path)
    with (folder / "Makefile").open("a") as makefile:
        makefile.write(
            f"one two:\n\t@echo 'test result: ok. 2 passed; 0 failed; {skipped} ignored;'\n"
        )
    status, output = run(folder, "make", "test", "SETUP=help", "BUILDS=help", "TESTS=one two")
    assert status == 0 and output.endswith("\n4 passed, 0 failed\n"), output
    assert re.findall(r"^(\d+) skipped: ", output, re.MULTILINE) == (["6"] if skipped else [])
