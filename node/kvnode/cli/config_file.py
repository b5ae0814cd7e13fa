"""The configuration file: YAML or JSON with etcd's keys, translated into flags and their values."""

from __future__ import annotations

import re
from collections.abc import Iterator

from kvnode.cli.flag_table import find_flag
from kvnode.config.flag import Flag
from kvnode.config.values import parse_duration_s, parse_int

__all__ = ["ConfigFileError", "read_config_file"]


class ConfigFileError(Exception):
    """The file can't be used; the message is a complete sentence."""


#: Maps each TLS section to a flag prefix.  A key in the section sets the flag ``prefix +
#: _SECURITY_KEYS[key]``.
_SECURITY_SECTIONS = {"client-transport-security": "", "peer-transport-security": "peer-"}
_SECURITY_KEYS = {
    "cert-file": "cert-file",
    "key-file": "key-file",
    "client-cert-file": "client-cert-file",
    "client-key-file": "client-key-file",
    "client-cert-auth": "client-cert-auth",
    "trusted-ca-file": "trusted-ca-file",
    "auto-tls": "auto-tls",
    "allowed-cn": "cert-allowed-cn",
    "allowed-hostname": "cert-allowed-hostname",
    "skip-client-san-verification": "skip-client-san-verification",
    "crl-file": "crl-file",
}
#: Exceptions to that rule, in the section for clients.
_SECURITY_FLAGS = {
    "cert-allowed-hostname": "client-cert-allowed-hostname",
    "cert-allowed-cn": "client-cert-allowed-cn",
    "crl-file": "client-crl-file",
}
_SOCKET_KEYS = {"reuse-port": "socket-reuse-port", "reuse-address": "socket-reuse-address"}
#: YAML's other words for true and false.
_SWITCHES = dict.fromkeys(("y", "yes", "on"), "true") | dict.fromkeys(("n", "no", "off"), "false")
_FLOAT = re.compile(r"[-+]?([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][-+]?[0-9]+)?")


def read_config_file(path: str) -> tuple[dict[str, str], list[str]]:
    """Return the values in a file as text by flag name, and the keys that match no flag.

    Raises:
        ConfigFileError: The file can't be read, or is not a valid configuration file.
    """
    # Imported only when needed: almost every member is started with flags instead.
    from kvnode.cli.yaml_text import load_texts

    try:
        with open(path, "rb") as file:
            content, has_more = load_texts(file.read())
    except OSError as error:
        raise ConfigFileError(f"cannot read the configuration file {path}: {error.strerror}") from error
    except ValueError as error:
        raise ConfigFileError(f"the configuration file {path} is not YAML: {error}") from error
    if isinstance(content, str) and "ETCD_" in content:
        raise ConfigFileError(
            f"the configuration file {path} has environment variables, not YAML: load it into the environment"
            " (EnvironmentFile= in systemd) and start without --config-file"
        )
    if content is not None and not isinstance(content, dict):
        raise ConfigFileError(f"the configuration file {path} must contain keys and values")
    given = {}
    unknown = ["(all documents after the first)"] if has_more else []
    for key, value in _flags(path, content or {}):
        flag = find_flag(key)
        if flag is None or flag.name == "config-file":
            unknown.append(key)
        elif text := _text(path, flag, value):
            given[flag.name] = text
    return given, sorted(unknown)


def _flags(path: str, content: object) -> Iterator[tuple[str, object]]:
    for key, value in _section(path, "", content):
        if key in _SECURITY_SECTIONS:
            prefix = _SECURITY_SECTIONS[key]
            for name, entry in _section(path, key, value):
                flag = _SECURITY_KEYS.get(name, name)
                yield (_SECURITY_FLAGS.get(flag, flag) if not prefix else prefix + flag), entry
        elif key == "socket-options":
            for name, entry in _section(path, key, value):
                yield _SOCKET_KEYS.get(name, name), entry
        elif key == "discovery-config":
            for name, entry in _section(path, key, value):
                yield f"discovery-{name}", entry
        else:
            yield key, value


def _section(path: str, key: str, value: object) -> Iterator[tuple[str, object]]:
    """Return the keys that have a value; the others mean the default.  As in etcd, case doesn't matter."""
    if not isinstance(value, dict):
        raise ConfigFileError(f"{key} in the configuration file {path} must be a section")
    entries = [(str(name), entry) for name, entry in value.items() if entry is not None]
    # If a key occurs in two spellings, the lowercase one is sorted last and wins.
    return ((name.lower(), entry) for name, entry in sorted(entries, key=lambda pair: pair[0].islower()))


def _text(path: str, flag: Flag, value: object) -> str:
    """Return a value as the command line would contain it.  The flag decides how it is read."""
    if isinstance(value, list):
        # No setting needs nested lists.  With YAML's aliases, a few lines of them could fill the memory.
        if any(isinstance(entry, list) for entry in value):
            raise ConfigFileError(f"{flag.name} in the configuration file {path} can't be a list of lists")
        return ",".join(_text(path, flag, entry) for entry in value if entry is not None)
    if not isinstance(value, str):
        raise ConfigFileError(f"{flag.name} in the configuration file {path} can't be a section")
    if flag.is_switch:
        return _SWITCHES.get(value.lower(), value)
    if flag.parse is parse_duration_s:
        number = _whole_number(value)
        return value if number is None else f"{number}ns"
    if flag.default.lstrip("-").isdigit() and flag.parse is not str:
        number = _whole_number(value)
        return value if number is None else str(number)
    return value


def _whole_number(text: str) -> int | None:
    """Read a number in any of YAML's forms.  Helm and k3s write large ones like 4.294967296e+09."""
    digits = text.replace("_", "")
    try:
        return parse_int(digits)
    except ValueError:
        return int(float(digits)) if _FLOAT.fullmatch(digits) and float(digits).is_integer() else None
