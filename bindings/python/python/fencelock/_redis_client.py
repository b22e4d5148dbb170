"""Translates the public settings of a redis-py or valkey-py client into a URL and options."""

import os
import ssl
from pathlib import Path
from typing import Any, NoReturn
from urllib.parse import quote

from ._errors import InvalidArgument

_TLS_FILES = {"ssl_ca_certs": "tls_ca", "ssl_certfile": "tls_cert", "ssl_keyfile": "tls_key"}
_USE_URL = "Pass a URL instead, with options such as `password=` and `tls_ca=`"
# The settings that fencelock can't copy, each with the option that replaces it.
_REPLACED_BY = {"ssl_ca_data": "tls_ca", "ssl_ca_path": "tls_ca", "ssl_password": "tls_key"}
_CALLBACKS = {"address_remap", "redis_connect_func", "valkey_connect_func"}
# The values of `ssl_include_verify_flags` that ask for no check of revoked certificates.
_IGNORED_VERIFY_FLAGS = (
    ssl.VERIFY_ALLOW_PROXY_CERTS
    | ssl.VERIFY_X509_PARTIAL_CHAIN
    | ssl.VERIFY_X509_STRICT
    | ssl.VERIFY_X509_TRUSTED_FIRST
)


def translate(client: Any, options: dict[str, Any]) -> tuple[str, dict[str, Any]]:
    """Returns the URL and the options for the client's servers. The given options win. No I/O."""
    given = {name: value for name, value in options.items() if value is not None}
    for name in "username", "password":
        if given.get(name) == "":  # counts as not set, as it does next to a URL
            del given[name]
    settings, pool = _settings(client), getattr(client, "connection_pool", None)
    prefix = getattr(client, "global_keyprefix", None)  # Celery's broker adds it to each key
    if prefix and given.get("prefix") == "":
        _reject("global_keyprefix", f"To share keys with its locks, pass `prefix={prefix!r}`")
    scheme, query, files = tls = _tls(settings, given)
    copied = files | _login(settings, given, "username", "password", "password_file")
    if hasattr(client, "nodes_manager"):
        # Discovered addresses can change, so prefer the nodes that the user has named.
        nodes = getattr(client, "startup_nodes", ()) or client.nodes_manager.startup_nodes.values()
        url = f"{scheme}-cluster://{_hosts([{'host': n.host, 'port': n.port} for n in nodes])}/"
    elif pool is not None and hasattr(pool, "sentinel_manager"):
        # redis-py has no public attribute for this argument.
        if getattr(pool.sentinel_manager, "_force_master_ip", None):
            _reject("force_master_ip", "Let the sentinels announce that address, and pass a URL")
        sentinels = [_settings(each) for each in pool.sentinel_manager.sentinels]
        for sentinel in sentinels:
            if _tls(sentinel, given) != tls:
                fix = "Give `sentinel_kwargs` the same `ssl` settings as `master_for`"
                _reject("different TLS settings for the sentinels and the primary", fix)
            copied |= _login(sentinel, given, "sentinel_user", "sentinel_password")
        url = f"{scheme}-sentinel://{_hosts(sentinels)}/{quote(pool.service_name, safe='')}"
    elif "path" in settings:
        url = f"{scheme}+unix://{quote(str(Path(settings['path']).absolute()))}"
    else:
        url = f"{scheme}://{_hosts([settings])}/"
    return f"{url}?db={settings.get('db') or 0}{query}", copied | given


