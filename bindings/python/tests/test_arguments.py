"""Names, numbers and URLs are checked before any I/O. The message lists the allowed values."""

import asyncio
import math
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

import fencelock
from conftest import SLOW_ON_SERVERS
from fencelock import Client, InvalidArgument
from support import wait_until


@pytest.mark.parametrize("names", [["a", "b"], ("a", "b"), {"a", "b"}])
def test_g10_several_names_in_lock_point_to_lock_all(client: Client, names: Any) -> None:
    with pytest.raises(TypeError, match=r"name must be str, not .*`lock_all`"):
        client.lock(names)


@pytest.mark.parametrize("value", ["30", b"30", True, False, [], object(), None, 1j])
def test_g10_a_ttl_is_a_number(client: Client, value: Any) -> None:
    with pytest.raises(TypeError, match="ttl must be a number of seconds, not"):
        client.lock("a", ttl=value)


@pytest.mark.parametrize(
    "value",
    [
        *(0, -0.0, -1, -1e-9, 5e-324, 1e-9, 0.0004, 0.0999),
        *(86400.001, 2**53, 10**400, 1e300, math.nan, math.inf, -math.inf),
    ],
)
def test_g10_a_ttl_is_100_ms_to_24_h(client: Client, value: float) -> None:
    with pytest.raises(InvalidArgument, match="100 ms to 24 h") as error:
        client.lock("a", ttl=value)
    assert isinstance(error.value, ValueError)


@pytest.mark.parametrize("value", [0.1, 1, 1.5, 86400])
def test_g10_good_ttls(client: Client, value: float) -> None:
    client.lock("a", ttl=value)


@pytest.mark.parametrize("value", ["5", True, False, [], object(), ...])
def test_g10_a_timeout_is_a_number_or_none(client: Client, value: Any) -> None:
    with pytest.raises(TypeError, match="timeout must be a number of seconds, not"):
        client.lock("a", timeout=value)
    with pytest.raises(TypeError, match="timeout must be a number of seconds, not"):
        client.lock("a").acquire(timeout=value)
    with pytest.raises(TypeError, match="timeout must be a number of seconds, not"):
        client.rlock("a").acquire(timeout=value)


@pytest.mark.parametrize("value", [-1, -1e-9, 2**53, 10**400, 1e300, math.nan, math.inf])
def test_g10_a_timeout_is_0_to_10_years(client: Client, name: str, value: float) -> None:
    with pytest.raises(InvalidArgument, match="0 to 10 years"):
        client.lock(name, timeout=value)
    with pytest.raises(InvalidArgument, match="0 to 10 years"):
        client.lock(name).acquire(timeout=value)
    assert client.inspect(name).state == "free"


@pytest.mark.parametrize("value", [0, 0.0, -0.0, 1e-9, 0.0004, 5, 315_360_000, None])
@pytest.mark.parametrize("url", SLOW_ON_SERVERS, indirect=True)
def test_g10_good_timeouts(client: Client, name: str, value: float | None) -> None:
    # Such a short wait may end before the server replies, but it is still a wait.
    for lock in (client.lock(name, timeout=value), client.lock(name)):
        try:
            lock.acquire(timeout=value).release()
            lock.acquire().release()
        except fencelock.LockTimeout:
            assert value and value < 1


def test_g10_none_at_the_call_waits_although_the_lock_has_a_timeout(
    client: Client, name: str
) -> None:
    lock = client.lock(name, timeout=0)
    with ThreadPoolExecutor() as pool:
        with lock:
            waiter = pool.submit(lambda: lock.acquire(timeout=None))
            wait_until(lambda: len(client.inspect(name).queue) == 1)
        waiter.result().release()


def test_g10_other_options(client: Client) -> None:
    with pytest.raises(TypeError, match="renew must be bool, not int"):
        client.lock("a", renew=1)  # type: ignore[arg-type]
    with pytest.raises(TypeError, match="metadata must be str, not int"):
        client.lock("a", metadata=1)  # type: ignore[arg-type]
    with pytest.raises(InvalidArgument, match="max_hold"):
        client.lock("a", max_hold=0.099)
    with pytest.raises(TypeError, match="max_hold must be a number"):
        client.lock("a", max_hold=True)
    with pytest.raises(InvalidArgument, match="metadata"):
        client.lock("a", metadata="x" * 1000)
    with pytest.raises(TypeError):
        client.lock("a").acquire(5)  # type: ignore[call-overload]


