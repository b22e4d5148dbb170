"""`connect` copies the settings of a redis-py or valkey-py client, or rejects them."""

import asyncio
import importlib
import inspect
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import MagicMock, patch
from urllib.parse import parse_qsl, urlsplit

import fakeredis
import pytest
import redis

import fencelock
from conftest import required
from fencelock import AuthFailed, FencelockError, InvalidArgument
from fencelock._redis_client import translate
from support import HANG_TIMEOUT, Program, RedisServer

PASSWORD = "p@ss/w%41rd"


@pytest.fixture(params=["redis", "redis.asyncio", "valkey", "valkey.asyncio"])
def library(request: pytest.FixtureRequest) -> Any:
    return importlib.import_module(request.param)


@contextmanager
def serve(kind: str) -> Iterator[str]:
    with Program.of(required("FENCELOCK_TEST_KIT"), "serve", "redis", kind) as kit:
        yield kit.line()
        kit.process.communicate(timeout=HANG_TIMEOUT)


def addresses(url: str) -> list[tuple[str, int]]:
    return [("127.0.0.1", int(each.split(":")[1])) for each in urlsplit(url).netloc.split(",")]


async def result(value: Any) -> Any:
    return await value if inspect.isawaitable(value) else value


def assert_shares_the_key(server: Any, *sentinels: Any, **options: Any) -> None:
    """Checks that the client's own lock and fencelock's exclude each other, and closes it."""
    options |= {"prefix": "", "connect_timeout": HANG_TIMEOUT, "request_timeout": HANG_TIMEOUT}

    async def main() -> None:
        old = server.lock("orders:42", timeout=600)
        with fencelock.connect(server, **options) as client, client.lock(old.name):
            assert not await result(old.acquire(blocking=False))
        assert await result(old.acquire(blocking=False))
        async with await fencelock.connect_async(server, **options) as client:
            assert await client.lock(old.name).try_acquire_async() is None
        await result(old.release())
        for each in server, *sentinels:
            await result(getattr(each, "aclose", each.close)())

    asyncio.run(main())


@pytest.mark.slow
def test_g1_one_server_with_a_login(library: Any, own_redis: RedisServer, tmp_path: Path) -> None:
    with redis.Redis.from_url(own_redis.url) as admin:
        config: Any = admin.config_get("*")
        admin.acl_setuser("a@b", True, passwords=f"+{PASSWORD}", commands=["+@all"], keys=["*"])
        admin.config_set("requirepass", "another")
    socket = f"{config['dir']}/{config['unixsocket']}"
    login, port = {"username": "a@b", "password": PASSWORD}, own_redis.port
    assert_shares_the_key(library.Redis(port=port, db=3, **login))
    assert_shares_the_key(library.Redis(unix_socket_path=socket, db=2, **login))
    assert_shares_the_key(library.from_url(own_redis.url, password=b"another"))
    provider = redis.UsernamePasswordCredentialProvider(**login)
    assert_shares_the_key(library.Redis(port=port, credential_provider=provider))
    (file := tmp_path / "password").write_text(PASSWORD)
    assert_shares_the_key(library.Redis(port=port, **login), password_file=str(file))
    with pytest.raises(AuthFailed):
        fencelock.connect(library.Redis(port=port, **login), password="the option wins")


@pytest.mark.slow
def test_g1_sentinels_with_their_own_password(library: Any) -> None:
    with serve("sentinel") as url:
        sentinel = library.Sentinel(addresses(url), sentinel_kwargs={"password": "sesame"})
        primary = sentinel.master_for(urlsplit(url).path[1:], db=4)
        assert_shares_the_key(primary, *sentinel.sentinels)


@pytest.mark.slow
def test_g1_a_cluster(library: Any) -> None:
    with serve("cluster") as url:
        assert_shares_the_key(library.RedisCluster(*addresses(url)[0]))
        with pytest.raises(InvalidArgument, match="address_remap"):
            fencelock.connect(library.RedisCluster(*addresses(url)[0], address_remap=lambda a: a))


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["Redis", "RedisCluster"])
def test_g1_tls_with_a_client_certificate(library: Any, kind: str) -> None:
    with serve("tls") as url:
        create, files = getattr(library, kind), dict(parse_qsl(urlsplit(url).query))
        settings = {"host": "127.0.0.1", "port": urlsplit(url).port, "ssl": True, **files}
        assert_shares_the_key(create.from_url(url))
        assert_shares_the_key(create(**settings))
        del settings["ssl_ca_certs"]
        assert_shares_the_key(create(**settings, ssl_cert_reqs="none"))
        with pytest.raises(FencelockError, match="certificate"):
            fencelock.connect(library.Redis(**settings))