def _settings(client: Any) -> dict[str, Any]:
    """Returns the arguments of the client's connections. ``ssl`` tells whether they use TLS."""
    pool = getattr(client, "connection_pool", None)
    found = getattr(getattr(client, "nodes_manager", pool), "connection_kwargs", None)
    if not isinstance(found, dict):
        raise TypeError(
            f"url must be a str, or a client of redis-py or valkey-py, not {type(client).__name__}"
            ". Pass `str(url)`, `Redis(connection_pool=pool)`, `sentinel.master_for(name)`, "
            'or "memory:" in a test'
        )
    settings = dict(found)
    if kind := getattr(pool, "connection_class", None) or settings.get("connection_class"):
        # Celery's broker wraps the class, only to notice a disconnect.
        if kind.__module__ == "kombu.transport.redis":
            kind = kind.__base__
        # Another class may add TLS or ignore the address, where a real server may be running.
        if kind.__module__.partition(".")[0] not in ("redis", "valkey"):
            _reject(
                f"connection class {kind.__module__}.{kind.__name__}",
                'Pass a URL, or "memory:" in a test',
            )
        settings["ssl"] = settings.get("ssl") or "SSL" in kind.__name__
    if hasattr(client, "nodes_manager"):  # a cluster wraps the user's function in its own
        settings["valkey_connect_func"] = None
        settings["redis_connect_func"] = getattr(client, "user_on_connect_func", None)
        settings["address_remap"] = getattr(client.nodes_manager, "address_remap", None)
    for name in filter(settings.get, _CALLBACKS):
        _reject(name, _USE_URL)
    if "é".encode(settings.get("encoding") or "utf-8", "replace") != "é".encode():
        _reject("encoding", "Lock names are UTF-8, so use only ASCII names, and pass a URL")
    return settings


def _tls(settings: dict[str, Any], given: dict[str, Any]) -> tuple[str, str, dict[str, str]]:
    """Returns the scheme, the end of the URL's query, and the options for the TLS files."""
    if not settings.get("ssl"):
        return "redis", "", {}
    honoured = {*_TLS_FILES, "ssl_cert_reqs", "ssl_check_hostname", "ssl_exclude_verify_flags"}
    too_new = ssl.TLSVersion.TLSv1_3, ssl.TLSVersion.MAXIMUM_SUPPORTED
    if settings.get("ssl_min_version") not in too_new:
        honoured.add("ssl_min_version")
    flags = settings.get("ssl_include_verify_flags") or ()
    if all(flag | _IGNORED_VERIFY_FLAGS == _IGNORED_VERIFY_FLAGS for flag in flags):
        honoured.add("ssl_include_verify_flags")
    for name, value in settings.items():
        option = _REPLACED_BY.get(name)
        if name.startswith("ssl_") and value and name not in honoured and option not in given:
            _reject(name, f"Pass an unencrypted PEM file as `{option}=`" if option else _USE_URL)
    files = {
        new: os.fsdecode(path) for old, new in _TLS_FILES.items() if (path := settings.get(old))
    }
    if "tls_cert" in files:
        files.setdefault("tls_key", files["tls_cert"])
    is_unchecked = settings.get("ssl_cert_reqs", "required") in (None, "none", ssl.CERT_NONE)
    if is_unchecked and "tls_ca" not in given:
        files.pop("tls_ca", None)
        return "rediss", "&ssl_cert_reqs=none", files
    return "rediss", "", files


def _login(settings: dict[str, Any], given: dict[str, Any], *options: str) -> dict[str, str]:
    """Returns the credentials. ``options`` names the user and then the password options."""
    user, password = settings.get("username"), settings.get("password")
    provider: Any = settings.get("credential_provider")
    is_constant = type(provider).__name__ == "UsernamePasswordCredentialProvider"
    if is_constant:
        user, password = provider.username, provider.password
    if given.keys() & options[1:]:
        password = None
    elif provider and not is_constant:
        _reject("credential_provider", f"Pass `{options[0]}=` and `{options[-1]}=`")
    login = {options[0]: user, options[1]: password}
    return {k: v.decode() if isinstance(v, bytes) else str(v) for k, v in login.items() if v}


def _hosts(servers: list[dict[str, Any]]) -> str:
    pairs = ((each.get("host") or "localhost", each.get("port", 6379)) for each in servers)
    return ",".join(f"[{host}]:{port}" if ":" in host else f"{host}:{port}" for host, port in pairs)


def _reject(setting: str, fix: str) -> NoReturn:
    raise InvalidArgument(f"fencelock can't use the Redis client's {setting}. {fix}")
