"""Python, Node, Spring and the CLI get one set of variables, and contend for one lock.

Each program tries the lock once, prints the outcome, and keeps its lease until its input ends.
"""

import os
import shlex
import subprocess
import sys
import uuid
from contextlib import ExitStack
from pathlib import Path

import fencelock
import pytest

HERE = Path(__file__).parent
ROOT = HERE.parents[2]
JARS = [
    ROOT / "bindings/java/fencelock/target/fencelock-0.1.0.jar",
    ROOT / "bindings/java/spring-boot-starter/target/fencelock-spring-boot-starter-0.1.0.jar",
]
PYTHON = """
import sys, fencelock
with fencelock.connect() as client:
    lease = client.lock("nightly").try_acquire()
    print("holds" if lease else "is kept out", flush=True)
    sys.stdin.read()
    if lease:
        lease.release()
"""
NODE = f"""
import {{ text }} from 'node:stream/consumers'
import {{ connect }} from '{(ROOT / "bindings/node/index.mjs").as_uri()}'
const client = await connect()
const lease = await client.lock('nightly').tryAcquire()
console.log(lease ? 'holds' : 'is kept out')
await text(process.stdin)
await lease?.release()
await client.close()
"""
CLI = """
"$0" run -n -E 99 nightly -- sh -c 'echo holds; cat' || { [ $? = 99 ] && echo is kept out; }
"""
# For each way of saving the variables: the shell code that loads them, and Spring's own option.
WAYS = {
    "environment": (":", "-Dspring.config.import="),
    ".env": ("set -a; . ./.env", "-Dspring.config.import=file:.env[.properties]"),
    "secret": (
        'for file in secret/FENCELOCK_*; do export "${file#*/}=$(cat "$file")"; done',
        "-Dspring.config.import=configtree:secret/",
    ),
    "system properties": ("set -a; . ./.env", "@options"),
}


@pytest.fixture(scope="module")
def class_path(tmp_path_factory: pytest.TempPathFactory) -> str:
    folder = tmp_path_factory.mktemp("spring")
    path = ":".join(map(str, [folder, *JARS, (ROOT / "target/interop/classpath").read_text()]))
    source = HERE / "SpringService.java"
    subprocess.run(["javac", "-proc:none", "-cp", path, "-d", folder, source], check=True)
    return path


def save(variables: dict[str, str], folder: Path) -> None:
    """Saves the variables in each way. A mounted secret also has a certificate."""
    lines = [f"{name}={value}\n" for name, value in variables.items()]
    (folder / ".env").write_text("".join(lines))
    (folder / "options").write_text("".join(f"-D{line}" for line in lines))
    (folder / "secret").mkdir()
    for name, value in (variables | {"ca.pem": "-----BEGIN CERTIFICATE-----\n"}).items():
        (folder / "secret" / name).write_text(f"{value}\n")


@pytest.mark.parametrize(
    ("backend", "way"), [*(("redis", it) for it in WAYS), ("mongodb", "secret")]
)
def test_g1_one_set_of_variables_gives_one_holder(
    backend: str, way: str, class_path: str, tmp_path: Path
) -> None:
    url = os.environ[f"FENCELOCK_TEST_{backend.upper()}_URL"]
    place = f"shop.t{uuid.uuid4().hex}"
    variable = "FENCELOCK_PREFIX" if backend == "redis" else "FENCELOCK_COLLECTION"
    variables = {"FENCELOCK_URL": url, variable: place}
    save(variables, tmp_path)
    environment = {name: value for name, value in os.environ.items() if name not in variables}
    environment |= variables if way == "environment" else {}
    load, spring_option = WAYS[way]

    def loaded(*command: str) -> list[str]:
        return ["sh", "-c", f"{load}; exec {shlex.join(command)}"]

    node = ["--input-type=module", "-e", NODE]
    java = ["java", "-XX:TieredStopAtLevel=1", "--enable-native-access=ALL-UNNAMED"]
    quiet = ["--spring.main.banner-mode=off", "--logging.level.root=off"]
    programs = {
        "python": loaded(sys.executable, "-c", PYTHON),
        "node": ["node", "--env-file=.env", *node] if way == ".env" else loaded("node", *node),
        "cli": loaded("sh", "-c", CLI, str(ROOT / "target/test-install/bin/fencelock")),
        "spring": [*java, spring_option, "-cp", class_path, "SpringService", *quiet],
    }
    pipe = subprocess.PIPE
    with ExitStack() as stack:
        running = {
            name: stack.enter_context(
                subprocess.Popen(
                    command, cwd=tmp_path, env=environment, stdin=pipe, stdout=pipe, text=True
                )
            )
            for name, command in programs.items()
        }
        outcomes = {name: it.stdout.readline() for name, it in running.items() if it.stdout}
        assert sorted(outcomes.values()) == ["holds\n", *["is kept out\n"] * 3], outcomes
        prefix, collection = (place, None) if backend == "redis" else (None, place)
        with fencelock.connect(url, prefix=prefix, collection=collection) as client:
            assert [info.name for info in client.list()] == ["nightly"]
    assert [it.returncode for it in running.values()] == [0] * 4