BAD_NAMES = ["", "a\0b", "~fl", "~flame", "x" * 1025, "é" * 513, "\ud800"]
GOOD_NAMES = [
    *("a", "x" * 1024, "a\nb", " ", "..", "/a//b", "a/../b", "{x}", "a{b", "a}b", "{}x", "*", "?"),
    *("$ne", "%", "%00", "é", "e\u0301", "🔒", "~", "\\", "fencelock:a", "a:b", "\u202e"),
]


@pytest.mark.parametrize("bad", BAD_NAMES)
def test_g10_bad_names(client: Client, bad: str) -> None:
    for call in (client.lock, client.rlock, client.inspect, client.force_release):
        with pytest.raises(InvalidArgument):
            call(bad)


@pytest.mark.parametrize("bad", [None, "", "1", True, 1.0, 0, -1, 2**64, 2**200])
def test_g10_a_bad_token_ends_no_lease(client: Client, bad: Any) -> None:
    error = InvalidArgument if type(bad) is int else TypeError
    with client.lock("a") as lease:
        with pytest.raises(error, match="token"):
            client.force_release("a", token=bad)
        with pytest.raises(error, match="token"):
            asyncio.run(client.force_release_async("a", token=bad))
        lease.renew()


def test_g6_asyncio_passes_the_token(client: Client) -> None:
    with client.lock("a", limit=2) as kept:
        stuck = client.lock("a", limit=2).acquire()
        for expected in (True, False):
            assert asyncio.run(client.force_release_async("a", stuck.token)) is expected
        kept.renew()


@pytest.mark.parametrize("wrong", [None, 1, b"a", ["a"]])
def test_g10_a_name_is_a_string(client: Client, wrong: Any) -> None:
    with pytest.raises(TypeError, match="name must be str, not"):
        client.lock(wrong)


def test_g10_each_good_name_is_a_lock_of_its_own(client: Client, name: str) -> None:
    # A common prefix separates the tests. This also tries the names without a prefix.
    leases = [client.lock(good).acquire(timeout=30) for good in GOOD_NAMES]
    names = [f"{name}{good}"[:1000] for good in GOOD_NAMES]
    leases += [client.lock(good).acquire(timeout=0) for good in dict.fromkeys(names)]
    assert all(lease.held for lease in leases)
    held = {info.name for info in client.list()}
    assert {lease.name for lease in leases} <= held
    for lease in leases:
        lease.release()


