#!/usr/bin/env python3
"""Prepares and checks a release. CONTRIBUTING.md describes the steps; nothing here uploads.

usage: release.py prepare URL NAME EMAIL   fills in the repository, the developer and the date
       release.py check TAG [PACKAGES]     lists all that the sources, and the packages, still lack
       release.py bundle PACKAGES          writes Maven Central's bundle, for dist.sh

With REHEARSAL=yes in the environment, the packages may lack platforms.
"""

import hashlib
import json
import os
import posixpath
import re
import subprocess
import sys
import tarfile
import tomllib
import zipfile
from collections.abc import Iterator
from datetime import date
from fnmatch import filter as matching
from pathlib import Path
from xml.etree import ElementTree
from xml.sax.saxutils import escape

ROOT = Path(__file__).resolve().parents[2]
VERSION: str = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
CRATES = [
    f"{name}/Cargo.toml" for name in ("core", "bindings/shared", "bindings/metrics", "bindings/cli")
]
NPM = ["bindings/node/package.json", "bindings/wasm/package.json"]
PYPROJECT, POM = "bindings/python/pyproject.toml", "bindings/java/pom.xml"
JARS = ["fencelock", "fencelock-spring-boot-starter", "fencelock-kotlin"]

# Registries and alerts show these outside the repository, where a relative link leads nowhere.
PUBLISHED_PAGES = [
    "examples/prometheus/alerts.yml",
    "core/README.md",
    "core/docs/guarantees.md",
    *(f"bindings/{name}/README.md" for name in ("cli", "java", "node", "python", "wasm")),
]
RELATIVE_LINK = re.compile(
    r"(\]\(|^\[[^\]]+\]: |runbook_url: )(?![a-z]+:|#)([\w./-]*[./][\w./-]*)", re.MULTILINE
)
# The pages for users may not say any of this, because users install from a registry.
UNRELEASED = re.compile(
    r"(?i)\b(a|your|fresh)\s+clone\b|isn't (on \S+.*yet|released)|until (it's on|\w+ is released)"
    r"|\.\./fencelock|install \./bindings|npm pack\b|mavenLocal"
    r"|target/(install|wasm|packages|tools)|/fencelock/bindings|npm install --prefix"
    r"|\bmake (c|cli|java|node|uniffi|wasm)\b"
)
# Each pattern finds our own version in the files that match its key.
VERSIONS = {
    "Cargo.toml": r'^(?:fencelock.* )?version = "=?(.*?)"',
    "Cargo.lock": r'^name = "fencelock.*"\nversion = "(.*)"',
    "*/package*.json": r'"name": "fencelock(?:-wasm)?",\s+"version": "(.*)"',
    "*/pom.xml": r"<artifactId>fencelock.*</artifactId>\s+<version>(\d.*)</version>",
    "include/fencelock.h": r'FENCELOCK_VERSION "(.*)"',
    "*/Native.java": r' VERSION = "(.*)"',
    "*/alerts.yml": r"/blob/v(\d+\.\d+\.\d+)",
    "*.md": r"(?:fencelock[a-z-]*[-:]|/blob/v)(\d+\.\d+\.\d+)",
}
# The platforms of the workflow `packages`, and their names in Node, in a wheel and in Kotlin's jar.
PLATFORMS = {
    "linux-x86_64": ("linux-x64-gnu", "manylinux*_x86_64", "linux-x86-64"),
    "linux-aarch64": ("linux-arm64-gnu", "manylinux*_aarch64", "linux-aarch64"),
    "linux-musl-x86_64": ("linux-x64-musl", "musllinux*_x86_64", None),
    "linux-musl-aarch64": ("linux-arm64-musl", "musllinux*_aarch64", None),
    "macos-x86_64": ("darwin-x64", "macosx*_x86_64", "darwin-x86-64"),
    "macos-aarch64": ("darwin-arm64", "macosx*_arm64", "darwin-aarch64"),
    "windows-x86_64": ("win32-x64-msvc", "win_amd64", None),
}


def read(name: str) -> str:
    return (ROOT / name).read_text("utf-8")


def repository() -> str | None:
    url: str | None = tomllib.loads(read("Cargo.toml"))["workspace"]["package"].get("repository")
    return url


