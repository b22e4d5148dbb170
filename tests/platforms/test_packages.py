"""The packages of each platform install, load, and release their leases at exit."""

import json
import re
import subprocess
import zipfile

import fencelock
import pytest
from platforms import HERE, PACKAGES, PLATFORMS, ROOT, package, program

FOREIGN = ["aarch64", "musl", "musl-aarch64", "windows"]
PYTHONS = ["linux/python3.15", "linux/python3.15t", "aarch64/python3.15", "windows/python3.15"]
PROGRAMS = [
    *(f"{system}/{language}" for system in FOREIGN for language in ("rust", "node", "c")),
    *PYTHONS,
    *("linux/java", "windows/java", "windows/static-c"),
]


def is_free(url: str, name: str) -> bool:
    with fencelock.connect(url) as client:
        return client.inspect(name).state == "free"


@pytest.mark.parametrize("user", PROGRAMS)
def test_g7_a_normal_exit_releases_the_lease(user: str, redis_url: str, name: str) -> None:
    assert int(program(user).run("exit", redis_url, name)) > 0
    assert is_free(redis_url, name)


@pytest.mark.parametrize("python", PYTHONS)
def test_g1_threads_and_event_loops_exclude_each_other(
    python: str, redis_url: str, name: str
) -> None:
    seen = json.loads(program(python).run("contend", redis_url, name))
    loop = "ProactorEventLoop" if python.startswith("windows") else "_UnixSelectorEventLoop"
    assert seen == {"count": 200, "loops": [loop], "gil": not python.endswith("t")}


@pytest.mark.parametrize("python", PYTHONS)
def test_g7_a_loss_or_the_end_of_the_loop_ends_a_block(
    python: str, redis_url: str, name: str
) -> None:
    assert program(python).run("cancel", redis_url, name).split() == ["LockLost", "free"]


@pytest.mark.parametrize("system", ["aarch64", "musl", "musl-aarch64"])
def test_the_command_runs_a_command(system: str, redis_url: str, name: str) -> None:
    script = "echo $FENCELOCK_TOKEN"
    output = program(f"{system}/command").run(
        "--url", redis_url, "run", name, "--", "sh", "-c", script
    )
    assert int(output) > 0 and is_free(redis_url, name)


def test_one_jar_has_the_library_of_every_platform() -> None:
    with zipfile.ZipFile(package("fencelock-?.?.?.jar")) as jar:
        found = re.findall(r"native/([\w-]+)/\w+\.(?:so|dll)", " ".join(jar.namelist()))
    assert sorted(found) == sorted(platform.archive for platform in PLATFORMS.values())


@pytest.mark.parametrize("processor", ["x86_64", "aarch64"])
def test_the_wheel_for_musl_needs_no_other_library(processor: str) -> None:
    """No package source has a Python for musl, so nothing here can import these wheels."""
    wheel = package(f"fencelock-*-cp315-abi3.abi3t-musllinux_1_2_{processor}.whl")
    with zipfile.ZipFile(wheel) as files:
        (module,) = [name for name in files.namelist() if name.endswith(".so")]
        assert b"GLIBC_2" not in files.read(module)


def test_the_script_of_the_workflows_passes_here() -> None:
    subprocess.run([HERE / "try.sh", PACKAGES, "linux-x86_64"], check=True)


def test_the_workflows_are_valid() -> None:
    subprocess.run(["actionlint"], cwd=ROOT, check=True)
