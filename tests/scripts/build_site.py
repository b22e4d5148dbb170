#!/usr/bin/env python3
"""Builds a website with search from the pages, below target/site, and checks its links.

The README's last table gives the order of the pages, and all other pages follow. A link to a file
outside the site becomes the path of that file in the repository.
"""

import html
import re
import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
SITE = ROOT / "target" / "site"
SOURCE = SITE / "source"
LINK = re.compile(r"\[([^\]]*)\]\(([^)\s]+)\)")
DEFINITION = re.compile(r"^(\[[^\]]+\]): (\S+)$", re.MULTILINE)
ROW = re.compile(r"^\| (.*?) \| (.*) \|$", re.MULTILINE)

BOOK = """
[book]
title = "fencelock"
language = "en"
src = "source"

[build]
build-dir = "html"
use-default-preprocessors = false

[output.html]
additional-js = ["mermaid.min.js"]
no-section-label = true
"""


def names() -> list[str]:
    """Returns the path of each page in the repository."""
    command = ["git", "ls-files", "--cached", "--others", "--exclude-standard", "*.md"]
    listed = subprocess.check_output(command, cwd=ROOT, text=True).splitlines()
    return sorted(name for name in listed if (ROOT / name).exists())


def convert(page: Path, pages: set[Path]) -> str:
    """Returns the text of a page for the site."""

    def link(found: re.Match[str]) -> str:
        target = found[2].partition("#")[0]
        file = (page.parent / target).resolve()
        if not target or ":" in target or file in pages or file.suffix == ".svg":
            return found[0]
        return f"{found[1]} (`{file.relative_to(ROOT)}`)"

    def picture(found: re.Match[str]) -> str:
        return f'<pre class="mermaid">\n{html.escape(found[1])}</pre>'

    text = re.sub(r"^```mermaid\n(.*?)^```$", picture, page.read_text("utf-8"), flags=re.M | re.S)
    for label, target in DEFINITION.findall(text):
        text = DEFINITION.sub("", text).replace(label, f"{label}({target})")
    return LINK.sub(link, text)


def check() -> list[str]:
    """Returns the links of the site that lead nowhere."""
    wrong = []
    ids = {
        file: set(re.findall(r'\bid="([^"]+)"', file.read_text("utf-8")))
        for file in (SITE / "html").rglob("*.html")
    }
    for file in ids:
        main = file.read_text("utf-8").partition("<main>")[2].partition("</main>")[0]
        for href in re.findall(r'<a [^>]*href="([^"]+)"', main):
            target, _, anchor = html.unescape(href).partition("#")
            if ":" in target:
                continue
            path = (file.parent / target).resolve() if target else file
            if path not in ids or (anchor and anchor not in ids[path]):
                wrong.append(f"{file.relative_to(SITE)}: {href}")
    return wrong


def summary() -> str:
    """Returns mdBook's table of contents, which must have each page once."""
    unlisted = [name for name in names() if name != "README.md"]
    table = (ROOT / "README.md").read_text("utf-8").rpartition("|---|")[2]
    parts = [(topic, LINK.findall(cell)) for topic, cell in ROW.findall(table)]
    lines = ["# Summary", "", "[fencelock](README.md)"]
    for topic, links in [*parts, ("More pages", [(name, name) for name in unlisted])]:
        titles = {name: title for title, name in links if name in unlisted}
        if titles:
            lines += ["", f"# {topic}", "", *(f"- [{titles[name]}]({name})" for name in titles)]
        unlisted = [name for name in unlisted if name not in titles]
    return "\n".join([*lines, ""])


def main() -> None:
    shutil.rmtree(SITE, ignore_errors=True)
    pages = {ROOT / name for name in names()}
    for page in pages:
        file = SOURCE / page.relative_to(ROOT)
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(convert(page, pages), "utf-8")
    for picture in (ROOT / "core" / "docs").glob("*.svg"):
        shutil.copy(picture, SOURCE / picture.relative_to(ROOT))
    (SOURCE / "SUMMARY.md").write_text(summary(), "utf-8")
    (SITE / "book.toml").write_text(BOOK, "utf-8")
    shutil.copy(ROOT / "target" / "tools" / "package" / "dist" / "mermaid.min.js", SITE)
    subprocess.run(["mdbook", "build", SITE], check=True)
    if wrong := check():
        sys.exit("links that lead nowhere:\n" + "\n".join(wrong))
    print(f"{len(pages)} pages: {SITE}/html/index.html")


if __name__ == "__main__":
    main()