def prepare(url: str, name: str, email: str) -> None:
    """Adds the fields that the manifests lack, dates the changelog, and makes links absolute."""
    url = url.removesuffix("/").removesuffix(".git")
    if not re.fullmatch(r"https://[\w.-]+/[\w./-]+", url) or "/OWNER/" in url or "@" not in email:
        sys.exit("expected the repository's https URL, your name and your email address")
    if (old := repository()) not in (None, url):
        sys.exit(f"the sources already name {old}; undo that with git, or replace it everywhere")

    def insert(file: str, before: str, text: str, unless: str) -> None:
        if unless not in read(file):
            (ROOT / file).write_text(read(file).replace(before, text + before, 1), "utf-8")

    insert("Cargo.toml", "authors = ", f'repository = "{url}"\n', "\nrepository")
    for file in CRATES:
        insert(file, "authors.workspace", "repository.workspace = true\n", "\nrepository")
    for file in NPM:
        fields = {"type": "git", "url": f"git+{url}.git", "directory": posixpath.dirname(file)}
        text = json.dumps(fields, indent=2).replace("\n", "\n  ")
        insert(file, '"author"', f'"repository": {text},\n  ', '"repository"')
    urls = f'[project.urls]\nRepository = "{url}"\n\n'
    insert(PYPROJECT, "[project.optional-dependencies]", urls, "[project.urls]")
    # Without these attributes, Maven appends the name of each module to the URLs.
    keep = 'child.scm.{}.inherit.append.path="false"'.format
    scm = f"<url>{url}</url>\n  <scm {keep('url')} {keep('connection')}>\n    <url>{url}</url>\n"
    insert(
        POM,
        "<licenses>",
        f"{scm}    <connection>scm:git:{url}.git</connection>\n  </scm>\n  ",
        "<scm",
    )
    developer = f"<developer><name>{escape(name)}</name><email>{escape(email)}</email></developer>"
    insert(POM, "<licenses>", f"<developers>\n    {developer}\n  </developers>\n  ", "<developers>")

    dated = read("CHANGELOG.md").replace("] - unreleased", f"] - {date.today()}", 1)
    (ROOT / "CHANGELOG.md").write_text(dated, "utf-8")
    for page in PUBLISHED_PAGES:
        (ROOT / page).write_text(with_absolute_links(page, f"{url}/blob/v{VERSION}"), "utf-8")


def with_absolute_links(page: str, base: str) -> str:
    def absolute(link: re.Match[str]) -> str:
        return f"{link[1]}{base}/{posixpath.normpath(f'{page}/../{link[2]}')}"

    return RELATIVE_LINK.sub(absolute, read(page))


def found(pattern: re.Pattern[str], file: str) -> Iterator[tuple[str, re.Match[str]]]:
    """Yields each match in a file, after its place in the form FILE:LINE."""
    text = read(file)
    for match in pattern.finditer(text):
        line = text.count("\n", 0, match.end()) + 1
        yield f"{file}:{line}", match


def faults_of_sources(tag: str) -> Iterator[str]:
    git = subprocess.run(["git", "ls-files"], cwd=ROOT, capture_output=True, text=True, check=True)
    files = git.stdout.splitlines()
    if not re.fullmatch(r"v\d+\.\d+\.\d+", tag):
        yield f"the tag {tag} doesn't have the form v{VERSION}"
    version = tag.removeprefix("v")
    for names, pattern in VERSIONS.items():
        for file in matching(files, names):
            for place, match in found(re.compile(pattern, re.MULTILINE), file):
                if match[1] != version:
                    yield f"{place}: the version is {match[1]}, but the tag is {tag}"
    if not re.search(
        rf"^## \[{re.escape(version)}\] - \d{{4}}-\d\d-\d\d$", read("CHANGELOG.md"), re.M
    ):
        yield f"CHANGELOG.md: no date for {version}, as in `## [{version}] - {date.today()}`"
    yield from faults_of_manifests()
    for page in matching(files, "*.md"):
        if not page.startswith(("CONTRIBUTING", "examples/", "tests/")):
            for place, match in dict(found(UNRELEASED, page)).items():
                yield f"{place}: still says {match[0]!r}; name the published package instead"
    for page in PUBLISHED_PAGES:
        if links := dict.fromkeys(link[2] for link in RELATIVE_LINK.finditer(read(page))):
            yield f"{page}: a registry would break the relative links to {', '.join(links)}"


def faults_of_manifests() -> Iterator[str]:
    url = repository()
    pom = ElementTree.fromstring(read(POM))
    urls = {
        "Cargo.toml": url,
        **{file: "repository" in tomllib.loads(read(file))["package"] and url for file in CRATES},
        **{file: json.loads(read(file)).get("repository") for file in NPM},
        PYPROJECT: tomllib.loads(read(PYPROJECT))["project"].get("urls"),
        f"{POM}, in <url>": pom.findtext("{*}url"),
        f"{POM}, in <scm>": pom.findtext("{*}scm/{*}connection"),
    }
    for place, value in urls.items():
        if not url or url not in str(value):
            yield f"{place}: the repository's URL is missing{f', or is not {url}' if url else ''}"
    for folder in ("", "fencelock/", "spring-boot-starter/", "kotlin/"):
        file = f"bindings/java/{folder}pom.xml"
        for field in ("name", "description"):
            if not ElementTree.fromstring(read(file)).findtext("{*}" + field):
                yield f"{file}: <{field}> is missing, which Maven Central requires"
    for field in ("name", "email"):
        if not pom.findtext("{*}developers/{*}developer/{*}" + field):
            yield f"{POM}: the developer's {field} is missing, which Maven Central requires"


