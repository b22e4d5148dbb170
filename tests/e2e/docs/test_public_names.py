"""Each language has exactly the public names that its file in tests/api lists."""

import importlib
import inspect
import json
import pkgutil
import re
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from zipfile import ZipFile

import fencelock
import pytest
from pages import ROOT

# The special methods that a program reaches through Python's syntax.
SYNTAX = re.compile(r"__(a?enter|a?exit|bool|call|getitem|iter|len)__")


def output(*command: str | Path) -> str:
    return subprocess.check_output(command, text=True, timeout=120)


def code(file: Path) -> str:
    return re.sub(r"(?ms)/\*.*?\*/|(^| )//.*?$", "", file.read_text("utf-8"))


def rust() -> Iterator[str]:
    def visible(file: Path) -> str:
        text = re.sub(r"(?m)^ *//.*\n", "", file.read_text("utf-8"))
        return re.sub(r"#\[doc\(hidden\)\]\s*(#\[.*\]\s*)*", "hidden ", text)

    def exports(file: Path, prefix: str) -> Iterator[str]:
        for used in re.findall(r"(?m)^pub use ([^;]+);", visible(file)):
            yield from (prefix + name for name in re.findall(r"([\w*]+)\s*(?:[,}]|$)", used))
        for kind, name in re.findall(r"(?m)^pub (?!use )(?:\w+ )*(\w+) (\w+)", visible(file)):
            yield prefix + name
            for inner in (file.parent / f"{name}.rs", file.parent / name / "mod.rs"):
                if kind == "mod" and inner.exists():
                    yield from exports(inner, f"{prefix}{name}::")

    src = ROOT / "core/src"
    items = set(exports(src / "lib.rs", ""))
    yield from items | set(exports(ROOT / "bindings/metrics/src/lib.rs", "fencelock_metrics::"))
    head = r"(?ms)^(impl|pub struct|pub enum|pub trait)(?:<[^\n]*?>)? ([\w:]+)([^;{]*)\{\n(.*?)^\}"
    member = {"pub enum": r"(?=[A-Z])", "pub trait": r"(?:async )?(?:fn|type|const) "}
    for file in src.rglob("*.rs"):
        # Only the module `blocking` repeats the names of other types.
        blocking = file.relative_to(src).parts[0].startswith("blocking")
        paths = {i.split("::")[-1]: i for i in items if i.startswith("blocking::") == blocking}
        for kind, owner, rest, body in re.findall(head, visible(file)):
            if (path := paths.get(owner.split("::")[-1])) and " for " not in rest:
                before = member.get(kind, r"pub (?:const |async )*(?:fn )?")
                yield from (f"{path}::{n}" for n in re.findall(rf"(?m)^    {before}(\w+)", body))


def python() -> Iterator[str]:
    def names(path: str, value: Any) -> Iterator[str]:
        yield path
        if inspect.isclass(value):
            for base in (b for b in value.__mro__ if b.__module__.startswith("fencelock")):
                for name in {*vars(base), *inspect.get_annotations(base)}:
                    if SYNTAX.fullmatch(name):
                        yield f"{path}.{name}"
                    elif not name.startswith("_"):
                        yield from names(f"{path}.{name}", getattr(value, name, None))
        elif callable(value):
            for name, parameter in inspect.signature(value).parameters.items():
                if parameter.kind is parameter.VAR_KEYWORD:
                    for options in re.findall(r"\w+Options", str(parameter.annotation)):
                        keys = inspect.unwrap(value).__globals__[options].__annotations__
                        yield from (f"{path}({key}=)" for key in keys)
                elif name != "self" and parameter.kind is not parameter.POSITIONAL_ONLY:
                    yield f"{path}({name}=)"

    for name in fencelock.__all__:
        yield from names(name, getattr(fencelock, name))
    for _, short, _ in pkgutil.iter_modules(fencelock.__path__):
        if not short.startswith("_") and short != "fence":  # its modules are internal
            module = importlib.import_module(f"fencelock.{short}")
            own = (n for n, v in vars(module).items() if inspect.getmodule(v) is module)
            for name in getattr(module, "__all__", (n for n in own if not n.startswith("_"))):
                yield from names(f"{short}.{name}", getattr(module, name))


def node() -> Iterator[str]:
    yield from output("node", ROOT / "tests/e2e/docs/public_names.mjs").split()


def jar(module: str) -> Path:
    (found,) = (ROOT / "bindings/java" / module).glob(f"target/*-{fencelock.__version__}.jar")
    return found


