"""The platforms, and the programs that use their installed packages."""

import functools
import json
import os
import shutil
import subprocess
import sys
import tarfile
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

HERE = Path(__file__).parent
ROOT = HERE.parents[1]
BUILT = ROOT / "target" / "platforms"
TOOLS = BUILT / "tools"
PACKAGES = ROOT / os.environ.get("FENCELOCK_TEST_DIST", BUILT / "packages")
INSTALLED = BUILT / "installed"
HANG_TIMEOUT = 600

Words = list[str | Path]

WINE = {
    "WINEPREFIX": str(TOOLS / "wine"),
    "WINEDEBUG": "-all",
    "WINEDLLOVERRIDES": "mscoree,mshtml,winemenubuilder.exe=",
}


@dataclass(frozen=True, eq=False)
class Platform:
    """A platform's names, and the commands that run its programs on this machine."""

    target: str
    archive: str
    launcher: Words = field(default_factory=list)
    runtimes: dict[str, str | Path] = field(default_factory=dict)
    environment: dict[str, str] = field(default_factory=dict)
    loader: Words = field(default_factory=list)
    """The dynamic loader, if this machine lacks it. Cargo's programs for musl need none."""

    @property
    def is_windows(self) -> bool:
        return "windows" in self.target

    def binary(self, name: str) -> Path:
        """Returns a program that cargo has built for this platform."""
        return BUILT / self.target / "debug" / (name + ".exe" * self.is_windows)


def musl(processor: str, *emulator: str) -> Platform:
    loader = TOOLS / f"musl-{processor}/usr/lib/{processor}-linux-musl/libc.so"
    names = (f"{processor}-unknown-linux-musl", f"linux-musl-{processor}")
    return Platform(*names, [*emulator], loader=[loader])


PLATFORMS = {
    "linux": Platform(
        *("x86_64-unknown-linux-gnu", "linux-x86_64"),
        runtimes={"python3.15": sys.executable, "java": "java"},
    ),
    "aarch64": Platform(
        *("aarch64-unknown-linux-gnu", "linux-aarch64"),
        launcher=["qemu-aarch64", "-L", TOOLS / "aarch64"],
        runtimes={
            "python3.15": TOOLS / "aarch64-python/bin/python",
            "node": TOOLS / "node-linux-arm64/bin/node",
        },
    ),
    "musl": musl("x86_64"),
    "musl-aarch64": musl("aarch64", "qemu-aarch64"),
    "windows": Platform(
        *("x86_64-pc-windows-gnu", "windows-x86_64"),
        launcher=["wine"],
        environment=WINE,
    ),
}

WASM_HOSTS: dict[str, Words] = {
    "node": ["node"],
    "deno": [HERE / "node_modules/.bin/deno", "run", "--allow-net", "--allow-read", "--allow-env"],
    "bun": [ROOT / "target/tools/bin/bun"],
}


@dataclass
class Program:
    """A command, which runs in the folder in which its package is installed."""

    words: Words
    folder: Path
    environment: dict[str, str] = field(default_factory=dict)

    def start(self, *arguments: str | Path, **options: Any) -> subprocess.Popen[str]:
        environment = os.environ | self.environment | options.pop("environment", {})
        options = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE) | options
        words = [*self.words, *arguments]
        return subprocess.Popen(words, cwd=self.folder, env=environment, text=True, **options)

    def run(self, *arguments: str | Path, stdin: str = "", code: int = 0, **options: Any) -> str:
        """Returns the output. If the exit code is expected to be an error, returns the errors."""
        with self.start(*arguments, **options) as process:
            try:
                output, errors = process.communicate(stdin, HANG_TIMEOUT)
            finally:
                process.kill()
        assert process.returncode == code, f"exit code {process.returncode}\n{output}\n{errors}"
        return errors if code else output


def package(pattern: str) -> Path:
    (found,) = PACKAGES.glob(pattern)
    return found


def new_folder(name: str) -> Path:
    """Returns a folder with nothing but the programs and the runners of the cases."""
    folder = INSTALLED / name
    shutil.rmtree(folder, ignore_errors=True)
    shutil.copytree(HERE / "programs", folder)
    shutil.copytree(ROOT / "bindings/node/tests/conformance", folder / "conformance")
    shutil.copy(ROOT / "bindings/python/tests/conformance_runner.py", folder)
    (folder / "package.json").write_text(json.dumps({"private": True}))
    return folder


def call(folder: Path, *words: str | Path) -> None:
    subprocess.run(words, cwd=folder, check=True, stdin=subprocess.DEVNULL)


