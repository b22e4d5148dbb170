"""Finds the servers' programs on PATH, or fetches them to `target/tools`."""

import contextlib
import fcntl
import functools
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from processes import ServiceError, say

ROOT = Path(__file__).resolve().parents[2]
TOOLS = ROOT / "target" / "tools"

# The newest Toxiproxy needs Go 1.23. Debian 12 has Go 1.19, which builds version 2.5. Both versions
# have every toxic that the tests use: latency, timeout, reset_peer, limit_data.
TOXIPROXY_NEW = ((1, 23), "v2.12.0")
TOXIPROXY_OLD = "v2.5.0"

# Debian keeps PostgreSQL off PATH, and gives /usr/sbin only to root.
DEBIAN = [*sorted(Path("/usr/lib/postgresql").glob("*/bin"), reverse=True), "/usr/sbin"]
PATH = os.pathsep.join(map(str, [TOOLS / "bin", *os.get_exec_path(), *DEBIAN]))


@contextlib.contextmanager
def alone() -> Iterator[None]:
    """Lets only one process install tools, because steps of `make test` run in parallel."""
    TOOLS.mkdir(parents=True, exist_ok=True)
    with (TOOLS / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


@functools.cache
def program(name: str, group: str) -> str:
    """Returns the path of a program, after tests/scripts/tools.sh has checked or fetched its group."""
    with alone():
        ended = subprocess.run([ROOT / "tests" / "scripts" / "tools.sh", group])
    path = shutil.which(name, path=PATH)
    if ended.returncode != 0 or path is None:
        raise ServiceError(f"the tools for {group} could not be installed")
    return path


def redis_server() -> str:
    return os.environ.get("FENCELOCK_TEST_REDIS_SERVER") or program("redis-server", "redis")


def toxiproxy_server() -> str:
    """Builds the Toxiproxy server once, because Debian has no package of it."""
    go = program("go", "toxiproxy")
    words = subprocess.run([go, "version"], check=True, capture_output=True, text=True).stdout
    found = re.search(r"go(\d+)\.(\d+)", words)
    have = (int(found[1]), int(found[2])) if found else (0, 0)
    version = TOXIPROXY_NEW[1] if have >= TOXIPROXY_NEW[0] else TOXIPROXY_OLD
    binary = TOOLS / f"toxiproxy-server-{version}"
    with alone():
        if binary.exists():
            return str(binary)
        say(f"building Toxiproxy {version}")
        with tempfile.TemporaryDirectory(dir=TOOLS) as out:
            subprocess.run(
                [go, "install", f"github.com/Shopify/toxiproxy/v2/cmd/server@{version}"],
                check=True,
                stdin=subprocess.DEVNULL,
                stdout=sys.stderr,
                env=os.environ | {"GOBIN": out},
            )
            # This comes last and in one step, so that an incomplete server never starts.
            (Path(out) / "server").replace(binary)
    return str(binary)


def mongod() -> str:
    return os.environ.get("FENCELOCK_TEST_MONGOD") or program("mongod", "mongodb")


def postgresql() -> Path:
    """Returns the folder with the server's programs."""
    return Path(program("postgres", "postgresql")).resolve().parent


def mariadb() -> str:
    return program("mariadbd", "mariadb")


def java() -> str:
    return os.environ.get("FENCELOCK_TEST_JAVA") or program("java", "java")


def zookeeper_classpath() -> str:
    """Returns the class path. FENCELOCK_TEST_ZOOKEEPER_CLASSPATH chooses another version."""
    found = os.environ.get("FENCELOCK_TEST_ZOOKEEPER_CLASSPATH")
    if found:
        return found
    folder, maven = TOOLS / "zookeeper", program("mvn", "java")
    with alone(), tempfile.TemporaryDirectory(dir=TOOLS) as out:
        if not folder.exists():
            say("fetching ZooKeeper with Maven")
            pom = Path(__file__).with_name("zookeeper.xml")
            copy = "org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies"
            subprocess.run(
                [maven, "-B", "-q", "-f", pom, copy, f"-DoutputDirectory={out}/jars"],
                check=True,
                stdin=subprocess.DEVNULL,
                stdout=sys.stderr,
                env=os.environ | {"PATH": PATH},
            )
            (Path(out) / "jars").rename(folder)
    return os.pathsep.join(map(str, sorted(folder.glob("*.jar"))))