def test_g10_urls(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(TypeError, match=r"url must be a str, or a client .* not int"):
        fencelock.connect(1)  # type: ignore[arg-type]
    nobody = "redis://127.0.0.1:1/"  # the check must fail before any connection
    for bad in ("", "localhost", nobody + "?fl.nonsense=1", nobody + "?fl.prefix=a%00b"):
        with pytest.raises(InvalidArgument):
            fencelock.connect(bad)
    with pytest.raises(fencelock.FencelockError) as error:
        fencelock.connect("nonsense://host/")
    assert error.value.code in ("INVALID_ARGUMENT", "UNSUPPORTED")
    for option in ("connect_timeout", "request_timeout"):
        for value in (-1, 0, math.nan, 1e300, 3601):
            with pytest.raises(InvalidArgument, match="1 ms to 1 h"):
                fencelock.connect("memory:", **{option: value})  # type: ignore[arg-type]
        with pytest.raises(TypeError):
            fencelock.connect("memory:", **{option: "1"})  # type: ignore[arg-type]

    texts = ("prefix", "password_file", "tls_ca", "sentinel_user", "sentinel_password")
    numbers = [("replicas", 1, "1"), ("replicas", "auto", "all"), ("longest_ttl", 5.0, "5")]
    numbers.append(("restart_grace", 5.0, "5"))
    cases: list[tuple[str, object, object]] = [*numbers, *((n, "x", 1) for n in texts)]
    for key, right, wrong in cases:
        if key != "prefix":  # memory: has no such key
            with pytest.raises(InvalidArgument, match=key.split("_")[0]):
                fencelock.connect("memory:", **{key: right})  # type: ignore[arg-type]
        with pytest.raises(TypeError, match=key):
            fencelock.connect("memory:", **{key: wrong})  # type: ignore[arg-type]
    with pytest.raises(TypeError, match="ttl"):
        fencelock.connect("memory:", ttl=5)  # type: ignore[call-arg]
    fencelock.connect("memory:", restart_grace=0).close()
    fencelock.connect(nobody, lazy=True).close()
    quorum = "redis-quorum://127.0.0.1:1,127.0.0.1:2,127.0.0.1:3/"
    with (
        fencelock.connect(quorum, lazy=True, longest_ttl=5) as client,
        pytest.raises(InvalidArgument, match="longest_ttl"),
    ):
        client.lock("a", ttl=5.1)

    monkeypatch.delenv("FENCELOCK_URL", raising=False)
    with pytest.raises(InvalidArgument, match="file:"):
        fencelock.connect()
    monkeypatch.setenv("FENCELOCK_URL", "")
    with pytest.raises(InvalidArgument, match="FENCELOCK_URL is empty"):
        fencelock.connect()
    monkeypatch.setenv("FENCELOCK_URL", "memory:")
    fencelock.connect().close()


def test_g1_the_prefix_comes_from_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    with fencelock.connect("memory:variables", prefix="shop:") as holder, holder.lock("a"):
        for prefix, is_locked in [("shop:", True), ("staging:", False)]:
            monkeypatch.setenv("FENCELOCK_PREFIX", prefix)
            with fencelock.connect("memory:variables") as rival:
                assert rival.lock("a").locked() is is_locked


def test_g10_async_calls_check_as_well(client: Client) -> None:
    with pytest.raises(InvalidArgument):
        client.lock("a").acquire_async(timeout=-1).send(None)
    with pytest.raises(TypeError):
        client.lock("a").acquire_async(timeout="5").send(None)  # type: ignore[call-overload]


def test_g10_a_password_argument_never_shows() -> None:
    with pytest.raises(fencelock.Unavailable) as error:
        fencelock.connect("redis://127.0.0.1:1/", username="app", password="hunter2@/%")
    assert "hunter2" not in str(error.value)


@pytest.mark.parametrize("option", ["blocking", "blocking_timeout", "skip_if_locked"])
def test_g10_an_option_of_other_locks_names_its_replacement(option: str) -> None:
    with pytest.raises(TypeError, match=f"'{option}'\\. .*`"):
        fencelock.connect("memory:").lock("a", **{option: True})  # type: ignore[arg-type]


@pytest.mark.parametrize("method", ["acquire", "acquire_async"])
def test_g10_an_acquire_names_the_replacement_of_blocking_timeout(method: str) -> None:
    lock = fencelock.connect("memory:").lock("a")
    with pytest.raises(TypeError, match=rf"{method}\(\).*'blocking_timeout'\. .*`timeout`"):
        getattr(lock, method)(blocking=False, blocking_timeout=5)
    with pytest.raises(TypeError, match=r"unexpected keyword argument 'token'$"):
        getattr(lock, method)(token="a")
    assert not lock.locked()


@pytest.mark.parametrize("kind", ["Client", "Lock", "Lease", "Lost", "Transaction"])
def test_g10_a_constructor_names_connect(kind: str) -> None:
    create, client = getattr(fencelock, kind), fencelock.connect("memory:")
    for args in (), ("memory:",), (client, "a"), (client.lock("a"), object()):
        for options in {}, {"url": "memory:", "timeout": 5}:
            with pytest.raises(TypeError, match=rf"{kind} .*`fencelock\.connect\(url\)"):
                create(*args, **options)


@pytest.mark.parametrize("option", ["password_file", "tls_ca", "tls_cert", "tls_key"])
def test_g10_a_file_may_be_a_path(option: str, tmp_path: Path) -> None:
    def error(file: object) -> str:
        options: Any = {option: file}
        with pytest.raises(fencelock.FencelockError) as raised:
            fencelock.connect("rediss://127.0.0.1:1/", **options)
        return str(raised.value)

    assert error(tmp_path / "missing") == error(f"{tmp_path}/missing")
