"""api.md names exactly the options that the code has."""

import re

import pages

PAGE = "core/docs/api.md"
# Options that bindings set for their users.
HIDDEN = {"language", "set"}


def code(file: str) -> str:
    return (pages.ROOT / file).read_text()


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


def test_schemes() -> None:
    arms = re.findall(
        r'((?:\|? *"[a-z+-]+"\s*)+)=> Ok\(BackendKind::', code("core/src/config/url.rs")
    )
    known = {scheme for arm in arms for scheme in re.findall(r'"([a-z+-]+)"', arm)}
    assert len(known) >= 8
    assert set(re.findall(r"`([a-z+-]+):", pages.text(PAGE).split("## URLs")[1])) == known
