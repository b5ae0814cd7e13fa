"""Handles the environment variables that Bitnami's image adds to etcd's.

Silently ignoring a variable such as ETCD_ROOT_PASSWORD would leave the data unprotected.  So if such a
variable is invalid or unsupported, the member refuses to start.
"""

from collections.abc import Mapping
from pathlib import Path

from kvnode.cli.data_dir import data_dir_of, has_data
from kvnode.cli.flag_table import flag_of_variable
from kvnode.cli.flags import CommandLine, FlagError
from kvnode.config.flag import Treatment

__all__ = [
    "CONFIG_FILE",
    "DATA_DIR",
    "as_etcd_variables",
    "has_bitnami_settings",
    "with_initial_cluster",
    "with_protections",
]

#: Relative to the container's root.
DATA_DIR = "bitnami/etcd/data"
CONFIG_FILE = "opt/bitnami/etcd/conf/etcd.yaml"

_PASSWORD = "ETCD_ROOT_PASSWORD"
_NO_PASSWORD = "ALLOW_NONE_AUTHENTICATION"
_LOGIN_VARIABLES = (_PASSWORD, f"{_PASSWORD}_FILE", _NO_PASSWORD, f"{_NO_PASSWORD}_FILE")
#: In Bitnami's form, ``ETCD_CFG_CLIENT_*``, these describe the server's certificate.  In etcd, the same names
#: refer to a client certificate.
_SERVER_TLS_VARIABLES = [
    f"ETCD_CLIENT_{name}" for name in ("CERT_FILE", "KEY_FILE", "TRUSTED_CA_FILE", "AUTO_TLS")
]
#: bcrypt ignores anything beyond this length.
_MAX_PASSWORD_BYTES = 72


def has_bitnami_settings(environment: Mapping[str, str]) -> bool:
    """Whether the settings were written for Bitnami's image, which needs one of these variables."""
    return any(name in environment for name in _LOGIN_VARIABLES)


def as_etcd_variables(environment: Mapping[str, str]) -> dict[str, str]:
    """Translate ``ETCD_CFG_NAME`` and ``ETCD_NAME_FILE`` into ``ETCD_NAME``."""
    translated = dict(environment)
    for name, value in environment.items():
        if not value or flag_of_variable(name):
            continue
        if name.startswith("ETCD_CFG_"):
            etcd_name = name.replace("_CFG", "", 1)
            if etcd_name in _SERVER_TLS_VARIABLES:
                server_name = etcd_name.replace("_CLIENT", "", 1)
                is_set = environment.get(server_name) or environment.get(name.replace("_CLIENT", "", 1))
                etcd_name = etcd_name if is_set else server_name
            if not flag_of_variable(etcd_name):
                raise FlagError(f"{name} matches no flag; use the variable of a flag in `kvnode --help`")
            if file := environment.get("ETCD_CONFIG_FILE"):
                raise FlagError(f"{name} can't be combined with {file}; move the setting into that file")
            translated[etcd_name] = translated.pop(name)
            continue
        etcd_name = name.removesuffix("_FILE")
        if (flag := flag_of_variable(etcd_name)) and flag.treatment is Treatment.USED:
            translated[etcd_name] = _value(environment, etcd_name)
            del translated[name]
    return translated


def with_initial_cluster(line: CommandLine, environment: Mapping[str, str]) -> CommandLine:
    """Let ``ETCD_INITIAL_CLUSTER`` override the configuration file, into which Bitnami's image writes it."""
    variable = "ETCD_INITIAL_CLUSTER"
    if not environment.get(variable):
        return line
    return line._replace(
        values={**line.values, "initial-cluster": environment[variable]},
        sources={**line.sources, "initial-cluster": variable},
        overridden=[name for name in line.overridden if name != variable],
    )


def with_protections(line: CommandLine, environment: Mapping[str, str]) -> CommandLine:
    """Check the variables that protect data, and return ``line`` with root's password.

    Raises:
        FlagError: The variables ask for a protection that this member would not give.
    """
    password = _checked_password(line, environment)
    unknown = [name for name in line.unknown_variables if name not in _LOGIN_VARIABLES]
    return line._replace(root_password=password, unknown_variables=unknown)


def _checked_password(line: CommandLine, environment: Mapping[str, str]) -> str:
    password = _value(environment, _PASSWORD)
    if has_bitnami_settings(environment) and not password and not _is_yes(environment, _NO_PASSWORD):
        raise FlagError(f"{_PASSWORD} is empty; set it, or let everybody write with {_NO_PASSWORD}=yes")
    if not password.isprintable() or len(password.encode()) > _MAX_PASSWORD_BYTES:
        raise FlagError(f"{_PASSWORD} must be one line of text, of at most {_MAX_PASSWORD_BYTES} bytes")
    if _is_yes(environment, "ETCD_DISASTER_RECOVERY"):
        raise FlagError(
            "ETCD_DISASTER_RECOVERY is not supported: a member never replaces its data by itself."
            " Remove the variable, and keep backups with `kvctl backup`"
        )
    if _is_yes(environment, "ETCD_START_FROM_SNAPSHOT") and not has_data(line):
        raise FlagError(
            "ETCD_START_FROM_SNAPSHOT is not supported, and this member would start empty."
            f" First run `kvctl snapshot restore FILE --data-dir {data_dir_of(line)}`, with the member's"
            " --name, --initial-cluster and --initial-advertise-peer-urls"
        )
    return password


def _is_yes(environment: Mapping[str, str], name: str) -> bool:
    return _value(environment, name).lower() in ("yes", "true", "1")


def _value(environment: Mapping[str, str], name: str) -> str:
    """Return a variable's value.  If ``NAME_FILE`` is set, that file's content takes precedence."""
    path = environment.get(f"{name}_FILE")
    if not path:
        return environment.get(name, "")
    try:
        return Path(path).read_text(encoding="utf-8", errors="surrogateescape").rstrip("\n")
    except OSError as error:
        raise FlagError(f"cannot read {path}: {error.strerror} ({name}_FILE)") from error
