#!/usr/bin/env python3
"""Replaces a table of results.md, and rewrites that page's line about the machine.

usage: tests/scripts/publish.py SECTION <TABLE  (two comments with its name enclose the section)
"""

import os
import platform
import sys
from pathlib import Path

PAGE = Path(__file__).resolve().parents[2] / "core" / "docs" / "results.md"
MACHINE = (
    f"Each table comes from a {platform.system()} machine with {os.cpu_count()} cores, where "
    "`make chaos` and `make soak` inject the faults, and `make bench` measures the speeds."
)


def with_section(page: str, section: str, content: str) -> str:
    start, end = f"<!-- {section} -->\n", f"<!-- end of {section} -->\n"
    before, _, rest = page.partition(start)
    _, found, after = rest.partition(end)
    if not found:
        sys.exit(f"{PAGE} has no section {section}, or that section has no end")
    return f"{before}{start}{content}\n{end}{after}"


def main(section: str) -> None:
    page = with_section(PAGE.read_text(encoding="utf-8"), section, sys.stdin.read().strip())
    if MACHINE not in page:
        print(
            f"{PAGE}: the other tables are from another machine; measure them too", file=sys.stderr
        )
    PAGE.write_text(with_section(page, "machine", MACHINE), encoding="utf-8")


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    main(sys.argv[1])