def java(module: str = "fencelock", package: str = "dev.fencelock.") -> Iterator[str]:
    """Lists each overload, and leaves out the classes that the POM hides from Javadoc."""
    pom = (ROOT / "bindings/java" / module / "pom.xml").read_text("utf-8")
    hidden = re.findall(r"\*\*/(\w+)\.java", pom)
    hidden += re.findall(r"([\w.]+)(?=[\w.:]*</excludePackageNames>)", pom)
    with ZipFile(jar(module)) as archive:
        files = [name[:-6] for name in archive.namelist() if re.match(r"dev/.*\.class$", name)]
    listing = output("javap", "-protected", "-cp", jar(module), *files)
    while "<" in listing:
        listing = re.sub(r"<[^<>]*>", "", listing)
    head = r"(?ms)^(public )?[a-z ]*?(?:class|interface) (\S+)(.*?)\{\n(.*?)^\}"
    classes = {
        name: (public, bases, body) for public, name, bases, body in re.findall(head, listing)
    }

    def members(name: str) -> Iterator[str]:
        _, bases, body = classes[name]
        yield from re.findall(
            r"(?m)(\w+(?:\(.*\))?)(?: throws .*)?;$", re.sub(r"(\w+[.$])+\b", "", body)
        )
        for base in classes.keys() & re.split(r"[ ,]", bases):
            yield from (m for m in members(base) if not re.match(r"[A-Z]\w*\(", m))

    for name, (public, _, _) in classes.items():
        outer = name.split("$")[0]
        if public and classes[outer][0] and not {*outer.rsplit(".", 1)} & {*hidden}:
            path = name.removeprefix(package).replace("$", ".")
            own = set(members(name)) - {"equals(Object)", "hashCode()", "toString()"}
            yield from (path, *(f"{path}.{member}" for member in own))


def spring() -> Iterator[str]:
    yield from java("spring-boot-starter", "dev.fencelock.spring.")
    with ZipFile(jar("spring-boot-starter")) as archive:
        metadata = json.loads(archive.read("META-INF/spring-configuration-metadata.json"))
    yield from (entry["name"] for entry in metadata["properties"])


def kotlin() -> Iterator[str]:
    """Reads the source, whose indentation shows the owner of each declaration."""
    declaration = r"(?m)^( *)(internal |private )?(?:[a-z]+ )*?"
    declaration += r"(class|object|interface|fun|val|var|(?=[A-Z_]+[,;]?$)) ?(?:<\w+> )?(\w*)"
    declaration += r"(?:(?: \w+ constructor)?\(((?:[^()]|\([^()]*\))*)\))?"
    for file in (ROOT / "bindings/java/kotlin/src/main").rglob("*.kt"):
        owners = {0: ""}  # the public class whose members have this indentation
        for indent, hidden, kind, name, parameters in re.findall(declaration, code(file)):
            owner = owners.get(len(indent))
            owners = {depth: path for depth, path in owners.items() if depth <= len(indent)}
            if owner is None or hidden or name == "toString":
                continue
            if kind in {"class", "object", "interface"}:
                owners[len(indent) + 4] = f"{owner}{name}." if name else owner
                fields = re.findall(r"(?<!internal )(?<!private )\bva[lr] (\w+)", parameters)
                yield from (f"{owner}{name}.{field}" for field in fields)
            else:
                yield from (f"{owner}{name}({p}=)" for p in re.findall(r"(\w+): ", parameters))
            if name:
                yield owner + name


def c() -> Iterator[str]:
    yield from re.findall(r"(?i)\bfencelock_(?!H\b)\w+", code(ROOT / "include/fencelock.h"))


def cli(*command: str) -> Iterator[str]:
    text = output(ROOT / "target/debug/fencelock", *command, "-h")
    for flags, aliases in re.findall(
        r"(?m)^ +(-\w, --\S+|--?\w\S*)(?:.*\[alias\w*: (.*?)\])?", text
    ):
        yield from (
            " ".join([*command, flag]) for flag in re.findall(r"-[\w-]+", f"{flags} {aliases}")
        )
    for name in re.findall(r"(?m)^  (\w+)", text.partition("Commands:")[2].partition("\n\n")[0]):
        if name != "help":
            yield from (name, *cli(name))


# Without a language's tools, `make test` leaves out the ids that end in `needs-LANGUAGE`.
@pytest.mark.parametrize(
    "read",
    [
        *(rust, python, kotlin, c),
        pytest.param(node, id="node-needs-node"),
        pytest.param(java, id="java-needs-java"),
        pytest.param(spring, id="spring-needs-java"),
        pytest.param(cli, marks=pytest.mark.slow),
    ],
)
def test_public_names(read: Callable[[], Iterator[str]], tmp_path: Path) -> None:
    file = ROOT / "tests/api" / f"{read.__name__}.txt"
    listed, found = set(file.read_text("utf-8").splitlines()), set(read())
    (tmp_path / file.name).write_text("".join(f"{name}\n" for name in sorted(found)), "utf-8")
    changes = [
        f"gone, which breaks programs that use it: {name}" for name in sorted(listed - found)
    ]
    changes += [f"public, but not listed: {name}" for name in sorted(found - listed)]
    if changes:
        remedy = "A removal needs an upgrade step in CHANGELOG.md. To rewrite the list, run"
        pytest.fail(
            "\n".join([*changes, remedy, f"cp {tmp_path / file.name} {file}"]), pytrace=False
        )