def unpack(pattern: str, folder: Path) -> Path:
    archive = package(pattern)
    with tarfile.open(archive) as files:
        files.extractall(folder, filter="data")
    return folder / archive.name.removesuffix(".tar.gz")


def install_python(platform: Platform, language: str, folder: Path) -> Words:
    version = language.removeprefix("python")
    if platform is PLATFORMS["linux"]:
        choice: Words = ["--python", platform.runtimes[language]]
    else:
        choice = ["--python", sys.executable, "--python-version", version]
        choice += ["--python-platform", platform.target]
    wheels: Words = ["--no-index", "--find-links", PACKAGES, "--only-binary", ":all:", "--no-cache"]
    uv = Path(sys.executable).with_name("uv")
    call(folder, uv, "pip", "install", "--quiet", "--target", ".", *choice, *wheels, "fencelock")
    return [platform.runtimes[language], "-W", "error", "program.py"]


def install_java(platform: Platform, folder: Path) -> Words:
    tests = ROOT / "bindings/java/fencelock/target/test-classes"
    path = [folder, package("fencelock-?.?.?.jar"), tests, *sorted(TOOLS.glob("jars/*.jar"))]
    joined = ":".join(map(str, path))
    call(folder, "javac", "-cp", joined, "-d", ".", "Program.java")
    return [
        platform.runtimes["java"],
        "--enable-native-access=ALL-UNNAMED",
        "-XX:TieredStopAtLevel=1",
        "-cp",
        joined,
        "dev.fencelock.Program",
    ]


def install_c(platform: Platform, is_static: bool, folder: Path) -> Words:
    prefix = unpack(f"fencelock-c-*-{platform.archive}.tar.gz", folder)
    config = ["pkg-config", "--cflags", "--libs", *["--static"] * is_static]
    # The path is relative, because pkg-config would escape a folder's name that isn't ASCII.
    file = prefix.relative_to(folder) / "lib/pkgconfig/fencelock.pc"
    flags = subprocess.check_output([*config, file], cwd=folder, text=True)
    if is_static:
        flags = flags.replace("-lfencelock", str(prefix / "lib/libfencelock.a"))
    if not platform.is_windows:
        compiler = BUILT / platform.target / "zig-cc"
        rpath = f"-Wl,-rpath,{prefix}/lib"
        call(folder, compiler, "-std=c23", "program.c", *flags.split(), rpath, "-o", "c")
        return [*platform.loader, folder / "c"]
    # Debian's MinGW only knows C23 by the name of its draft.
    call(folder, "x86_64-w64-mingw32-gcc", "-std=c2x", "program.c", *flags.split(), "-o", "c.exe")
    if not is_static:
        shutil.copy(prefix / "bin/fencelock_c.dll", folder)
    return [folder / "c.exe"]


@functools.cache
def wasm_folder() -> Path:
    folder = new_folder("wasm")
    page = (ROOT / "bindings/wasm/README.md").read_text()
    (folder / "readme.mjs").write_text(page.split("```js\n")[1].split("```")[0])
    call(folder, "npm", "install", "--silent", package("fencelock-wasm-*.tgz"), "pg@8.23.1")
    return folder


@functools.cache
def program(name: str) -> Program:
    """Installs the package for PLATFORM/LANGUAGE, and returns the program that uses it."""
    system, language = name.split("/")
    if name == "wasi/rust":
        component = BUILT / "wasm32-wasip2/debug/rust-program.wasm"
        wasmtime = {"PYTHONPATH": str(TOOLS / "wasmtime")}
        return Program([sys.executable, "wasi.py", component], new_folder("wasi"), wasmtime)
    if system == "wasm":
        return Program([*WASM_HOSTS[language], "program.mjs", "fencelock-wasm"], wasm_folder())
    platform, folder = PLATFORMS[system], new_folder(f"{system}-{language}")
    if language.startswith(("python", "node", "java")) and language not in platform.runtimes:
        pytest.skip(f"only the workflows have a current {language} for {system}")
    words: Words
    if language.startswith("python"):
        words = install_python(platform, language, folder)
    elif language == "node":
        call(folder, "npm", "install", "--silent", "--offline", package("fencelock-?.?.?.tgz"))
        words = [*platform.loader, platform.runtimes["node"], "program.mjs", "fencelock"]
    elif language == "java":
        words = install_java(platform, folder)
    elif language in ("c", "static-c"):
        words = install_c(platform, language == "static-c", folder)
    elif language == "command":
        words = [*unpack(f"fencelock-cli-*-{platform.archive}.tar.gz", folder).glob("bin/*")]
    else:
        words = [platform.binary("rust-program" if language == "rust" else language)]
    return Program([*platform.launcher, *words], folder, platform.environment)
