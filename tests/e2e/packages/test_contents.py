"""The facts that a package states about itself are true."""

import json
import re
import subprocess
import sys
import tarfile
import zipfile
from pathlib import Path

import pytest
from conftest import ROOT, one

ELF = b"\x7fELF"
BINARIES = [
    "*.whl",
    "fencelock-[0-9]*.tgz",
    "fencelock-[0-9].[0-9].[0-9].jar",
    "fencelock-kotlin-[0-9].[0-9].[0-9].jar",
    "fencelock-c-*.tar.gz",
    "fencelock-cli-*.tar.gz",
]


def files(package: Path) -> dict[str, bytes]:
    if package.suffix in {".whl", ".jar"}:
        with zipfile.ZipFile(package) as archive:
            return {name: archive.read(name) for name in archive.namelist()}
    with tarfile.open(package) as archive:
        members = [member for member in archive.getmembers() if member.isfile()]
        return {member.name: archive.extractfile(member).read() for member in members}  # type: ignore[union-attr]


@pytest.mark.parametrize("pattern", BINARIES)
def test_runs_with_the_c_library_that_is_promised(dist: Path, pattern: str, tmp_path: Path) -> None:
    found = [content for content in files(one(dist, pattern)).values() if content[:4] == ELF]
    assert found
    for number, content in enumerate(found):
        file = tmp_path / str(number)
        file.write_bytes(content)
        printed = subprocess.run(
            ["objdump", "-T", file], check=True, capture_output=True, text=True
        ).stdout
        needed = {tuple(map(int, v.split("."))) for v in re.findall(r"GLIBC_([\d.]+)", printed)}
        assert needed and max(needed) <= oldest_c_library(dist)


def oldest_c_library(dist: Path) -> tuple[int, int]:
    """Returns RHEL 7's version, or Debian 12's for packages that were only built for tests."""
    return (2, 17) if dist.name == "packages" else (2, 34)


def test_wheel_is_of_the_stable_interface_and_names_its_platform(dist: Path) -> None:
    wheel = one(dist, "*.whl")
    major, minor = oldest_c_library(dist)
    assert (
        "-cp315-abi3.abi3t-manylinux" in wheel.name and f"manylinux_{major}_{minor}_" in wheel.name
    )
    tools = Path(sys.executable).parent
    audit = subprocess.run([tools / "abi3audit", "--report", wheel], capture_output=True)
    (report,) = json.loads(audit.stdout)["specs"][str(wheel)]["wheel"]
    # abi3audit doesn't know the entry point of abi3t yet, which has replaced PyInit_.
    assert set(report["result"]["non_abi3_symbols"]) <= {"PyModExport__native"}
    assert report["result"]["is_abi3_baseline_compatible"]
    shown = subprocess.check_output([tools / "auditwheel", "show", wheel], text=True)
    assert f"manylinux_{major}_{minor}_" in shown


def test_wheel_has_the_types_and_needs_no_other_package(dist: Path) -> None:
    contents = files(one(dist, "*.whl"))
    assert {"fencelock/py.typed", "fencelock/_native.pyi"} <= contents.keys()
    assert not [name for name in contents if "test" in name]
    (metadata,) = [text.decode() for name, text in contents.items() if name.endswith("/METADATA")]
    assert "License-Expression: Apache-2.0" in metadata
    for requirement in re.findall(r"Requires-Dist: .*", metadata):
        assert requirement.endswith("extra == 'test'")


def test_npm_package_has_only_what_it_runs(dist: Path) -> None:
    modules = r"lib/(fence/)?\w+\.(js|d\.ts)|index\.(mjs|d\.mts)|fencelock\.[\w-]+\.node"
    about = r"package\.json|LICENSE|README\.md|THIRD-PARTY\.toml"
    for name, content in files(one(dist, "fencelock-[0-9]*.tgz")).items():
        assert re.fullmatch(rf"package/({modules}|{about})", name)
        is_debug_build = name.endswith(".node") and dist.name != "packages"
        assert is_debug_build or b"ForTest" not in content, f"{name} has a test hook"


@pytest.mark.parametrize("pattern", BINARIES)
def test_licence_is_inside(dist: Path, pattern: str) -> None:
    licence = (ROOT / "LICENSE").read_bytes()
    assert licence in files(one(dist, pattern)).values()


def test_licences_of_what_is_linked_in_come_along(dist: Path) -> None:
    """Checks the packages of `make dist`, which has the tool for the licences."""
    if dist.name != "packages":
        pytest.skip("packed for tests only")
    for pattern in BINARIES:
        contents = files(one(dist, pattern))
        (notices,) = [text for name, text in contents.items() if name.endswith("THIRD-PARTY.toml")]
        assert b'package_name = "tokio"' in notices
        assert b'package_name = "aws-config"' in notices


@pytest.mark.parametrize(
    "crate", ["fencelock", "fencelock-shared", "fencelock-metrics", "fencelock-cli"]
)
def test_crates_have_what_they_need_and_no_path_of_ours(dist: Path, crate: str) -> None:
    contents = files(one(dist, f"{crate}-[0-9]*.crate"))
    (manifest,) = [c for name, c in contents.items() if name.endswith("/Cargo.toml")]
    assert not re.search(rb'^path = "\.\.', manifest, re.MULTILINE)
    names = {name.split("/", 1)[1] for name in contents}
    assert names >= {"Cargo.toml", "Cargo.lock", "LICENSE"}
    assert names & {"src/lib.rs", "src/main.rs"}


def test_checksums_name_every_file(dist: Path) -> None:
    subprocess.run(
        ["sha256sum", "--check", "--strict", "--quiet", "SHA256SUMS"], cwd=dist, check=True
    )
    listed = {line.split()[1] for line in (dist / "SHA256SUMS").read_text().splitlines()}
    assert listed == {file.name for file in dist.iterdir()} - {"SHA256SUMS", "central"}


def bills(dist: Path) -> dict[str, str]:
    inside = files(one(dist, "*.whl"))
    (wheel,) = [text for name, text in inside.items() if name.endswith(".cyclonedx.json")]
    return {"wheel": wheel.decode()} | {f.name: f.read_text() for f in dist.glob("*.cdx.json")}


def test_bills_of_materials_name_what_is_linked(dist: Path) -> None:
    found = bills(dist)
    if dist.name == "packages":  # `make dist` has the tool for the others
        assert len(found) >= 6
    for name, text in found.items():
        bill = json.loads(text)
        assert bill["bomFormat"] == "CycloneDX", name
        parts = {part["name"]: part for part in bill["components"]}
        assert {"tokio", "redis", "mongodb", "zookeeper-client"} <= parts.keys(), name
        assert all(part.get("version") for part in parts.values()), name
        assert "rcgen" not in parts, f"{name} names what only tests use"
        assert str(ROOT) not in text, f"{name} names a folder of the builder"
