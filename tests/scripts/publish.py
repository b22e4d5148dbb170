#!/usr/bin/env python3
"""Replaces a section of the pages, and notes date, machine and commit.

usage: tests/scripts/publish.py SECTION <TABLE  (two comments with its name enclose the section)
"""

import datetime
import os
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PAGES = [*(ROOT / "core" / "docs").rglob("*.md"), ROOT / "tests" / "README.md"]


def main(section: str) -> None:
    table = sys.stdin.read().strip()
    git = ["git", "-C", str(ROOT), "describe", "--always", "--exclude=*"]
    commit = subprocess.run(git, capture_output=True, text=True).stdout.strip() or "unknown"
    date = f"{datetime.date.today():%-d %B %Y}"
    about = f"Measured on {date}, on {os.cpu_count()} cores, at commit `{commit}`."
    start, end = f"<!-- {section} -->\n", f"<!-- end of {section} -->\n"
    pages = [page for page in PAGES if start in page.read_text(encoding="utf-8")]
    if not pages:
        sys.exit(f"no page has the section {section}")
    for page in pages:
        before, _, rest = page.read_text(encoding="utf-8").partition(start)
        _, found, after = rest.partition(end)
        if not found:
            sys.exit(f"{page}: the section {section} has no end")
        page.write_text(f"{before}{start}{table}\n\n{about}\n{end}{after}", encoding="utf-8")


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    main(sys.argv[1])
