"""One process of each language contends for one name.

A program is called with URL NAME ROUNDS FILE LIMIT TTL_MS WORK_MS, where a limit of 0 is a reader.
It prints "ready" and waits for the end of its input. Then it writes into the file when its work
under the lock begins and ends. At TERM it closes its client, and its work then ends with "closed".
"""

import os
import shlex
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import pairwise
from pathlib import Path
from urllib.parse import urlsplit

import fencelock
import pytest

HERE = Path(__file__).parent
ROOT = HERE.parents[2]
BUILT = Path(os.environ["FENCELOCK_TEST_BUILT"])
INSTALLED = ROOT / "target" / "test-install"
JAR = ROOT / "bindings/java/fencelock/target/fencelock-0.1.0.jar"
ROUNDS = 200
TTL_MS = 4000
# 1,000 turns take seconds. The limit is for a busy machine.
LIMIT = 240


@pytest.fixture(scope="session")
def programs(tmp_path_factory: pytest.TempPathFactory) -> dict[str, list[str]]:
    """Returns the command of each language's program."""
    folder = tmp_path_factory.mktemp("peers")
    printed = subprocess.run(
        ["pkg-config", "--cflags", "--libs", "fencelock"],
        env=os.environ | {"PKG_CONFIG_PATH": str(INSTALLED / "lib" / "pkgconfig")},
        check=True,
        capture_output=True,
    ).stdout
    # pkg-config escapes each byte of a path that isn't ASCII.
    flags = [flag.encode("latin-1") for flag in shlex.split(printed.decode("latin-1"))]
    built = [str(folder / "peer"), f"-Wl,-rpath,{INSTALLED / 'lib'}"]
    warnings = ["-std=c23", "-Wall", "-Wextra", "-Werror", "-pthread"]
    subprocess.run(["cc", *warnings, HERE / "peer.c", *flags, "-o", *built], check=True)
    subprocess.run(["javac", "-cp", JAR, "-d", folder, HERE / "Peer.java"], check=True)
    return {
        "rust": [str(BUILT / "peer")],
        "python": [sys.executable, str(HERE / "peer.py")],
        "node": ["node", str(HERE / "peer.mjs")],
        "java": [
            "java",
            "-XX:+IgnoreUnrecognizedVMOptions",
            "--enable-native-access=ALL-UNNAMED",
            "-cp",
            f"{JAR}:{folder}",
            "Peer",
        ],
        "c": [built[0]],
    }


