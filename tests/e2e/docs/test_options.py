"""Each typed declaration has the options of core's table, and api.md names no others."""

import re
import tomllib
from collections.abc import Callable

import pages
import pytest

PAGE = "core/docs/api.md"
JAVA = "bindings/java/fencelock/src/main/java/dev/fencelock"
KOTLIN = "bindings/java/kotlin/src/main/kotlin/dev/fencelock/kotlin/Fencelock.kt"
# The options of a lock that are left out on purpose, each with its reason.
LEFT_OUT = {
    "@Locked": {
        "ttl": "the property `fencelock.ttl` sets it for all methods",
        "renew": "a method needs its lock until it returns, and `maxHold` limits that time",
        "metadata": "the default names the instance, and `Locks` takes any `LockOptions`",
        "group": "the annotation derives the group from the lock's name",
    },
    "CLI": {
        "renew": "a command needs its lock until it ends, and `--max-hold` limits that time",
        "fair": "a process has only one caller, so it takes no turns",
        "metadata": "the default names the host and the process that runs the command",
        "group": "the CLI reports no metrics",
    },
}


def code(file: str) -> str:
    return (pages.ROOT / file).read_text()


def between(file: str, start: str, end: str) -> str:
    return code(file).split(start, 1)[1].split(end, 1)[0]


def names(pattern: str, source: str) -> set[str]:
    """Returns the matches in snake case."""
    found = re.findall(pattern, source, re.MULTILINE)
    return {re.sub(r"[A-Z]", r"_\g<0>", name).lower() for name in found}


def table(of: str) -> dict[str, str]:
    """Returns the kind of each option of a `Lock` or a `Client`."""
    source = between("core/src/options/table.rs", f"pub const {of.upper()}:", "]);")
    rows = dict(re.findall(r'^    \("(\w+)", (\w+)', source, re.MULTILINE))
    assert len(rows) >= 10
    return rows


def rust(of: str) -> set[str]:
    setters = names(r"pub fn (\w+)\(\s*mut self", code(f"core/src/options/{of.lower()}.rs"))
    return setters - {"language", "variables", "job"}  # only bindings set them


def python(of: str) -> set[str]:
    file = "bindings/python/python/fencelock/_client.py"
    return names(r"^    (\w+): ", between(file, f"class {of}Options(", "\n\n\n"))


def typescript(of: str) -> set[str]:
    file = "bindings/node/lib/index.d.ts"
    return names(r"^  (\w+)\?: ", between(file, f"interface {of}Options {{", "\n}"))


def java(of: str) -> set[str]:
    return names(r'with\("(\w+)"', code(f"{JAVA}/{of}Options.java"))


def kotlin(of: str) -> set[str]:
    """Returns the parameters that the function passes on under their own names."""
    function = "lockAll" if of == "Lock" else "connect"
    pairs = re.findall(
        r'"(\w+)" to (?:\(if \()?(\w+)', between(KOTLIN, f"fun {function}(", "\n    }")
    )
    passed = {name for name, value in pairs if names(r"\w+", value) == {name}}
    if of == "Lock":
        passed &= names(r"\w+", between(KOTLIN, "= lockAll(listOf(name)", "\n"))
    return passed


def c(of: str) -> set[str]:
    setter = rf"fn fencelock_{of.lower()}_options_set_.*?\n}}"
    bodies = re.findall(setter, code("bindings/c/src/options.rs"), re.DOTALL)
    return names(r'\(options, "(\w+)"', "".join(bodies))


def locked(of: str) -> set[str]:
    file = "bindings/java/spring-boot-starter/src/main/java/dev/fencelock/spring/Locked.java"
    return names(r"^    \S+ (\w+)\(\)", code(file)) & table(of).keys()


def cli(of: str) -> set[str]:
    file = "bindings/cli/src/options.rs"
    source = between(file, "struct Run {", "\n}") + between(file, "struct WaitOptions {", "\n}")
    fields = names(r"^    (?:pub\(crate\) )?(\w+): ", source)
    return (fields | names(r'visible_alias = "(\w+)"', source)) & table(of).keys()


def conformance(_: str) -> set[str]:
    steps = tomllib.loads(code("tests/conformance/format.toml"))["steps"]
    return names(r"(\w+?)(?:_ms)?\?", steps["lock"]["arguments"])


def page(of: str) -> set[str]:
    section = between(PAGE, f"## Options of a {of.lower()}\n", "\n## ")
    rows = re.findall(r"^\| (`[^|]*`)[^|`]*\|", section, re.MULTILINE)
    return names(r"`(\w+)`", " ".join(rows)) - {"name"}


OF_BOTH = {"Rust": rust, "Python": python, "TypeScript": typescript, "Java": java}
OF_BOTH |= {"Kotlin": kotlin, "C": c}
DECLARATIONS: dict[str, Callable[[str], set[str]]]
DECLARATIONS = OF_BOTH | {"@Locked": locked, "CLI": cli, "conformance": conformance}


@pytest.mark.parametrize("where", DECLARATIONS)
def test_the_options_of_a_lock(where: str) -> None:
    assert DECLARATIONS[where]("Lock") == table("Lock").keys() - LEFT_OUT.get(where, {}).keys()


@pytest.mark.parametrize("where", OF_BOTH)
def test_the_options_of_a_client(where: str) -> None:
    assert DECLARATIONS[where]("Client") == table("Client").keys()


@pytest.mark.parametrize("of", ["Lock", "Client"])
def test_the_options_of_the_page_exist(of: str) -> None:
    assert set() < page(of) <= table(of).keys()


def test_options_in_urls() -> None:
    known = {f"fl.{name}{'_ms' * (kind == 'Time')}" for name, kind in table("Client").items()}
    named = set(re.findall(r"fl\.\w+", pages.text(PAGE).split("## Options of a client")[1]))
    assert set() < named <= known


def test_schemes() -> None:
    arms = re.findall(
        r'((?:\|? *"[a-z+-]+"\s*)+)=> Ok\(BackendKind::', code("core/src/config/url/mod.rs")
    )
    known = {scheme for arm in arms for scheme in re.findall(r'"([a-z+-]+)"', arm)}
    assert len(known) >= 8
    assert set() < set(re.findall(r"`([a-z+-]+):", pages.text(PAGE).split("## URLs")[1])) <= known


def test_the_bindings_copy_the_limits_of_core() -> None:
    """The contract tests compare core with the table of limits."""
    package = "bindings/python/python/fencelock"
    for constant, files in {
        "MAX_NAMES": [
            f"{package}/_arguments.py",
            "bindings/node/lib/client.js",
            f"{JAVA}/LockScope.java",
            KOTLIN,
        ],
        "MAX_NAME_BYTES": [f"{package}/_arguments.py"],
        "MAX_MESSAGE_[A-Z]+": [
            f"{package}/_errors.py",
            "bindings/node/lib/errors.js",
            f"{JAVA}/Errors.java",
        ],
    }.items():
        pattern = rf"{constant}(?:: usize)? = ([\d_]+)"
        (in_core,) = re.findall(pattern, code("core/src/limits.rs"))
        for file in files:
            assert re.findall(pattern, code(file)) == [in_core], file
