#!/usr/bin/env python3
"""Replaces a table of results.md, and names its command, commit and processor below it.

usage: tests/scripts/publish.py SECTION <TABLE  (two comments with its name enclose the section)
"""

import os
import platform
import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PAGE = ROOT / "core" / "docs" / "results.md"
# All other sections are tables of `make bench`.
COMMANDS = {
    "faults": "tests/chaos/run.sh",
    "failovers": "tests/chaos/run.sh failovers",
    "outages": "make outages",
    "sales": "make chaos-sales K=sales",
    "features": "make bench-features",
}


def git(*arguments: str) -> str:
    return subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, text=True).stdout


def commit() -> str:
    name = git("rev-parse", "--short=8", "HEAD").strip()
    if not name:
        return "an unknown commit"
    # Earlier tables of the same run have already changed the pages.
    changes = git("status", "--porcelain", "--untracked-files=no", ":!*.md", ":!*.svg")
    return f"`{name}` with uncommitted changes" if changes else f"`{name}`"


def processor() -> str:
    model = re.search(r"^model name\s*: (.+)", Path("/proc/cpuinfo").read_text("utf-8"), re.M)
    return f"{os.cpu_count()} cores of {model[1] if model else platform.machine()}"


def main(section: str) -> None:
    start, end = f"<!-- {section} -->\n", f"<!-- end of {section} -->\n"
    before, _, rest = PAGE.read_text("utf-8").partition(start)
    _, found, after = rest.partition(end)
    if not found:
        sys.exit(f"{PAGE} has no section {section}, or that section has no end")
    command = COMMANDS.get(section, f"make bench K={section}")
    origin = f"*`{command}`, at {commit()}, on {processor()}.*"
    table = sys.stdin.read().strip()
    PAGE.write_text(f"{before}{start}{table}\n\n{origin}\n{end}{after}", "utf-8")


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    main(sys.argv[1])
