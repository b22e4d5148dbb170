"""Starts real servers for the tests. The commands `up`, `down` and `run` in this folder use it.

Each service is a function that returns a `Plan`: the commands of its processes, a check that they
answer, and the variables for the tests. To add a service, write its function and add a line to
`SERVICES` at the end. Only the Python standard library is used, because this runs before anything
is installed.

`up` records its servers in the state directory, which is `target/services` or
`FENCELOCK_SERVICES_DIR`.
"""

import contextlib
import fcntl
import os
import pwd
import shlex
import shutil
import socket
import subprocess
import sys
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import mongo_wire
import tools
from processes import Plan, Planner, Run, ServiceError, free_ports, say, stop

# The size of a replica set and of an ensemble. A single member can't lose an election on a busy
# machine.
MEMBERS = 1 if os.environ.get("FENCELOCK_TEST_TIER") == "quick" else 3


# ---- one function per service --------------------------------------------------------------------


def redis(run: Run) -> Plan:
    """Plans a Redis without persistence. FENCELOCK_TEST_REDIS_SERVER can name a Valkey."""
    binary, data, (port,) = tools.redis_server(), run.data_dir("redis"), free_ports(1)
    command = [
        binary,
        *("--port", str(port), "--bind", "127.0.0.1"),
        *("--unixsocket", str(data / "sock"), "--unixsocketperm", "700"),
        *("--save", "", "--appendonly", "no", "--dir", str(data)),
    ]
    env = {
        "FENCELOCK_TEST_REDIS_URL": f"redis://127.0.0.1:{port}/",
        "FENCELOCK_TEST_REDIS_UNIX_URL": f"redis+unix://{data}/sock",
        # Tests that stop or kill a server start their own from this binary.
        "FENCELOCK_TEST_REDIS_SERVER": binary,
    }
    return Plan({data: command}, lambda: ask(port, b"PING\r\n") == b"+PONG\r\n", env)


def mongod(data: Path, port: int) -> list[str]:
    """Returns the command of a small server. Its data need not survive a crash of the machine."""
    parameters = {
        "diagnosticDataCollectionEnabled": "false",
        # Lets tests make single commands fail.
        "enableTestCommands": "1",
        # Without this, a member waits for 15 s before it ends.
        "shutdownTimeoutMillisForSignaledShutdown": "0",
    }
    return [
        tools.mongod(),
        *("--port", str(port), "--bind_ip", "127.0.0.1", "--nounixsocket"),
        *("--dbpath", str(data), "--wiredTigerCacheSizeGB", "0.25"),
        # A journal starts with 300 MB by default, which a memory file system would really use.
        *("--wiredTigerEngineConfigString", "log=(prealloc=false,file_max=8MB)"),
        *(word for pair in parameters.items() for word in ("--setParameter", "=".join(pair))),
    ]


def mongodb(run: Run) -> Plan:
    """Plans a replica set, and a server outside it, which has no change streams. They answer when
    all members of the set are healthy."""
    *ports, alone = free_ports(MEMBERS + 1)
    hosts = [f"127.0.0.1:{port}" for port in ports]

    def config(**settings: int) -> dict[str, Any]:
        return {
            "_id": "rs0",
            "version": 1,
            "members": [{"_id": n, "host": host} for n, host in enumerate(hosts)],
            "settings": settings,
        }

    def answers() -> bool:
        try:
            mongo_wire.command(alone, {"hello": 1})
            states = [mongo_wire.command(port, {"hello": 1}) for port in ports]
            if "setName" not in states[0]:
                # The first election waits for this timeout, so it is short.
                quick = config(electionTimeoutMillis=2_000, heartbeatIntervalMillis=200)
                mongo_wire.command(ports[0], {"replSetInitiate": quick})
                return False
            primaries = [state["isWritablePrimary"] for state in states]
            secondaries = [state.get("secondary", False) for state in states]
            if (sum(primaries), sum(secondaries)) != (1, MEMBERS - 1):
                return False
            # The timeout is long from now on, so that the primary stays. On a busy machine, a late
            # member is not dead. `force` allows a reconfiguration without a new version.
            calm = {"replSetReconfig": config(electionTimeoutMillis=60_000), "force": True}
            mongo_wire.command(ports[primaries.index(True)], calm)
        except (OSError, mongo_wire.CommandError):
            return False
        return True

    data = run.data_dir("mongodb-alone")
    commands = {data: mongod(data, alone)}
    for n, port in enumerate(ports, 1):
        data = run.data_dir(f"mongodb-{n}")
        commands[data] = [*mongod(data, port), "--replSet", "rs0", "--oplogSize", "50"]
    # On a busy machine, a write that waits for a majority may take seconds.
    options = "replicaSet=rs0&fl.connect_timeout_ms=20000&fl.request_timeout_ms=10000"
    env = {
        "FENCELOCK_TEST_MONGODB_URL": f"mongodb://{','.join(hosts)}/?{options}",
        "FENCELOCK_TEST_MONGODB_STANDALONE_URL": f"mongodb://127.0.0.1:{alone}/",
        "FENCELOCK_TEST_MONGOD": tools.mongod(),
    }
    return Plan(commands, answers, env)


