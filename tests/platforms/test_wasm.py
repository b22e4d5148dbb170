"""The WebAssembly package keeps its weaker promises in every host, and rejects the rest."""

import json
import os
import socket
import subprocess
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import fencelock
import psycopg
import pytest
from conftest import Worker, server_url
from fencelock import _native
from platforms import ROOT, call, program, wasm_folder


@pytest.fixture(params=["node", "deno", "bun", "workerd"])
def host(request: pytest.FixtureRequest, certificates: Path) -> Worker:
    """Returns a function that runs a scenario of programs/wasm.mjs."""
    if request.param == "workerd":
        worker: Worker = request.getfixturevalue("worker")
        return worker
    authority = str(certificates / "ca.pem")
    # fencelock must check certificates whatever the last variable says.
    trust = {
        "NODE_EXTRA_CA_CERTS": authority,
        "DENO_CERT": authority,
        "NODE_TLS_REJECT_UNAUTHORIZED": "0",
    }
    user = program(f"wasm/{request.param}")
    return lambda *words: json.loads(user.run(*words, environment=trust))


@contextmanager
def tls_redis(certificates: Path, name: str) -> Iterator[int]:
    """Starts a Redis server with this certificate, and yields its port."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    options = f"--port 0 --tls-port {port} --tls-auth-clients no --bind 127.0.0.1 --appendonly no"
    files = f"--tls-cert-file {name}.pem --tls-key-file {name}.key"
    words = [os.environ["FENCELOCK_TEST_REDIS_SERVER"], *options.split(), *files.split()]
    with subprocess.Popen(words, cwd=certificates, stdout=subprocess.PIPE, text=True) as server:
        try:
            assert server.stdout and any("Ready to accept" in line for line in server.stdout)
            yield port
        finally:
            server.kill()


def test_the_worker_of_the_readme_runs(host: Worker, redis_url: str) -> None:
    assert host("readme", redis_url).startswith("your turn, with the token ")


@pytest.mark.parametrize("scheme", ["redis", "valkey", "VALKEY"])
def test_overlapping_requests_of_a_worker_each_get_the_lock(
    worker: Worker, redis_url: str, name: str, scheme: str
) -> None:
    url = redis_url.replace("redis", scheme, 1)
    with ThreadPoolExecutor(8) as threads:
        assert set(threads.map(lambda _: worker("overlap", url, name), range(8))) == {"ok"}


def test_g2_the_watchdog_renews_while_the_thread_is_free(
    host: Worker, redis_url: str, name: str
) -> None:
    assert host("renewal", redis_url, name) == [True, True]


def test_g2_a_renewal_takes_a_ttl_and_never_shortens_a_lease(
    host: Worker, redis_url: str, name: str
) -> None:
    rejected, remaining = host("extension", redis_url, name)
    assert [error.split(":")[0] for error in rejected] == ["INVALID_ARGUMENT"] * 4
    assert 300_000 < remaining <= 600_000


def test_g2_a_busy_thread_loses_its_lease_and_finds_out_at_once(
    host: Worker, redis_url: str, name: str
) -> None:
    held, aborted, release = host("busy", redis_url, name)
    assert (held, aborted) == (False, True) and release.startswith("LOST")


def test_g2_the_signal_names_the_cause_of_a_loss(host: Worker, redis_url: str, name: str) -> None:
    reason, check = host("broken", redis_url, name)
    assert "the server no longer has it" in reason and check == f"LOST: {reason}"


def test_g7_a_blocking_call_is_rejected_and_leaves_no_lock(
    host: Worker, redis_url: str, name: str
) -> None:
    acquire, release, again = host("blocking", redis_url, name)
    assert acquire == "UNSUPPORTED: WebAssembly has no blocking calls; use `await lock.acquire()`"
    assert release.startswith("UNSUPPORTED") and again == "ok"


def test_g4_a_loop_of_calls_starves_no_timer(host: Worker) -> None:
    assert host("polling").startswith("INVALID_ARGUMENT")


def test_g10_other_urls_are_unsupported(host: Worker) -> None:
    for url in ("file:///a", "mongodb://a/", "zookeeper://a/?fl.lazy=true", "redis+unix:///a"):
        assert host("connect", url).startswith("UNSUPPORTED"), url
    assert "NODE_EXTRA_CA_CERTS" in host("connect", "rediss://a/?fl.tls_ca=ca.pem")
    assert "NODE_EXTRA_CA_CERTS" in host("connect", "rediss://a/?ssl_cert_reqs=none")


def test_a_server_that_is_down_is_unavailable(host: Worker) -> None:
    assert host("connect", "redis://127.0.0.1:1/").startswith("UNAVAILABLE")


def test_tls_checks_the_certificate_and_its_name(
    host: Worker, certificates: Path, request: pytest.FixtureRequest
) -> None:
    with tls_redis(certificates, "trusted") as port:
        assert host("connect", f"rediss://localhost:{port}/") == "ok"
        wrong_name = host("connect", f"rediss://127.0.0.1:{port}/")
    with tls_redis(certificates, "untrusted") as port:
        untrusted = host("connect", f"rediss://localhost:{port}/")
    # workerd hides the reason of a failed connection.
    expected = "UNAVAILABLE" if "workerd" in request.node.name else "AUTH_FAILED"
    assert wrong_name.startswith(expected) and untrusted.startswith(expected), (
        wrong_name,
        untrusted,
    )


def new_shop() -> str:
    """Creates a database with the fence table and 20 units, and returns its URL."""
    server, database = server_url("postgresql"), f"t_{uuid.uuid4().hex}"
    url = f"{server.rpartition('/')[0]}/{database}"
    with psycopg.connect(server, autocommit=True) as admin:
        admin.execute(f"CREATE DATABASE {database}")
    with psycopg.connect(url) as shop:
        shop.execute(_native.fence_table("postgresql"))
        shop.execute("CREATE TABLE product AS SELECT 20 AS stock")
    return url


def test_g11_transactions_sell_once_and_reject_a_stale_holder(
    host: Worker, redis_url: str, name: str
) -> None:
    sold, stale = host("transaction", redis_url, name, new_shop())
    assert sold == 20 and stale.startswith("LOST"), stale


def test_g11_a_hook_only_gets_the_lease_that_it_passes(
    host: Worker, redis_url: str, name: str
) -> None:
    stale, lock, own = host("hook", redis_url, name, new_shop())
    assert stale.startswith("LOST") and own == "ok", (stale, own)
    assert lock.startswith("TIMEOUT") and "on that lease" in lock, lock


def test_a_generator_is_rejected_and_leaves_no_lock(host: Worker) -> None:
    errors, state = host("generator")
    assert [error.split(":")[0] for error in errors] == ["INVALID_ARGUMENT"] * 2
    assert state == "free"


@pytest.mark.parametrize("runtime", ["node", "deno", "bun"])
def test_a_lease_neither_keeps_the_process_alive_nor_ends_with_it(
    runtime: str, redis_url: str, name: str
) -> None:
    token = int(program(f"wasm/{runtime}").run("exit", redis_url, name))
    with fencelock.connect(redis_url) as client:
        assert client.inspect(name).token == token


def test_g2_a_panic_loses_the_leases_of_its_own_instance_only(redis_url: str, name: str) -> None:
    code = """
        import { connect } from 'fencelock-wasm'
        import { Instance } from './node_modules/fencelock-wasm/lib/instance.js'
        const [url, name] = process.argv.slice(1)
        const other = await (await connect(url)).lock(name).acquire()
        const lock = (await connect('memory:')).lock(name)
        const { signal } = (globalThis.lease = await lock.acquire())
        const waiting = lock.acquire().catch((error) => error.message)
        // The module panics if a call names an object that doesn't exist.
        const { call } = Instance.prototype
        Instance.prototype.call = function (name) { return call.call(this, name, 1_000_000) }
        try { lease.check() } catch {}
        Instance.prototype.call = call
        const message = await waiting
        await (await connect('memory:')).lock(name).using(() => {})
        console.log(JSON.stringify([message, lease.held, signal.aborted, other.held]))
    """
    words = ["node", "--input-type=module", "-e", code, redis_url, name]
    message, *states = json.loads(subprocess.check_output(words, cwd=wasm_folder()))
    assert "while it uses its handle" in message and states == [False, True, True]


def test_the_types_resolve() -> None:
    source = "import { connect, Lease } from 'fencelock-wasm'\n"
    source += "export const lease: Lease = await (await connect('memory:')).lock('a').acquire()\n"
    (wasm_folder() / "use.mts").write_text(source)
    modules = ROOT / "bindings/node/node_modules"
    options = ["--noEmit", "--strict", "--module", "nodenext", "--target", "esnext", "--typeRoots"]
    call(
        wasm_folder(),
        modules / "@typescript/native/bin/tsc",
        *options,
        modules / "@types",
        "use.mts",
    )
