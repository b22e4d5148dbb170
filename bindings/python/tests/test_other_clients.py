"""Each parameter of the pinned redis-py, valkey-py, pymongo and kazoo is accepted or rejected.

If an update adds a parameter, these tests fail until you have decided what fencelock does with it.
Ignore a parameter only if it can't select the server or the keys, and asks for no protection.
"""

import importlib
import inspect
import socket
from collections.abc import Iterator
from typing import Any

import pytest
from kazoo.client import KazooClient
from pymongo.common import URI_OPTIONS_VALIDATOR_MAP

import fencelock
from fencelock import FencelockError, InvalidArgument
from fencelock._client import ClientOptions


def table(text: str) -> dict[str, str]:
    """Reads names, each with a value for the test. The default value is 1."""
    return {name: value or "1" for name, _, value in (it.partition("=") for it in text.split())}


REDIS_ACCEPTED = table("""
    cache_allow_list cache_deny_list cache_enabled cache_max_size cache_policy cache_ttl client_name
    cluster_error_retry_attempts connection_error_retry_attempts db decode_responses
    dynamic_startup_nodes encoding=utf-8 encoding_errors=strict health_check_interval
    legacy_responses lib_name lib_version load_balancing_strategy max_connections password
    protocol=3 read_from_replicas reinitialize_steps require_full_coverage retry_on_error
    retry_on_timeout single_connection_client socket_connect_timeout socket_keepalive
    socket_keepalive_options socket_read_size socket_timeout socket_type ssl_cert_reqs=required
    ssl_check_hostname=yes ssl_exclude_verify_flags=VERIFY_X509_STRICT,VERIFY_X509_PARTIAL_CHAIN
    ssl_include_verify_flags=[VERIFY_X509_STRICT,+VERIFY_X509_PARTIAL_CHAIN] ssl_min_version=771
    ssl_validate_ocsp=False ssl_validate_ocsp_stapled=0 timeout topology_refresh_min_interval
    username
""")
REDIS_REJECTED = table("""
    address_remap credential_provider force_master_ip redis_connect_func ssl_ca_data ssl_ca_path
    ssl_ciphers ssl_include_verify_flags=VERIFY_X509_STRICT,VERIFY_CRL_CHECK_LEAF
    ssl_min_version=772 ssl_ocsp_context ssl_ocsp_expected_cert ssl_password ssl_validate_ocsp=True
    ssl_validate_ocsp_stapled valkey_connect_func
""")
# test_redis_clients.py checks that fencelock copies these from a client.
REDIS_COPIED = table("""
    charset connection_class connection_pool host path port sentinel_kwargs sentinel_manager
    sentinels service_name ssl ssl_ca_certs ssl_certfile ssl_keyfile startup_nodes unix_socket_path
    url
""")
# These only tune a client, and a URL can't set them.
REDIS_ONLY_IN_CODE = table("""
    auto_close_connection_pool cache cache_config cache_factory client_cache command_packer
    driver_info encoder_class errors event_dispatcher himport_registry maint_notifications_config
    maint_notifications_pool_handler maintenance_notification_hash maintenance_state
    metadata_resolver min_other_sentinels orig_host_address orig_socket_connect_timeout
    orig_socket_timeout oss_cluster_maint_notifications_handler parser parser_class policy_resolver
    queue_class retry
""")
REDIS_CLASSES = table("""
    Redis RedisCluster Sentinel SentinelConnectionPool ConnectionPool BlockingConnectionPool
    Connection SSLConnection UnixDomainSocketConnection
""")

MONGODB_ACCEPTED = table("""
    appname authmechanism=SCRAM-SHA-256 authmechanismproperties=a:b authsource compressors=zlib
    connect=false connecttimeoutms datetime_conversion=DATETIME directconnection=true
    enableoverloadretargeting=true fsync=true heartbeatfrequencyms=500 journal=true
    loadbalanced=false localthresholdms maxadaptiveretries maxconnecting maxidletimems maxpoolsize
    maxstalenessseconds=-1 minpoolsize readconcernlevel=local readpreference=nearest
    readpreferencetags=a:b&readpreference=nearest replicaset retryreads=true retrywrites=true
    servermonitoringmode=poll serverselectiontimeoutms sockettimeoutms srvmaxhosts srvservicename
    ssl=true timeoutms tls=true tlsallowinvalidcertificates=true tlsallowinvalidhostnames=false
    tlscafile tlscertificatekeyfile tlscertificatekeyfilepassword tlsdisableocspendpointcheck=true
    tlsinsecure=true tz_aware=true unicode_decode_error_handler=ignore uuidrepresentation=standard w
    waitqueuemultiple waitqueuetimeoutms wtimeoutms zlibcompressionlevel
""")
MONGODB_REJECTED = table("""
    driver server_api srvallowedhostssuffix=.example.invalid tlsallowinvalidhostnames=true
    tlscrlfile tlsdisableocspendpointcheck=false
""")