def zookeeper(run: Run) -> Plan:
    """Plans an ensemble. It answers when all members serve."""
    java, classpath = tools.java(), tools.zookeeper_classpath()
    ports = free_ports(3 * MEMBERS)
    clients, quorum, election = ports[0::3], ports[1::3], ports[2::3]
    commands = {}
    for n in range(MEMBERS):
        data = run.data_dir(f"zookeeper-{n + 1}")
        # The limits count ticks. A tick is short, so that sessions can be short. The limits are
        # long, because on a busy machine a late member is not dead.
        lines = [
            *("tickTime=100", "initLimit=100", "syncLimit=50"),
            *("minSessionTimeout=200", "maxSessionTimeout=60000", "maxClientCnxns=0"),
            *(f"clientPort={clients[n]}", "clientPortAddress=127.0.0.1", f"dataDir={data}"),
            *("admin.enableServer=false", "4lw.commands.whitelist=*"),
            *(f"server.{m + 1}=127.0.0.1:{quorum[m]}:{election[m]}" for m in range(MEMBERS)),
        ]
        (data / "zoo.cfg").write_text("\n".join(lines) + "\n")
        (data / "myid").write_text(f"{n + 1}\n")
        commands[data] = [
            *(java, "-Xmx192m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"),
            # The data need not survive a crash of the machine, and a killed process loses no
            # written page.
            "-Dzookeeper.forceSync=no",
            *("-cp", classpath, "org.apache.zookeeper.server.quorum.QuorumPeerMain"),
            str(data / "zoo.cfg"),
        ]

    def answers() -> bool:
        return all(b"\nMode: " in ask(port, b"srvr") for port in clients)

    hosts = ",".join(f"127.0.0.1:{port}" for port in clients)
    env = {
        "FENCELOCK_TEST_ZOOKEEPER_URL": f"zookeeper://{hosts}/",
        "FENCELOCK_TEST_ZOOKEEPER_CLASSPATH": classpath,
        "FENCELOCK_TEST_JAVA": java,
    }
    return Plan(commands, answers, env)


def postgresql(run: Run) -> Plan:
    """Plans a server with a database `shop`. Its data need not survive a crash of the machine."""
    programs, data, (port,) = tools.postgresql(), run.data_dir("postgresql"), free_ports(1)
    as_user = unprivileged(data, str(programs / "postgres"))
    create = ["--username=shop", "--auth=trust", "--encoding=UTF8", "--locale=C", "--no-sync"]
    prepare([*as_user, str(programs / "initdb"), *create, str(data / "data")])
    settings = {
        "listen_addresses": "127.0.0.1",
        "unix_socket_directories": "",
        "max_connections": "300",
        "fsync": "off",
        "full_page_writes": "off",
        "synchronous_commit": "off",
    }
    command = [
        *(*as_user, str(programs / "postgres"), "-D", str(data / "data"), "-p", str(port)),
        *(word for pair in settings.items() for word in ("-c", "=".join(pair))),
    ]

    def answers() -> bool:
        ready = [str(programs / "pg_isready"), "-q", "-h", "127.0.0.1", "-p", str(port)]
        return subprocess.run(ready, check=False).returncode == 0

    url = f"postgresql://shop@127.0.0.1:{port}/postgres"
    return Plan({data: command}, answers, {"FENCELOCK_TEST_POSTGRESQL_URL": url})


def mariadb(run: Run) -> Plan:
    """Plans a server with a database `shop`. Its data need not survive a crash of the machine."""
    server, data, (port,) = tools.mariadb(), run.data_dir("mariadb"), free_ports(1)
    as_user = unprivileged(data, server)
    first = data / "first.sql"
    first.write_text("CREATE DATABASE shop;\nCREATE USER shop;\nGRANT ALL ON *.* TO shop;\n")
    # In a folder that servers share, a starting one deletes the temporary tables of the others.
    folders = (f"--datadir={data / 'data'}", f"--tmpdir={data}")
    prepare([*as_user, "mariadb-install-db", "--no-defaults", "--skip-test-db", *folders])
    command = [
        *(*as_user, server, "--no-defaults", *folders, f"--init-file={first}"),
        *(f"--port={port}", "--bind-address=127.0.0.1", f"--socket={data / 'sock'}"),
        *("--skip-name-resolve", "--max-connections=300", "--skip-log-bin"),
        *("--innodb-flush-log-at-trx-commit=0", "--innodb-log-file-size=16M"),
    ]
    url = f"mysql://shop@127.0.0.1:{port}/shop"
    return Plan(
        {data: command}, lambda: b"MariaDB" in ask(port, b""), {"FENCELOCK_TEST_MARIADB_URL": url}
    )


