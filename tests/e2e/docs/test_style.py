"""Comments and pages keep to the worst-broken rules of style: who acts, and in plain words."""

import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pages
import pytest

CODE = ["rs", "py", "pyi", "java", "kt", "js", "mjs", "ts", "mts", "c", "h", "lua", "sql"]
COMMENT = re.compile(r'(?:^|\s)(?://[/!]?|/\*\*?|\*|#|--|""")\s*(.*)$')
DOC = re.compile(r'^\s*(?:///|//!|/\*\*|\*(?!/)|""")')
# A doc comment begins with what the item does or is.
CLAUSE = re.compile(
    r'^\s*(?:///|//!|/\*\*|\*|""")\s*(?:What|How|Who|Whose|Whether|Which|When|Where)\b'
)
WORDS = {
    "nobody": "no one, or name the program",
    "somebody": "another program",
    "anybody": "any program",
    "whoever": "name the program",
    "for ever": "forever",
    "belongs into": "belongs in",
    "time-out": "timeout",
    "time-outs": "timeouts",
    "hand-off": "handover",
    "hand-over": "handover",
    "beside": "next to",
    "contender": "waiter",
    "contenders": "waiters",
    "sign of life": "heartbeat",
}
WORD = re.compile(rf"\b({'|'.join(WORDS)})\b", re.IGNORECASE)


def files() -> list[str]:
    command = ["git", "ls-files", "--cached", "--others", "--exclude-standard"]
    listed = subprocess.run(command, cwd=pages.ROOT, check=True, capture_output=True, text=True)
    names = [name for name in listed.stdout.splitlines() if (pages.ROOT / name).is_file()]
    return [name for name in names if name.rpartition(".")[2] in CODE and name != PATH]


PATH = str(Path(__file__).relative_to(pages.ROOT))


def faults(name: str) -> Iterator[str]:
    """Yields the comments of a file that break a rule."""
    before = ""
    for number, line in enumerate((pages.ROOT / name).read_text("utf-8").splitlines(), 1):
        comment = COMMENT.search(line)
        if CLAUSE.match(line) and (not DOC.match(before) or before.strip() == "/**"):
            yield f"{name}:{number}: begin with a verb or a noun: {line.strip()}"
        elif comment and (word := WORD.search(comment[1])):
            yield f"{name}:{number}: write {WORDS[word[0].lower()]!r}: {line.strip()}"
        before = line


def test_comments_say_who_acts() -> None:
    assert [fault for name in files() for fault in faults(name)] == []


@pytest.mark.parametrize("page", pages.names())
def test_pages_use_plain_words(page: str) -> None:
    prose = re.sub(r"`[^`]*`", "", pages.prose(page))  # they quote code
    assert [word for word in WORDS if re.search(rf"\b{word}\b", prose, re.I)] == []


@pytest.mark.parametrize(
    "line", ["/// What it does.", "    /** Whether it is held. */", "# nobody"]
)
def test_a_fault_is_found(line: str) -> None:
    assert CLAUSE.match(line) or WORD.search(line)
