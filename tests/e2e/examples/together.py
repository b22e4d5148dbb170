"""Runs the counters in Python, Node, Java and C at the same time, on one lock and one file.

usage: make examples [URL=mongodb://...]
"""

import os
import shutil
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

import fencelock

ROOT = Path(__file__).resolve().parents[3]
EXAMPLES = ROOT / "examples"
JAR = ROOT / "bindings/java/fencelock/target/fencelock-0.1.0.jar"
TARGET = 1000
TIMEOUT = 240

Command = list[str | Path]


def node(example: str, folder: Path) -> Command:
    """Copies an example into `folder`, and links its dependencies instead of installing them."""
    modules = folder / "node_modules"
    modules.mkdir()
    (modules / "fencelock").symlink_to(ROOT / "bindings/node")
    (modules / "pg").symlink_to(ROOT / "bindings/node/node_modules/pg")
    return ["node", shutil.copy(EXAMPLES / "node" / example, folder)]


def java(example: str, *libraries: str) -> Command:
    options = ["-XX:+IgnoreUnrecognizedVMOptions", "--enable-native-access=ALL-UNNAMED"]
    path = ":".join([str(JAR), *libraries])
    return ["java", *options, "-cp", path, EXAMPLES / "java/src/main/java" / example]


def c(example: str, folder: Path) -> Command:
    """Builds an example in `folder`."""
    installed = f"-DCMAKE_PREFIX_PATH={ROOT / 'target/test-install'}"
    warnings = "-DCMAKE_C_FLAGS=-Wall -Wextra -Wpedantic -Werror"
    steps: list[Command] = [
        ["-S", EXAMPLES / "c", "-B", folder, installed, warnings],
        ["--build", folder, "--target", example],
    ]
    for step in steps:
        subprocess.run(["cmake", *step], check=True, stdout=subprocess.DEVNULL)
    return [folder / example]


def four_languages(folder: Path) -> list[Command]:
    python: Command = [sys.executable, EXAMPLES / "python/counter.py"]
    return [python, node("counter.mjs", folder), java("Counter.java"), c("counter", folder / "c")]


def count(commands: list[Command], url: str, folder: Path) -> dict[str, int]:
    """Runs counters on the file in `folder`, and returns the share that each of them reports."""
    with fencelock.connect(url) as client, ExitStack() as stack:
        # Holding the lock until all programs wait for it gives the slow starters their share too.
        with client.lock("counter", timeout=TIMEOUT):
            programs = []
            env = os.environ | {"FENCELOCK_URL": url}
            for command in commands:
                program = subprocess.Popen(command, cwd=folder, env=env, stdout=subprocess.PIPE)
                programs.append(stack.enter_context(program))
                stack.callback(program.kill)
            while len(client.inspect("counter").queue) < len(programs):
                if ended := [it.args for it in programs if it.poll() is not None]:
                    sys.exit(f"{ended} ended without waiting for the lock; is the URL shared?")
                time.sleep(0.05)
        shares = {}
        for program in programs:
            output = program.communicate(timeout=TIMEOUT)[0].decode()
            if program.returncode != 0:
                sys.exit(f"{program.args!r} failed")
            language, share = output.split(" counted ")
            shares[language] = int(share)
        return shares


def main() -> None:
    url = os.environ.get("FENCELOCK_URL") or os.environ["FENCELOCK_TEST_REDIS_URL"]
    print(f'Four programs count to {TARGET} under the lock "counter", kept in {url.split(":")[0]}.')
    with TemporaryDirectory() as name:
        folder = Path(name)
        shares = count(four_languages(folder), url, folder)
        stored = int((folder / "counter.txt").read_text())
    for language, share in shares.items():
        print(f"{language:<7}{share:>5}")
    total = sum(shares.values())
    print(f"{'total':<7}{total:>5}, and the file says {stored}")
    if not total == stored == TARGET:
        sys.exit("updates were lost")


if __name__ == "__main__":
    main()
