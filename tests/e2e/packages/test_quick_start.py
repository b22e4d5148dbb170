"""Each package, installed in an empty folder, runs the quick start of its own page."""

import os
import re
import shutil
import sys
import tarfile
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pages
import programs
import pytest
from conftest import ROOT, one


def unpack(archive: Path, folder: Path) -> Path:
    """Unpacks an archive and returns its only top folder."""
    with tarfile.open(archive) as files:
        files.extractall(folder, filter="data")
        (top,) = {name.split("/")[0] for name in files.getnames()}
    assert archive.name.startswith(top)
    return folder / top


def quick_start(language: str, page: str, folder: Path) -> str:
    code = pages.code(page, language, "Usage")
    assert "redis://127.0.0.1/" in code
    return programs.run_page(language, code, folder / "program")


def test_wheel(dist: Path, workdir: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    programs.run(workdir, sys.executable, "-m", "venv", "venv")
    python = workdir / "venv" / "bin" / "python"
    wheel = one(dist, "*.whl")
    programs.run(workdir, python, "-m", "pip", "install", "--quiet", "--no-index", wheel)
    monkeypatch.setattr(programs, "INTERPRETER", python)
    quick_start("python", "bindings/python/README.md", workdir)


def test_sdist(dist: Path, workdir: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Builds with the tool and the compiled crates of the other tests."""
    monkeypatch.setattr(programs, "LIMIT", 1800)
    monkeypatch.setenv("CARGO_TARGET_DIR", str(ROOT / "target"))
    monkeypatch.setenv("PATH", f"{Path(sys.executable).parent}:{os.environ['PATH']}")
    installed = str(workdir / "installed")
    options = ["--no-build-isolation", "--no-deps", "--no-index", "--target", installed]
    profile = "--config-settings=build-args=--profile=dev --offline"
    sdist = one(dist, "fencelock-[0-9]*.tar.gz")
    programs.run(workdir, sys.executable, "-m", "pip", "install", *options, profile, sdist)
    monkeypatch.setenv("PYTHONPATH", installed)
    quick_start("python", "bindings/python/README.md", workdir)


@pytest.fixture
def npm_package(dist: Path, workdir: Path) -> Path:
    """Installs the package with npm and returns its folder."""
    (workdir / "package.json").write_text("{}")
    package = one(dist, "fencelock-[0-9]*.tgz")
    programs.run(workdir, "npm", "install", "--offline", "--no-audit", "--no-fund", package)
    return workdir / "node_modules" / "fencelock"


def test_npm_package(npm_package: Path, workdir: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(programs, "NODE_PACKAGE", npm_package)
    quick_start("js", "bindings/node/README.md", workdir)
    both = "import('fencelock').then((a) => console.log(a.Lock === require('fencelock').Lock))"
    assert programs.run(workdir, "node", "-e", both) == "true\n"


def test_npm_ci_needs_nothing_from_the_registry(dist: Path, workdir: Path) -> None:
    """A stranger could register any unpublished name that npm asks for."""
    requests = []

    class EmptyRegistry(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            requests.append(self.path)
            self.send_error(404)

    (workdir / "package.json").write_text("{}")
    package = shutil.copy(one(dist, "fencelock-[0-9]*.tgz"), workdir)
    with HTTPServer(("127.0.0.1", 0), EmptyRegistry) as registry:
        threading.Thread(target=registry.serve_forever).start()
        url = f"http://127.0.0.1:{registry.server_port}"
        npm = ["npm", "--registry", url, "--no-audit", "--no-fund", "--no-update-notifier"]
        try:
            programs.run(workdir, *npm, "install", package)
            programs.run(workdir, *npm, "ci")
        finally:
            registry.shutdown()
    # npm may look up the optional peer dependency.
    assert set(requests) <= {"/@opentelemetry%2fapi"}
    programs.run(workdir, "node", "-e", "require('fencelock')")


# The settings from the page of the binding.
BUNDLERS = {
    "esbuild": "require('esbuild').buildSync({ entryPoints: ['job.js'], bundle: true,"
    " platform: 'node', loader: { '.node': 'copy' }, outdir: 'dist' })",
    "webpack": "require('webpack')({ entry: './job.js', target: 'node', mode: 'production',"
    " resolveLoader: { modules: [process.env.NODE_PATH] },"
    " module: { rules: [{ test: /\\.node$/, loader: 'node-loader' }] } },"
    " (error, built) => { if (error ?? built.hasErrors()) throw error ?? built.toString() })",
}


@pytest.mark.parametrize("bundler", BUNDLERS)
def test_npm_package_in_a_bundle(
    npm_package: Path, workdir: Path, monkeypatch: pytest.MonkeyPatch, bundler: str
) -> None:
    """The bundle includes the native module."""
    (workdir / "job.js").write_text(
        "const { connectSync } = require('fencelock')\n"
        "console.log('held', connectSync('memory:').lock('a').acquireSync().held)\n"
    )
    monkeypatch.setenv("NODE_PATH", str(ROOT / "bindings/node/node_modules"))
    programs.run(workdir, "node", "-e", BUNDLERS[bundler])
    monkeypatch.delenv("NODE_PATH")
    shutil.rmtree(npm_package.parent)
    (bundle,) = (workdir / "dist").glob("*.js")
    assert "held true" in programs.run(workdir, "node", bundle)


def test_jar(dist: Path, workdir: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    version = re.search(r'^version = "(.*)"$', (ROOT / "Cargo.toml").read_text(), re.MULTILINE)
    assert version
    jar = shutil.copy(dist / f"fencelock-{version[1]}.jar", workdir / "fencelock.jar")
    monkeypatch.setattr(programs, "JAR", jar)
    quick_start("java", "bindings/java/README.md", workdir)


# An application whose parent chooses the versions of Kotlin's compiler and libraries.
KOTLIN_POM = """<project>
<modelVersion>4.0.0</modelVersion><artifactId>start</artifactId>
<parent>
  <groupId>org.springframework.boot</groupId><artifactId>spring-boot-starter-parent</artifactId>
  <version>4.2.1</version><relativePath/>
</parent>
<dependencies>
  <dependency>
    <groupId>dev.fencelock</groupId><artifactId>fencelock-kotlin</artifactId><version>0</version>
    <scope>system</scope><systemPath>{jar}</systemPath>
  </dependency>
  <dependency>
    <groupId>org.jetbrains.kotlinx</groupId><artifactId>kotlinx-coroutines-core</artifactId>
  </dependency>
  <dependency><groupId>net.java.dev.jna</groupId>{jna}</dependency>
</dependencies>
<build><sourceDirectory>src</sourceDirectory><plugins><plugin>
  <groupId>org.jetbrains.kotlin</groupId><artifactId>kotlin-maven-plugin</artifactId>
</plugin></plugins></build>
</project>"""


def test_kotlin_jar_with_the_kotlin_of_spring_boot(
    dist: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Keeps the user's environment, because Maven needs its settings to download the compilers."""
    code = programs.of_this_run(pages.code("bindings/java/README.md", "kotlin", "Kotlin"))
    imports, body = code.split("\n\n", 1)
    stubs = "fun update(token: ULong) = check(token > 0uL)"
    (tmp_path / "src").mkdir()
    main = f'suspend fun main() {{\n{body}\nprintln("done")\n}}'
    (tmp_path / "src/Start.kt").write_text(f"{imports}\n{stubs}\n{main}\n")
    jar = one(dist, "fencelock-kotlin-[0-9].[0-9].[0-9].jar")
    (jna,) = re.findall(r"<artifactId>jna<.*\n.*", jar.with_suffix(".pom").read_text())
    (tmp_path / "pom.xml").write_text(KOTLIN_POM.format(jar=jar, jna=jna))
    monkeypatch.setattr(programs, "LIMIT", 900)
    maven = ["mvn", "-B", "-q", "-Dkotlin.compiler.daemon=false", "compile"]
    start = ["org.codehaus.mojo:exec-maven-plugin:3.8.1:exec", "-Dexec.executable=java"]
    options = ["-Dexec.classpathScope=compile", "-Dexec.args=-cp %classpath StartKt"]
    assert "done" in programs.run(tmp_path, *maven, *start, *options)


def test_c_archive(dist: Path, workdir: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    prefix = unpack(one(dist, "fencelock-c-*.tar.gz"), workdir)
    monkeypatch.setattr(programs, "INSTALLED", prefix)
    quick_start("c", "bindings/c/README.md", workdir)


def test_c_archive_by_cmake(dist: Path, workdir: Path) -> None:
    prefix = unpack(one(dist, "fencelock-c-*.tar.gz"), workdir)
    (workdir / "main.c").write_text(
        "#include <fencelock.h>\n#include <stdio.h>\n"
        "int main(void) { puts(fencelock_version()); }\n"
    )
    (workdir / "CMakeLists.txt").write_text(
        "cmake_minimum_required(VERSION 4.4)\nproject(clean C)\nfind_package(fencelock REQUIRED)\n"
        "add_executable(main main.c)\ntarget_link_libraries(main fencelock::fencelock)\n"
    )
    programs.run(workdir, "cmake", "-S", ".", "-B", "build", f"-DCMAKE_PREFIX_PATH={prefix}")
    programs.run(workdir, "cmake", "--build", "build")
    assert programs.run(workdir, workdir / "build" / "main").strip() in prefix.name


def test_command(dist: Path, workdir: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    prefix = unpack(one(dist, "fencelock-cli-*.tar.gz"), workdir)
    monkeypatch.setattr(programs, "INSTALLED", prefix)
    assert "state     free" in quick_start("sh", "bindings/cli/README.md", workdir)
    share = prefix / "share"
    assert "fencelock run" in (share / "man" / "man1" / "fencelock-run.1").read_text()
    assert all((share / f"man/man1/fencelock-{page}.1").exists() for page in ("top", "doctor"))
    completions = share / "bash-completion" / "completions" / "fencelock"
    programs.run(workdir, "bash", "-euc", f"source {completions}; complete -p fencelock")


def test_crates(dist: Path, workdir: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Builds the command from the crates alone, and the quick start of Rust with it."""
    folders = {
        name: unpack(one(dist, f"{name}-[0-9]*.crate"), workdir)
        for name in ("fencelock", "fencelock-shared", "fencelock-cli")
    }
    cli = folders["fencelock-cli"]
    # The versions and settings of the other tests let this build reuse their libraries.
    shutil.copy(ROOT / "Cargo.lock", cli / "Cargo.lock")
    workspace = (ROOT / "Cargo.toml").read_text()
    (profile,) = re.findall(r"^\[profile\.dev\]\n(?:.+\n)+", workspace, re.MULTILINE)
    settings = workdir / "settings.toml"
    settings.write_text(
        f"{profile}\n[patch.crates-io]\n"
        f'fencelock = {{ path = "{folders["fencelock"]}" }}\n'
        f'fencelock-shared = {{ path = "{folders["fencelock-shared"]}" }}\n'
    )
    blocks = [block.code for block in pages.blocks("core/README.md") if block.language == "rust"]
    starts = [code for code in blocks if "fn main" in code]  # the others are doc tests
    assert len(starts) == 1
    # The command gets another name, because other tests run `fencelock` from the shared target
    # folder.
    manifest = cli / "Cargo.toml"
    text = manifest.read_text().replace('name = "fencelock"\n', 'name = "packed"\n', 1)
    for number, code in enumerate(starts):
        program = f"#![allow(missing_docs)]\n{programs.of_this_run(code)}"
        (cli / f"start{number}.rs").write_text(program)
        text += f'\n[[bin]]\nname = "start{number}"\npath = "start{number}.rs"\n'
    manifest.write_text(text)
    target = ROOT / "target"
    monkeypatch.setattr(programs, "LIMIT", 1800)
    cargo = ["cargo", "build", "--offline", "--config", str(settings), "--bins"]
    programs.run(cli, *cargo, "--target-dir", target)
    for number in range(len(starts)):
        programs.run(workdir, target / "debug" / f"start{number}")
    assert "fencelock 0." in programs.run(workdir, target / "debug" / "packed", "--version")