# kazoo has no URL, so each parameter has a place in fencelock's URL, an option, or no counterpart.
KAZOO_IN_THE_URL = table("auth_data hosts sasl_options")
KAZOO_OPTIONS = {"ca": "tls_ca", "certfile": "tls_cert", "keyfile": "tls_key", "use_ssl": "tls_ca"}
KAZOO_WITHOUT_COUNTERPART = table("""
    check_hostname client_id command_retry connection_retry default_acl handler keyfile_password
    logger randomize_hosts read_only timeout verify_certs
""")


@pytest.fixture
def host() -> Iterator[str]:
    """Yields the address of a port that is reserved for the test. No lazy client connects to it."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield f"127.0.0.1:{server.getsockname()[1]}"


def parameters(kind: Any) -> set[str]:
    """Returns the names that the constructors of a class and of its bases take."""
    constructors = [it.__init__ for it in kind.__mro__ if inspect.isfunction(it.__init__)]
    found = (it for each in constructors for it in inspect.signature(each).parameters.values())
    return {it.name for it in found if it.kind not in (it.VAR_KEYWORD, it.VAR_POSITIONAL)} - {
        "self"
    }


def errors(url: str, options: dict[str, str]) -> dict[str, str]:
    """Adds one parameter at a time to the URL, and returns the errors by the parameter's name."""
    found = {}
    for name, value in options.items():
        try:
            fencelock.connect(f"{url}{name}={value}", lazy=True).close()
        except FencelockError as error:
            found[name] = str(error)
    return found


def assert_each_error_names_its_parameter(url: str, options: dict[str, str]) -> None:
    found = errors(url, options)
    assert [name for name in options if name not in found.get(name, "")] == []
    assert "hunter2" not in str(found)


def test_g10_each_parameter_of_redis_py_and_valkey_is_listed() -> None:
    modules = map(importlib.import_module, ["redis", "redis.asyncio", "valkey", "valkey.asyncio"])
    names = set().union(
        *(parameters(getattr(it, kind)) for it in modules for kind in REDIS_CLASSES)
    )
    assert names == set(REDIS_ACCEPTED | REDIS_REJECTED | REDIS_COPIED | REDIS_ONLY_IN_CODE)


def test_g10_a_url_of_redis_py_works_or_its_error_names_the_parameter(host: str) -> None:
    url = f"rediss://shop:hunter2@{host}/?"
    assert errors(url, REDIS_ACCEPTED) == {}
    assert_each_error_names_its_parameter(url, REDIS_REJECTED | {"of_a_later_version": "1"})
    assert_each_error_names_its_parameter(f"redis://{host}/?", {"ssl_min_version": "771"})


def test_g10_each_option_of_pymongo_is_listed() -> None:
    assert set(URI_OPTIONS_VALIDATOR_MAP) == set(MONGODB_ACCEPTED | MONGODB_REJECTED)


def test_g10_a_url_of_pymongo_works_or_its_error_names_the_parameter(host: str) -> None:
    for_dns = {name: value for name, value in MONGODB_ACCEPTED.items() if name.startswith("srv")}
    assert errors("mongodb+srv://a.example.invalid/?", for_dns) == {}
    url = f"mongodb://shop:hunter2@{host}/?"
    others = {name: MONGODB_ACCEPTED[name] for name in MONGODB_ACCEPTED.keys() - for_dns}
    needs_tls = {name: others.pop(name) for name in list(others) if name.startswith("tls")}
    assert errors(url, others) | errors(f"{url}ssl=true&", needs_tls) == {}
    assert_each_error_names_its_parameter(url, MONGODB_REJECTED | {"ofALaterVersion": "1"})


def test_g10_each_parameter_of_kazoo_is_listed_and_never_ignored_in_a_url(host: str) -> None:
    listed = KAZOO_IN_THE_URL | KAZOO_OPTIONS | KAZOO_WITHOUT_COUNTERPART
    assert parameters(KazooClient) == set(listed)
    assert set(KAZOO_OPTIONS.values()) <= set(ClientOptions.__annotations__)
    for query in "", "auth=sasl&":
        assert_each_error_names_its_parameter(f"zookeeper://shop:hunter2@{host}/?{query}", listed)


@pytest.mark.parametrize("scheme", ["redis", "mongodb", "zookeeper"])
def test_g10_an_error_never_names_the_rest_of_a_password(scheme: str, host: str) -> None:
    with pytest.raises(InvalidArgument, match="parameter number 3") as error:
        fencelock.connect(f"{scheme}://{host}/?fl.username=a&fl.password=b&hunter2=c", lazy=True)
    assert "hunter2" not in str(error.value)


@pytest.mark.parametrize(
    "form",
    [
        "redis-cluster://{}",
        "redis-sentinel://:secret@{}/main",
        "redis-quorum://{}/2",
        "mongodb://shop:secret@{}/?replicaSet=rs0",
        "zookeeper://{}/shop",
    ],
)
def test_g10_a_space_may_follow_the_comma_between_hosts(form: str, host: str) -> None:
    hosts = ", ".join(host.replace("127.0.0.1", it) for it in ["127.0.0.1", "localhost", "[::1]"])
    fencelock.connect(form.format(hosts), lazy=True).close()
    with pytest.raises(InvalidArgument, match="comma"):
        fencelock.connect(form.format(hosts.replace(",", "")), lazy=True)