def unprivileged(folder: Path, server: str) -> list[str]:
    """Returns a prefix that runs a server without root, and gives the folder to its user."""
    if os.geteuid():
        return []
    user = pwd.getpwnam("nobody")
    os.chown(folder, user.pw_uid, user.pw_gid)
    prefix = ["setpriv", f"--reuid={user.pw_uid}", f"--regid={user.pw_gid}", "--clear-groups"]
    # A server in a clone below /root needs a capability to find its files. Docker only allows the
    # last one.
    for caps in ["", "+dac_read_search", "+dac_override"]:
        kept = [f"--inh-caps={caps}", f"--ambient-caps={caps}", "--securebits=+no_setuid_fixup"]
        command = [*prefix, *kept] if caps else prefix
        if subprocess.run([*command, "test", "-x", server], capture_output=True).returncode == 0:
            return command
    raise ServiceError(f"only root can run {server}; move the clone to a folder that all can read")


def prepare(command: list[str]) -> None:
    done = subprocess.run(command, cwd="/", capture_output=True, text=True, check=False)
    if done.returncode:
        raise ServiceError(f"{command[-1]} could not be made:\n{done.stdout}{done.stderr}")


def toxiproxy(run: Run) -> Plan:
    """Plans a server for TCP proxies, which tests create and disturb through its HTTP API."""
    binary, data, (port,) = tools.toxiproxy_server(), run.data_dir("toxiproxy"), free_ports(1)
    url = f"http://127.0.0.1:{port}"

    def answers() -> bool:
        try:
            with urllib.request.urlopen(f"{url}/version", timeout=1) as reply:
                return bool(reply.status == 200)
        except OSError:
            return False

    command = [binary, "-host", "127.0.0.1", "-port", str(port)]
    return Plan({data: command}, answers, {"FENCELOCK_TEST_TOXIPROXY_URL": url})


def ask(port: int, request: bytes) -> bytes:
    """Returns the first part of the answer, or nothing if no answer comes."""
    try:
        with socket.create_connection(("127.0.0.1", port), timeout=1) as link:
            link.sendall(request)
            return link.recv(1024)
    except OSError:
        return b""


SERVICES: dict[str, Planner] = {
    "redis": redis,
    "mongodb": mongodb,
    "zookeeper": zookeeper,
    "postgresql": postgresql,
    "mariadb": mariadb,
    "toxiproxy": toxiproxy,
}

# Only chaos and measurements need Toxiproxy, which takes a minute to build.
ALL = [name for name in SERVICES if name != "toxiproxy"]


def url_variable(service: str) -> str:
    """Returns the name of the variable through which tests find a service."""
    return f"FENCELOCK_TEST_{service.upper().replace('-', '_')}_URL"


# ---- the commands --------------------------------------------------------------------------------


def state_dir() -> Path:
    return Path(os.environ.get("FENCELOCK_SERVICES_DIR") or tools.ROOT / "target" / "services")


@contextlib.contextmanager
def recorded(directory: Path) -> Iterator[Run]:
    """Opens the run recorded in `directory`, and locks it against another `up` or `down`."""
    directory.mkdir(parents=True, exist_ok=True)
    # The servers do not inherit the lock: Python opens files close-on-exec.
    with (directory / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield Run(directory)


def wanted(names: list[str]) -> list[str]:
    """Returns the services with these names. `all` means all but toxiproxy."""
    if not names:
        raise ServiceError(f"say which: {' '.join(SERVICES)} or all")
    for name in names:
        if name not in (*SERVICES, "all"):
            raise ServiceError(f"no service {name!r}; there are: {' '.join(SERVICES)} and all")
    chosen = [*names, *ALL] if "all" in names else names
    return [name for name in SERVICES if name in chosen]


def up(chosen: list[str], directory: Path | None = None) -> dict[str, str]:
    """Starts the chosen services that don't run yet, and returns the variables for the tests."""
    with recorded(directory or state_dir()) as run:
        missing = [n for n in chosen if n not in run.services or not run.services[n].runs()]
        # If a set has lost a member, the others still run.
        stop({name: run.services[name] for name in missing if name in run.services})
        run.start({name: SERVICES[name] for name in missing})
        return {key: value for name in chosen for key, value in run.services[name].env.items()}


def down(directory: Path | None = None) -> None:
    """Ends the recorded services and removes their run directory."""
    with recorded(directory or state_dir()) as run:
        stop(run.services)
        if run.dir is not None:
            shutil.rmtree(run.dir, ignore_errors=True)
        run.file.unlink(missing_ok=True)


def exports(env: dict[str, str]) -> str:
    return "".join(f"export {name}={shlex.quote(value)}\n" for name, value in env.items())


def main(command: Callable[[], int | None]) -> None:
    """Runs a command of this folder. A failure prints one clear message and exits with code 1."""
    try:
        sys.exit(command())
    except ServiceError as error:
        say(str(error))
    except subprocess.CalledProcessError as error:
        say(f"{shlex.join(map(str, error.cmd))} failed with exit code {error.returncode}")
    sys.exit(1)