def test_g10_tls_to_the_sentinels_or_the_primary_is_never_dropped(library: Any) -> None:
    def primary(to_sentinels: bool, **settings: Any) -> Any:
        sentinel = library.Sentinel([("::1", 1)], sentinel_kwargs={"ssl": to_sentinels})
        return sentinel.master_for("a/b", **settings)

    assert translate(primary(True, ssl=True), {}) == ("rediss-sentinel://[::1]:1/a%2Fb?db=0", {})
    for each in (
        primary(True),
        primary(False, ssl=True),
        primary(True, ssl=True, ssl_cert_reqs=None),
    ):
        with pytest.raises(InvalidArgument, match="sentinel_kwargs"):
            fencelock.connect(each, lazy=True)


@pytest.mark.parametrize(
    ("setting", "value", "fix"),
    [
        ("ssl_ca_data", "hunter2", "tls_ca"),
        ("ssl_password", "hunter2", "tls_key"),
        ("credential_provider", redis.CredentialProvider(), "password_file"),
        ("ssl_ciphers", "HIGH", "URL"),
        ("ssl_min_version", ssl.TLSVersion.TLSv1_3, "URL"),
        ("ssl_min_version", ssl.TLSVersion.MAXIMUM_SUPPORTED, "URL"),
        ("ssl_include_verify_flags", [ssl.VERIFY_X509_STRICT, ssl.VERIFY_CRL_CHECK_LEAF], "URL"),
        ("ssl_of_a_later_version", True, "URL"),
        ("redis_connect_func", print, "URL"),
        ("encoding", "gbk", "URL"),
    ],
)
def test_g10_a_rejected_setting_names_its_fix(
    library: Any, setting: str, value: object, fix: str
) -> None:
    server = library.from_url("rediss://:hunter2@host", **{setting: value})
    with pytest.raises(InvalidArgument, match=f"{setting}.*{fix}") as error:
        fencelock.connect(server, lazy=True)
    assert "hunter2" not in str(error.value)
    if fix != "URL":
        assert translate(server, {fix: "file"})[1][fix] == "file"


@pytest.mark.parametrize(
    ("setting", "value"),
    [
        ("ssl_exclude_verify_flags", [ssl.VERIFY_X509_STRICT]),
        ("ssl_include_verify_flags", [ssl.VERIFY_X509_STRICT | ssl.VERIFY_X509_PARTIAL_CHAIN]),
        ("ssl_min_version", ssl.TLSVersion.MINIMUM_SUPPORTED),
        ("ssl_min_version", ssl.TLSVersion.TLSv1_2),
    ],
)
def test_g10_a_tls_setting_that_asks_for_no_more_checks_keeps_the_check(
    library: Any, setting: str, value: object
) -> None:
    server = library.from_url("rediss://host", **{setting: value})
    assert translate(server, {}) == ("rediss://host:6379/?db=0", {})


def test_g1_a_forced_address_of_the_primary_is_never_dropped() -> None:
    sentinel: Any = redis.Sentinel([("sentinel", 1)], force_master_ip="10.0.0.1")
    with pytest.raises(InvalidArgument, match="force_master_ip"):
        translate(sentinel.master_for("main"), {})


def test_an_empty_option_keeps_the_clients_login(library: Any) -> None:
    login = {"username": "shop", "password": PASSWORD}
    _, options = translate(library.Redis(**login), {"username": "", "password": "", "prefix": ""})
    assert options == login | {"prefix": ""}


def test_g10_a_bare_pool_names_its_fix(library: Any) -> None:
    with pytest.raises(TypeError, match="connection_pool=pool"):
        fencelock.connect(library.ConnectionPool(), lazy=True)


def test_g10_a_fake_never_leads_to_a_real_server() -> None:
    with pytest.raises(InvalidArgument, match="memory:"):
        fencelock.connect(fakeredis.FakeRedis(), lazy=True)
    with pytest.raises(TypeError, match="memory:"):
        fencelock.connect(MagicMock(), lazy=True)


@contextmanager
def broker_client(url: str, **options: Any) -> Iterator[Any]:
    """Yields the Redis client of Celery's broker, which wraps the class of its connections."""
    kombu = importlib.import_module("kombu")
    with patch("redis.Redis.ping"), kombu.Connection(url, **options) as connection:
        yield connection.default_channel.client


@pytest.mark.parametrize("url", ["redis://:a@host:1/2", "rediss://:a@host:1/2"])
def test_g10_the_client_of_celerys_broker_keeps_its_settings(url: str) -> None:
    tls = {"ssl_cert_reqs": ssl.CERT_REQUIRED} if url.startswith("rediss") else None
    with broker_client(url, ssl=tls) as server:
        assert translate(server, {}) == translate(redis.from_url(url), {})


def test_g1_the_key_prefix_of_celerys_broker_is_never_dropped() -> None:
    with broker_client("redis://host", transport_options={"global_keyprefix": "shop:"}) as server:
        with pytest.raises(InvalidArgument, match=r"global_keyprefix.*prefix='shop:'"):
            translate(server, {"prefix": ""})
        assert translate(server, {"prefix": "shop:"})[1] == {"prefix": "shop:"}
        assert translate(server, {})[1] == {}
