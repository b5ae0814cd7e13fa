"""Turns flag values into a checked ``NodeConfig``."""

from typing import Any

from kvnode.cli.data_dir import data_dir_of, has_data
from kvnode.cli.default_host import default_host
from kvnode.cli.flags import FLAGS, SWITCHED_GATES, CommandLine, FlagError
from kvnode.config.flag import ConfigError, Flag, Treatment
from kvnode.config.node import FLAG_OF_FIELD, NodeConfig
from kvnode.config.settings import InitialClusterState

__all__ = ["assemble"]


def assemble(line: CommandLine, program: str = "kvnode") -> NodeConfig:
    """Return the configuration for a command line.

    Raises:
        FlagError: A value is invalid; the message names the flag, the value and what it must be.
    """
    _refuse_unsupported(line)
    # A default in angle brackets describes the value, and is computed below.
    values = {
        field: _parse(line, flag)
        for field, flag in FLAG_OF_FIELD.items()
        if field != "initial_cluster" and (flag.name in line.sources or not flag.default.startswith("<"))
    }
    values["feature_gates"] |= _gates_from_old_flags(line)
    values["data_dir"] = data_dir_of(line)
    _find_advertised_urls(line, values)
    values["initial_cluster"] = _initial_cluster(line, values)
    try:
        config = NodeConfig(
            **values,
            root_password=line.root_password,
            relies_on_users=line.relies_on_users,
            runs_as_etcd=line.replaces_etcd or program == "etcd",
        )
    except ConfigError as error:
        if not error.field:
            raise FlagError(str(error)) from error
        value = repr(str(error.value)) if isinstance(error.value, str) else error.value
        source = _source(line, FLAG_OF_FIELD[error.field].name)
        raise FlagError(f"invalid value {value} for {source}: {error}") from error
    has_https = any(url.is_tls for url in (*config.listen_client_urls, *config.listen_client_http_urls))
    if config.client_tls is not None and config.client_tls.client_cert_auth and not has_https:
        raise FlagError("--client-cert-auth and --trusted-ca-file need an https URL in --listen-client-urls")
    return config


def _refuse_unsupported(line: CommandLine) -> None:
    """Refuse the discovery and proxy flags.  As in etcd, a member that has data ignores them."""
    for name, source in line.sources.items():
        if FLAGS[name].treatment is Treatment.REFUSED and line.values[name] and not has_data(line):
            reason = (
                "kvnode is always a member, never a proxy"
                if name == "proxy"
                else "members are found by --initial-cluster, not by a discovery service or DNS records"
            )
            raise FlagError(f"{source}={line.values[name]} is not supported: {reason}")


def _initial_cluster(line: CommandLine, values: dict[str, Any]) -> dict[str, tuple[str, ...]]:
    """Return the initial members.  As in etcd, an invalid list is fatal only for a member without data."""
    only_this_member = {values["name"]: tuple(sorted(values["initial_advertise_peer_urls"]))}
    if "initial-cluster" not in line.sources:
        return only_this_member
    try:
        given: dict[str, tuple[str, ...]] = _parse(line, FLAGS["initial-cluster"])
    except FlagError:
        if has_data(line):
            return only_this_member
        raise
    is_new = values["initial_cluster_state"] is InitialClusterState.NEW
    return only_this_member | given if is_new and has_data(line) else given


def _parse(line: CommandLine, flag: Flag) -> Any:
    text = line.values[flag.name]
    try:
        return flag.parse(text)
    except ValueError as error:
        raise FlagError(f"invalid value {text!r} for {_source(line, flag.name)}: {error}") from error


def _source(line: CommandLine, flag: str) -> str:
    return line.sources.get(flag, f"--{flag}")


def _find_advertised_urls(line: CommandLine, values: dict[str, Any]) -> None:
    """If a member listens on 0.0.0.0 and advertises nothing else, advertise its most likely address.

    Raises ``FlagError`` if --listen-client-urls is given without --advertise-client-urls.
    """
    if (
        "listen-client-urls" in line.sources
        and "advertise-client-urls" not in line.sources
        # As in etcd, which keeps the default if there is a configuration file.
        and not line.config_file
    ):
        raise FlagError("--advertise-client-urls is required when --listen-client-urls is set explicitly")
    for advertise_field, listen_field in (
        ("initial_advertise_peer_urls", "listen_peer_urls"),
        ("advertise_client_urls", "listen_client_urls"),
    ):
        urls = values[listen_field]
        if FLAG_OF_FIELD[advertise_field].name in line.sources or not urls or urls[0].host != "0.0.0.0":
            continue
        host = default_host()
        if host is not None:
            values[advertise_field] = (f"http://{f'[{host}]' if ':' in host else host}:{urls[0].port}",)


def _gates_from_old_flags(line: CommandLine) -> dict[str, bool]:
    """Return the feature gates that are set by flags of etcd 3.5."""
    gates = {}
    for flag, gate in SWITCHED_GATES.items():
        if flag in line.sources:
            if gate in line.values["feature-gates"]:
                raise FlagError(f"cannot specify both flags: {line.sources[flag]} and --feature-gates={gate}")
            gates[gate] = _parse(line, FLAGS[flag])
    return gates
