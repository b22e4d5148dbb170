"""Counts the cost of an outage from the workers' events, by the same rules for each library."""

import math
from dataclasses import dataclass
from typing import NamedTuple

from worker import TTL


class Event(NamedTuple):
    """A line of a worker's output, or the request that started one of its threads."""

    time: float
    kind: str
    name: str
    worker: int
    error: str = ""


@dataclass
class Block:
    """One run of the code under a lock."""

    name: str
    start: float
    end: float = math.inf
    # The event that followed the block: released, lost or failed.
    outcome: str = ""


class Cost(NamedTuple):
    """One library's cells in a row."""

    overlaps: int
    lost: int
    failed: int
    standstill: float


def find_blocks(events: list[Event]) -> list[Block]:
    """Returns the blocks in the order in which they began."""
    blocks = []
    running: dict[tuple[int, str], Block] = {}
    for event in sorted(events):
        thread = event.worker, event.name
        if event.kind == "enter":
            running[thread] = Block(event.name, event.time)
            blocks.append(running[thread])
        elif event.kind == "exit":
            running[thread].end = event.time
        elif thread in running:
            running.pop(thread).outcome = event.kind
    # A worker may die just as it enters a block.
    for block in running.values():
        if block.end == math.inf:
            block.end = block.start
    return blocks


def count(events: list[Event], start: float, outage: float) -> Cost:
    """Returns the cost of a fault that began at `start`, and cut off the servers for `outage`."""
    blocks = find_blocks(events)
    overlaps = lost = 0
    standstill = 0.0
    for name in {block.name for block in blocks}:
        turns = [block for block in blocks if block.name == name]
        free_since = min(event.time for event in events if event.name == name)
        for block, following in zip(turns, [*turns[1:], None], strict=True):
            overlaps += block.start < free_since
            standstill = max(standstill, block.start - max(free_since, start))
            free_since = max(free_since, block.end)
            was_overtaken = following is not None and following.start < block.end
            has_expired = block.outcome == "failed" and block.start + TTL < start + outage
            lost += block.outcome == "lost" or was_overtaken or has_expired
    return Cost(overlaps, lost, sum(event.kind == "failed" for event in events), standstill)
