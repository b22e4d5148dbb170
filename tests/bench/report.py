"""Runs `features.py` on each backend, and writes its cells. `run.sh` starts it.

usage: report.py [--quick] [WORD...]

All cells go to target/bench/features-cells.md, the worst first. Their summary goes to
target/bench/features.md, and after a complete run into results.md.
"""

import json
import subprocess
import sys
from collections.abc import Iterable
from dataclasses import dataclass
from statistics import median

from cases import BACKENDS, BEFORE, CASES, PEERS_OF, select
from rig import BUILT, HERE, TARGET

ROUNDS = 5
FEATURES = {case.title: case.feature for case in CASES}
MULTI_LOCKS = {
    "redisson": "Redisson's multi-lock",
    "redisson-grouped": "Redisson's grouped multi-lock",
    "curator": "Curator's multi-lock",
}


@dataclass
class Cell:
    """The figures of one operation. Times are in milliseconds."""

    backend: str
    case: str
    interface: str
    library: str
    is_peer: bool
    error: str
    trips: float | None = None
    time: float = 0
    client: float = 0
    server: float = 0


def others(own: Cell, cells: list[Cell]) -> list[Cell]:
    """Returns the peers that have run the same case."""
    same = (it for it in cells if (it.backend, it.case) == (own.backend, own.case))
    return [it for it in same if it.is_peer and not it.error]


def best_peer(own: Cell, cells: list[Cell]) -> Cell | None:
    """Returns the fastest peer of the same language, or else of any language."""
    peers = [it for it in others(own, cells) if it.interface != BEFORE.interface]
    near = [it for it in peers if it.interface == own.interface]
    near = near or [it for it in peers if it.interface == PEERS_OF.get(own.interface)]
    starts_process = own.interface == "cli" or FEATURES[own.case] == "first"
    return min(near if near or starts_process else peers, key=lambda it: it.time, default=None)


def ratio(own: Cell, peer: Cell | None) -> float | None:
    return own.time / peer.time if peer and not own.error else None


def number(value: float | None) -> str:
    if value is None:
        return ""
    return f"{value:,.{0 if value >= 10 else 1 if value >= 2 else 2 if value >= 0.1 else 3}f}"


def figures(cell: Cell | None) -> list[str]:
    if not cell or cell.error:
        return ["failed" if cell else "", "", "", ""]
    times = (cell.time, cell.client, cell.server)
    return ["" if cell.trips is None else f"{cell.trips:.1f}", *(f"{it:.2f}" for it in times)]


def table(head: list[str], rows: Iterable[list[str]]) -> str:
    lines = [f"| {' | '.join(row)} |" for row in [head, *rows]]
    lines.insert(1, "|---|" + "--:|" * (len(head) - 1))
    return "\n".join(lines) + "\n"


def details(cells: list[Cell]) -> str:
    """Returns fencelock's cells, with failures and the worst ratio first, and then the peers."""
    rows = []
    for own in (cell for cell in cells if not cell.is_peer):
        peer = best_peer(own, cells)
        earlier = (it for it in others(own, cells) if it.interface == BEFORE.interface)
        before = next(earlier, None) if own.interface == "python" else None
        ratios = [f"{it:.3f}" if it else "" for it in (ratio(own, peer), ratio(own, before))]
        title = f"{peer.library} ({peer.interface})" if peer else ""
        row = [own.backend, own.case, own.interface, *ratios, *figures(own), title, *figures(peer)]
        rows.append((bool(own.error), ratio(own, peer) or 0, row))
    rows.sort(key=lambda it: it[:2], reverse=True)
    where, units = ["Backend", "Case", "Interface"], ["Trips", "ms", "Client ms", "Server ms"]
    head = [*where, "Ratio", "To before", *units, "Best peer", *units]
    peers = (
        [it.backend, it.case, it.interface, it.library, *figures(it)] for it in cells if it.is_peer
    )
    return table(head, (row for *_, row in rows)) + "\n" + table([*where, "Peer", *units], peers)


def summarize(group: list[Cell], cells: list[Cell]) -> list[str]:
    """Returns the medians of several interfaces, and the range of their ratios."""
    if not group or any(cell.error for cell in group):
        return ["failed" if group else "", ""]
    trips = f"{median(cell.trips or 0 for cell in group):,.0f}"
    time, used = median(it.time for it in group), median(it.client + it.server for it in group)
    ratios = sorted(filter(None, (ratio(cell, best_peer(cell, cells)) for cell in group)))
    ends = dict.fromkeys(map(number, ratios[:1] + ratios[-1:]))
    return [f"{trips} / {number(time)} / {number(used)}", "\N{EN DASH}".join(ends)]


def summary(cells: list[Cell]) -> str:
    groups: dict[str, list[Cell]] = {}
    for cell in cells:
        if cell.is_peer or FEATURES[cell.case] == "carts":
            continue
        if cell.interface != "cli":
            groups.setdefault(cell.case, []).append(cell)
        elif FEATURES[cell.case] == "lock":
            groups.setdefault("`fencelock run`", []).append(cell)
    rows = []
    for title, group in groups.items():
        parts = ([cell for cell in group if cell.backend == backend] for backend in BACKENDS)
        rows.append([title, *(text for part in parts for text in summarize(part, cells))])
    head = ["Feature", *(text for backend in BACKENDS for text in (backend, "Ratio"))]
    return table(head, rows) + multi_locks(cells)


def multi_locks(cells: list[Cell]) -> str:
    """Compares Java's `lockAll` with each multi-lock, and not only with the best one."""
    ratios: dict[str, list[str]] = {}
    for own in cells:
        if FEATURES[own.case] == "all" and own.interface == "java" and not own.is_peer:
            for peer in others(own, cells):
                if peer.library in MULTI_LOCKS:
                    ratios.setdefault(peer.library, []).append(number(ratio(own, peer)))
    parts = [f"{' and '.join(both)} to {MULTI_LOCKS[peer]}" for peer, both in ratios.items()]
    return f"\nIn Java, 50 and 2,000 names have the ratios {', '.join(parts)}.\n" if parts else ""


def main(*arguments: str) -> None:
    words = [word for word in arguments if word != "--quick"]
    rounds = 1 if "--quick" in arguments else ROUNDS
    cells, failures = [], []
    # Each backend runs alone, because even an idle ensemble uses the processor.
    for backend in select(words).backends:
        kit = [str(TARGET / "debug/testkit"), "run", f"{backend.lower()},postgresql"]
        command = [*kit, sys.executable, str(HERE / "features.py"), backend, str(rounds), *words]
        run = subprocess.run(command, stdout=subprocess.PIPE)
        cells += [Cell(**json.loads(line)) for line in run.stdout.splitlines()]
        if run.returncode:
            failures.append(f"{backend}: the run ended early")
    failures += [
        f"{it.backend}, {it.case}, {it.library} ({it.interface}): {it.error}"
        for it in cells
        if it.error
    ]
    text, file = summary(cells), TARGET / "bench/features-cells.md"
    (TARGET / "bench/features.md").write_text(text, encoding="utf-8")
    file.write_text(details(cells), encoding="utf-8")
    print(f"{text}\nAll cells are in {file}")
    if failures or not cells:
        sys.exit(
            "\n".join(["these cells failed:", *failures]) if failures else "no cell is selected"
        )
    if not arguments and BUILT.name == "release":
        publish = [str(HERE.parent / "scripts/publish.py"), "features"]
        subprocess.run(publish, input=text.encode(), check=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
