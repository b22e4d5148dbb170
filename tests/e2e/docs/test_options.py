"""api.md, `@Locked`, the CLI and index.d.ts have the options that core has."""

import re

import pages
import pytest

PAGE = "core/docs/api.md"
# Options that bindings set for their users.
HIDDEN = {"language", "set"}
# The options of a lock that are left out on purpose, each with its reason.
NOT_IN_LOCKED = {
    "ttl": "the property `fencelock.ttl` sets it for all methods",
    "renew": "a method needs its lock until it returns, and `maxHold` limits that time",
    "metadata": "the default names the instance, and `Locks` takes any `LockOptions`",
    "group": "the annotation derives the group from the lock's name",
}
NOT_IN_CLI = {
    "renew": "a command needs its lock until it ends, and `--max-hold` limits that time",
    "fair": "a process has only one caller, so it takes no turns",
    "metadata": "the default names the host and the process that runs the command",
    "group": "the CLI reports no metrics",
}


def code(file: str) -> str:
    return (pages.ROOT / file).read_text()


def block(file: str, heading: str) -> str:
    """Returns the source between the braces of a top-level item, such as `struct Run`."""
    (body,) = re.findall(rf"{heading} {{\n(.*?)\n}}", code(file), re.DOTALL)
    return str(body)


def core_options(struct: str) -> set[str]:
    setters = re.findall(
        r"pub fn (\w+)\(\s*mut self", block("core/src/options.rs", f"impl {struct}")
    )
    assert len(setters) >= 10
    return set(setters) - HIDDEN


def snake_case(names: list[str]) -> set[str]:
    return {re.sub(r"[A-Z]", r"_\g<0>", name).lower() for name in names}


def without_transactions() -> str:
    return re.sub(r"## Options of a transaction\n.*?\n##", "", pages.text(PAGE), flags=re.DOTALL)


def test_options_in_urls() -> None:
    arms = re.findall(r'^            "(\w+)" => ', code("core/src/options.rs"), re.MULTILINE)
    known = {f"fl.{name}" for name in arms if name not in {"curator", "kazoo", "plain"}}
    assert len(known) >= 12
    assert set(re.findall(r"fl\.\w+", pages.text(PAGE).split("## Options of a client")[1])) == known


def test_options_in_code() -> None:
    setters = set(re.findall(r"pub fn (\w+)\(mut self", code("core/src/options.rs")))
    rows = re.findall(r"^\| (`[^|]*`)[^|`]*\|", without_transactions(), re.MULTILINE)
    named = {name for row in rows for name in re.findall(r"`(\w+)`", row)}
    assert setters - HIDDEN == named - {"name"}


def test_options_of_the_locked_annotation() -> None:
    file = "bindings/java/spring-boot-starter/src/main/java/dev/fencelock/spring/Locked.java"
    attributes = re.findall(r"^    \S+ (\w+)\(\)", block(file, "@interface Locked"), re.MULTILINE)
    assert core_options("LockOptions") - snake_case(attributes) == set(NOT_IN_LOCKED)


def test_options_of_the_cli() -> None:
    file = "bindings/cli/src/options.rs"
    source = block(file, "struct Run") + block(file, "struct WaitOptions")
    fields = re.findall(r"^    (?:pub\(crate\) )?(\w+): ", source, re.MULTILINE)
    aliases = re.findall(r'visible_alias = "(\w+)"', source)
    assert core_options("LockOptions") - {*fields, *aliases} == set(NOT_IN_CLI)


@pytest.mark.parametrize("interface", ["LockOptions", "ClientOptions"])
def test_options_in_typescript(interface: str) -> None:
    source = block("bindings/node/lib/index.d.ts", f"interface {interface}")
    assert snake_case(re.findall(r"^  (\w+)\?: ", source, re.MULTILINE)) == core_options(interface)


def test_schemes() -> None:
    arms = re.findall(
        r'((?:\|? *"[a-z+-]+"\s*)+)=> Ok\(BackendKind::', code("core/src/config/url.rs")
    )
    known = {scheme for arm in arms for scheme in re.findall(r'"([a-z+-]+)"', arm)}
    assert len(known) >= 8
    assert set(re.findall(r"`([a-z+-]+):", pages.text(PAGE).split("## URLs")[1])) == known


def test_the_bindings_copy_the_limits_of_core() -> None:
    """The contract tests compare core with the table of limits."""
    java = "bindings/java/fencelock/src/main/java/dev/fencelock"
    python = "bindings/python/python/fencelock"
    for constant, files in {
        "MAX_NAMES": [
            f"{python}/_arguments.py",
            "bindings/node/lib/client.js",
            f"{java}/LockScope.java",
            "bindings/java/kotlin/src/main/kotlin/dev/fencelock/kotlin/Fencelock.kt",
        ],
        "MAX_NAME_BYTES": [f"{python}/_arguments.py"],
        "MAX_MESSAGE_[A-Z]+": [
            f"{python}/_errors.py",
            "bindings/node/lib/errors.js",
            f"{java}/Errors.java",
        ],
    }.items():
        pattern = rf"{constant}(?:: usize)? = ([\d_]+)"
        (in_core,) = re.findall(pattern, code("core/src/limits.rs"))
        for file in files:
            assert re.findall(pattern, code(file)) == [in_core], file