def maven_files() -> dict[str, str]:
    """Returns the name of each file that Maven Central requires, and its path in the bundle."""
    ends = {jar: [".pom", ".jar", "-sources.jar", "-javadoc.jar"] for jar in JARS}
    ends["fencelock-parent"] = [".pom"]
    return {
        (name := f"{artifact}-{VERSION}{end}"): f"central/dev/fencelock/{artifact}/{VERSION}/{name}"
        for artifact in ends
        for end in ends[artifact]
    }


def entries(package: Path) -> list[str]:
    if package.is_dir():
        return [file.name for file in package.iterdir()]
    if not package.exists():
        return []
    if package.suffix == ".jar":
        with zipfile.ZipFile(package) as jar:
            return jar.namelist()
    with tarfile.open(package) as archive:
        return archive.getnames()


def missing_platforms(packages: Path) -> Iterator[str]:
    if os.environ.get("REHEARSAL") == "yes":
        return
    jar, kotlin = (packages / f"{name}-{VERSION}.jar" for name in ("fencelock", "fencelock-kotlin"))
    npm = packages / f"fencelock-{VERSION}.tgz"
    contents = {package: entries(package) for package in (packages, jar, kotlin, npm)}
    for platform, (node, wheel, jna) in PLATFORMS.items():
        wanted = {
            "the jar": (jar, f"dev/fencelock/native/{platform}/*fencelock_java.*"),
            **({"Kotlin's jar": (kotlin, f"{jna}/*fencelock_uniffi.*")} if jna else {}),
            "the npm package": (npm, f"package/fencelock.{node}.node"),
            "the wheels": (packages, f"fencelock-{VERSION}-*-abi3.abi3t-{wheel}.whl"),
            "the C archives": (packages, f"fencelock-c-{VERSION}-{platform}.tar.gz"),
            "the CLI's archives": (packages, f"fencelock-cli-{VERSION}-{platform}.tar.gz"),
        }
        if lacking := [
            what for what, (where, name) in wanted.items() if not matching(contents[where], name)
        ]:
            yield f"{platform} is missing from {', '.join(lacking)}"


def faults_of_packages(packages: Path) -> Iterator[str]:
    yield from missing_platforms(packages)
    others = ["SHA256SUMS", f"fencelock-{VERSION}.tar.gz", f"fencelock-wasm-{VERSION}.tgz"]
    for name in [*others, *maven_files().values()]:
        if not (packages / name).exists():
            yield f"{packages / name} is missing"
    pom, sums = packages / f"fencelock-parent-{VERSION}.pom", packages / "SHA256SUMS"
    if pom.exists() and pom.read_text("utf-8") != read(POM):
        yield f"{pom} differs from {POM}, so the packages were built from another commit"
    for digest, name in map(str.split, sums.read_text().splitlines() if sums.exists() else []):
        file = packages / name
        if not file.exists() or hashlib.sha256(file.read_bytes()).hexdigest() != digest:
            yield f"{file} doesn't match its line in SHA256SUMS"


def check(tag: str, packages: str | None = None) -> None:
    faults = [*faults_of_sources(tag), *(faults_of_packages(Path(packages)) if packages else [])]
    for fault in faults:
        print(fault)
    if faults:
        sys.exit(f'{tag} is not ready; see "Publishing" in CONTRIBUTING.md')
    print(f"{tag} is ready")


def bundle(folder: str) -> None:
    """Writes Maven's layout with its checksums, unless a file or a platform is missing."""
    packages, paths = Path(folder), maven_files()
    absent = [f"{name} is missing" for name in paths if not (packages / name).exists()]
    if reasons := [*missing_platforms(packages), *absent]:
        print("no bundle for Maven Central, which never replaces a version:", *reasons, sep="\n  ")
        return
    for name, path in paths.items():
        content, copy = (packages / name).read_bytes(), packages / path
        copy.parent.mkdir(parents=True, exist_ok=True)
        copy.write_bytes(content)
        for algorithm in ("md5", "sha1"):
            Path(f"{copy}.{algorithm}").write_text(hashlib.new(algorithm, content).hexdigest())


match sys.argv[1:]:
    case ["prepare", url, name, email]:
        prepare(url, name, email)
    case ["check", tag, *packages] if len(packages) < 2:
        check(tag, *packages)
    case ["bundle", folder]:
        bundle(folder)
    case _:
        sys.exit(__doc__)
