"""The cases and the libraries of `make bench-features`.

usage: cases.py [WORD...]  prints the packages that `build.sh` must build for this selection

A word is an interface, a backend or a feature. Without a word of one kind, all of that kind run.
"""

import sys
from dataclasses import dataclass

BACKENDS = ["Redis", "MongoDB", "ZooKeeper"]


@dataclass(frozen=True)
class Case:
    """A feature at one size. Each operation includes its release, and has no critical section."""

    title: str
    feature: str
    names: int = 1
    # Each contending caller takes `cart` of the names.
    cart: int = 0
    processes: int = 1
    threads: int = 1


# `list` runs before the other cases leave names behind, but after the drivers have warmed up.
CASES = [
    Case("Lock", "lock"),
    Case("`list`, 10 names", "list", 10),
    Case("`list`, 500 names", "list", 500),
    Case("`inspect`", "inspect"),  # of a held lock
    Case("Failed try", "try"),
    Case("Reentrant", "reentrant"),  # two nested blocks
    Case("Reader", "reader"),
    Case("Permit", "permit"),
    Case("Once per tick", "tick"),  # a try with `min_hold`, on a new name each time
    Case("Detach, resume", "detach"),
    Case("Fence, 1 name", "fence"),  # an empty transaction on PostgreSQL
    Case("Fence, 50 names", "fence", 50),
    Case("First lock", "first"),  # from the start of a process
    Case("3 of 20, 4 processes", "carts", 20, cart=3, processes=4),
    Case("3 of 20, 8 threads", "carts", 20, cart=3, threads=8),
    Case("8 of 400, 4 processes", "carts", 400, cart=8, processes=4),
    Case("8 of 400, 8 threads", "carts", 400, cart=8, threads=8),
    Case("`lock_all`, 50 names", "all", 50),
    Case("`lock_all`, 2,000 names", "all", 2000),
]
NOT_ON_ZOOKEEPER = ["tick", "detach"]


@dataclass(frozen=True)
class Library:
    """One of fencelock's interfaces, or a peer of the interface."""

    interface: str
    # The library's name in its driver.
    name: str
    features: str
    backends: str = " ".join(BACKENDS)
    is_peer: bool = False

    def has(self, case: Case, backend: str) -> bool:
        is_missing = backend == "ZooKeeper" and case.feature in NOT_ON_ZOOKEEPER
        return case.feature in self.features.split() and backend in self.backends and not is_missing


def peer(interface: str, name: str, features: str, backends: str = " ".join(BACKENDS)) -> Library:
    return Library(interface, name, features, backends, is_peer=True)


# The driver of each interface.
DRIVERS = {
    "rust": "Rust",
    "python": "Python",
    "async": "Python",
    "node": "Node",
    "java": "Java",
    "locked": "Java",
    "kotlin": "Java",
    "c": "C",
    "cli": "Python",
}
# These interfaces have the peers of another one, for the features in which they have none.
PEERS_OF = {"locked": "java", "kotlin": "java"}
COMMON = "lock try reader permit tick"
CLIENT = f"{COMMON} all detach inspect list first"
PLAIN = "lock try inspect first"
LIBRARIES = [
    Library("rust", "fencelock", f"{CLIENT} fence"),
    peer("rust", "rslock", "lock try first", "Redis"),
    Library("python", "fencelock", f"{CLIENT} reentrant fence carts"),
    peer("python", "redis-py", PLAIN, "Redis"),
    # pottery's `locked` only knows its own lock, and sends no request.
    peer("python", "pottery", "lock try first", "Redis"),
    peer("python", "findAndModify", PLAIN, "MongoDB"),
    peer("python", "kazoo", f"{PLAIN} reader permit", "ZooKeeper"),
    peer("python", "for-update", "fence"),
    Library("async", "fencelock-async", f"{CLIENT} reentrant fence"),
    peer("async", "redis-py-async", PLAIN, "Redis"),
    peer("async", "pottery-async", "lock try first", "Redis"),
    peer("async", "findAndModify-async", PLAIN, "MongoDB"),
    peer("async", "for-update-async", "fence"),
    Library("node", "fencelock", f"{CLIENT} fence"),
    peer("node", "redis-semaphore", "lock try permit first", "Redis"),
    peer("node", "redlock", "lock try all first", "Redis"),
    peer("node", "for-update", "fence"),
    Library("java", "fencelock", f"{CLIENT} reentrant fence"),
    Library("locked", "locked", f"{COMMON} reentrant all fence first"),
    peer("locked", "redisson-spring", "first", "Redis"),
    peer("locked", "curator-spring", "first", "ZooKeeper"),
    Library("kotlin", "kotlin", CLIENT),
    peer("java", "redisson", f"{PLAIN} reentrant reader permit all", "Redis"),
    peer("java", "redisson-grouped", "all", "Redis"),
    peer("java", "curator", f"{PLAIN} reentrant reader permit all", "ZooKeeper"),
    peer("java", "shedlock", "tick", "Redis"),
    peer("java", "for-update", "fence"),
    Library("c", "fencelock", CLIENT),
    Library("cli", "cli", f"{COMMON} inspect list"),
]
# The earlier build, in the folder that the variable BEFORE names.
BEFORE = Library("before", "fencelock", f"{CLIENT} reentrant fence carts", is_peer=True)


@dataclass(frozen=True)
class Selection:
    libraries: list[Library]
    backends: list[str]
    cases: list[Case]


def select(words: list[str]) -> Selection:
    features = list(dict.fromkeys(case.feature for case in CASES))
    kinds = [list(DRIVERS), [backend.lower() for backend in BACKENDS], features]
    known = [word for kind in kinds for word in kind]
    if unknown := [word for word in words if word not in known]:
        sys.exit(f"unknown word {unknown[0]}; expected some of: {' '.join(known)}")
    interfaces, backends, features = ([it for it in kind if it in words] or kind for kind in kinds)
    with_peers = {*interfaces, *(PEERS_OF.get(interface) for interface in interfaces)}
    return Selection(
        [it for it in LIBRARIES if it.interface in (with_peers if it.is_peer else interfaces)],
        [backend for backend in BACKENDS if backend.lower() in backends],
        [case for case in CASES if case.feature in features],
    )


if __name__ == "__main__":
    print(*dict.fromkeys(library.interface for library in select(sys.argv[1:]).libraries))
