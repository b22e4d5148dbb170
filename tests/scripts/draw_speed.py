#!/usr/bin/env python3
"""Draws `speed.svg` from a table of results.md. `make bench` and `make pictures` run it."""

import re
from pathlib import Path

DOCS = Path(__file__).resolve().parents[2] / "core" / "docs"
# The language, the first two cells of a row in the table, and the peer's label.
PAIRS = [
    ("Python", "Python, with lock", "redis-py's Lock", "redis-py"),
    ("Java", "Java, lock", "Redisson's RLock", "Redisson"),
    ("Node", "Node, acquire", "redlock", "redlock"),
    ("Node", "Node, acquire", "redis-semaphore's Mutex", "redis-semaphore"),
]
WIDTH, TOP, PAIR_HEIGHT, BAR_HEIGHT, BAR_LEFT, LONGEST_BAR = 720, 80, 54, 18, 220, 420
COLOUR, GREY, INK = "#2563eb", "#a8b1bd", "#1e293b"


def text(x: float, y: float, content: str, more: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}"{more}>{content}</text>'


def main() -> None:
    page = (DOCS / "results.md").read_text(encoding="utf-8")
    table = page.partition("<!-- languages -->")[2].partition("<!-- end")[0]
    rows = re.findall(r"^\| (.+) \| (.+) \| [\d.]+ \| (\d+) against (\d+) µs", table, re.M)
    medians = {(own, peer): [int(time) for time in times] for own, peer, *times in rows}
    scale = LONGEST_BAR / max(time for pair in PAIRS for time in medians[pair[1:3]])
    height = TOP + PAIR_HEIGHT * len(PAIRS)
    bold = ' font-weight="bold"'
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {height}" width="{WIDTH}"'
        f' height="{height}" font-family="sans-serif" font-size="14" fill="{INK}">',
        # The picture has its own background, so that it is readable on a dark page too.
        '<rect width="100%" height="100%" rx="8" fill="#ffffff"/>',
        text(20, 32, "Time to acquire and release a free lock", f' font-size="18"{bold}'),
        text(20, 55, "One caller, Redis on loopback, default options. Median; shorter is better."),
    ]
    for number, (language, own_row, peer_row, peer) in enumerate(PAIRS):
        top = TOP + PAIR_HEIGHT * number
        parts.append(text(20, top + BAR_HEIGHT + 6, language, bold))
        own_time, peer_time = medians[own_row, peer_row]
        bars = [("fencelock", own_time, COLOUR), (peer, peer_time, GREY)]
        for y, (label, time, colour) in zip((top, top + BAR_HEIGHT + 2), bars, strict=True):
            length = time * scale
            ink = f' fill="{COLOUR}"{bold}' if colour == COLOUR else ""
            parts += [
                text(BAR_LEFT - 8, y + 14, label, f' text-anchor="end"{ink}'),
                f'<rect x="{BAR_LEFT}" y="{y}" width="{length:.0f}" height="{BAR_HEIGHT}"'
                f' fill="{colour}"/>',
                text(BAR_LEFT + length + 8, y + 14, f"{time} µs", ink),
            ]
    (DOCS / "speed.svg").write_text("\n".join([*parts, "</svg>", ""]), encoding="utf-8")


if __name__ == "__main__":
    main()