@pytest.fixture(params=["redis", "redis behind a slow link", "mongodb", "zookeeper"])
def url(request: pytest.FixtureRequest) -> Iterator[str]:
    backend, _, link = request.param.partition(" ")
    server = os.environ[f"FENCELOCK_TEST_{backend.upper()}_URL"]
    if not link:
        yield server
        return
    command = [os.environ["FENCELOCK_TEST_KIT"], "serve", "proxy", str(urlsplit(server).port)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as kit:
        assert kit.stdin is not None and kit.stdout is not None
        proxy = kit.stdout.readline().strip()
        print("delay 1", file=kit.stdin, flush=True)
        assert kit.stdout.readline() == "ok\n"
        yield proxy


def contend(
    programs: dict[str, list[str]], url: str, limits: dict[str, int], file: Path
) -> list[tuple[str, str]]:
    """Lets all processes contend. Returns each token and each end of a turn, in their order."""
    name = f"five-languages/{file}"
    file.touch()
    peers = {
        language: subprocess.Popen(
            [*program, url, name, str(ROUNDS), str(file), str(limits[language]), "30000", "1"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        for language, program in programs.items()
    }
    try:
        for language, peer in peers.items():
            assert peer.stdout is not None
            assert peer.stdout.readline() == "ready\n", (language, peer.communicate()[1])
        for peer in peers.values():
            assert peer.stdin is not None
            peer.stdin.close()
            peer.stdin = None
        for language, peer in peers.items():
            output, errors = peer.communicate(timeout=LIMIT)
            assert (peer.returncode, output, errors) == (0, "", ""), language
    finally:
        for peer in peers.values():
            peer.kill()
            peer.wait()
    events = []
    for line in file.read_text().splitlines():
        language, event = line.split()
        events.append((language, event))
    assert [events.count((language, "end")) for language in programs] == [ROUNDS] * 5
    return events


def most_at_once(events: list[tuple[str, str]], limits: dict[str, int]) -> int:
    """Returns the largest number of holders. Fails if it ever exceeds a holder's limit."""
    holders: set[str] = set()
    most = 0
    for language, event in events:
        if event == "end":
            holders.remove(language)
            continue
        holders.add(language)
        allowed = min(limits[holder] or len(limits) for holder in holders)
        assert len(holders) <= allowed, (holders, event)
        most = max(most, len(holders))
    return most


def test_g1_g3_one_lock_in_five_languages(
    programs: dict[str, list[str]], url: str, tmp_path: Path
) -> None:
    limits = dict.fromkeys(programs, 1)
    events = contend(programs, url, limits, tmp_path / "turns")
    assert most_at_once(events, limits) == 1
    turns = [(language, int(event)) for language, event in events if event != "end"]
    assert all(earlier[1] < later[1] for earlier, later in pairwise(turns)), "tokens do not rise"
    # The processes did contend: in turn, the lock nearly always goes to another language.
    handed_over = sum(a[0] != b[0] for a, b in pairwise(turns))
    assert handed_over > len(turns) // 2


def test_g1_readers_writers_and_semaphores_of_five_languages(
    programs: dict[str, list[str]], url: str, tmp_path: Path
) -> None:
    limits = {"rust": 1, "python": 2, "node": 0, "java": 3, "c": 0}
    events = contend(programs, url, limits, tmp_path / "turns")
    assert most_at_once(events, limits) >= 2, "nobody shared the lock"


def deploy(program: list[str], url: str, file: Path) -> tuple[list[str], float, str]:
    """Sends TERM to a program whose work lasts three ttls, while a rival waits.

    Returns the file's words when the rival enters, the rival's delay in seconds, and the warnings.
    """
    file.touch()
    command = [*program, url, f"deploy/{file}", "1", str(file), "1", str(TTL_MS), str(3 * TTL_MS)]
    pipe = subprocess.PIPE
    with (
        fencelock.connect(url) as client,
        ThreadPoolExecutor() as pool,
        subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=pipe, stderr=pipe, text=True
        ) as peer,
    ):
        rival = client.lock(f"deploy/{file}", timeout=LIMIT)
        while not file.read_text():
            assert peer.poll() is None, peer.communicate()
            time.sleep(0.01)
        waiting = pool.submit(rival.acquire)
        while not client.inspect(rival.name).queue and not waiting.done():
            time.sleep(0.01)
        peer.terminate()
        with waiting.result():
            delay, words = time.time() - file.stat().st_mtime, file.read_text().split()
        _, errors = peer.communicate(timeout=LIMIT)
        assert peer.returncode in (0, 143), errors
        return words, delay, errors


def test_g13_a_deploy_costs_no_exclusion(
    programs: dict[str, list[str]], url: str, tmp_path: Path
) -> None:
    with ThreadPoolExecutor(len(programs)) as pool:
        runs = {it: pool.submit(deploy, programs[it], url, tmp_path / it) for it in programs}
    for language, run in runs.items():
        words, delay, errors = run.result()
        assert words[2:] == [language, "closed"], f"{language}: the rival entered during the work"
        # A lease that expired instead would have lasted for two thirds of its ttl or more.
        assert delay < TTL_MS / 2000, language
        # The programs in Rust and C have no log.
        assert errors.count("closed while it holds locks") == (language not in ("rust", "c"))


def test_g7_an_exit_during_a_failover_leaves_no_lock(
    programs: dict[str, list[str]], tmp_path: Path
) -> None:
    command = [os.environ["FENCELOCK_TEST_KIT"], "serve", "replicated", "redis"]
    pipe = subprocess.PIPE
    with ExitStack() as stack:

        def start(*command: str | Path) -> subprocess.Popen[str]:
            process = subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True)
            stack.enter_context(process)
            stack.callback(process.kill)
            return process

        kit = stack.enter_context(subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True))
        assert kit.stdin is not None and kit.stdout is not None
        url = kit.stdout.readline().strip()
        # The failover then outlasts the work, its release and a usual exit.
        print("set down-after-milliseconds 6000", file=kit.stdin, flush=True)
        assert kit.stdout.readline() == "ok\n"
        file = tmp_path / "turns"
        file.touch()
        peers = [start(*programs[it], url, it, "1", file, "1", "120000", "2000") for it in programs]
        script = 'echo ready; read -r _; echo "cli in" >>"$0"; sleep 2'
        run = [str(INSTALLED / "bin/fencelock"), "run", "--url", url, "--ttl", "120", "cli"]
        peers.append(start(*run, "--", "sh", "-c", script, file))
        for peer in peers:
            assert peer.stdout is not None and peer.stdout.readline() == "ready\n"
        for peer in peers:
            assert peer.stdin is not None
            peer.stdin.close()
        while len(file.read_text().splitlines()) < len(peers):
            time.sleep(0.01)
        print("kill", file=kit.stdin, flush=True)
        assert kit.stdout.readline() == "ok\n"
        for peer in peers:
            peer.wait(LIMIT)
        with fencelock.connect(url) as client:
            assert [info.name for info in client.list()] == []
