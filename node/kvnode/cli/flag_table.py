"""Every flag of etcd 3.4 to 3.7 and of kvnode, and what kvnode does with it.

The fields of ``NodeConfig`` declare the flags that have an effect here.  etcd's other flags are ignored with
one warning, so that a manifest written for etcd starts a member.  A few are refused (discovery), because
ignoring them would form a different cluster than the user wants.
"""

from collections.abc import Iterator, Mapping

from kvnode.config.flag import Flag, Treatment
from kvnode.config.node import FLAG_OF_FIELD
from kvnode.config.values import parse_bool

__all__ = ["FLAGS", "SWITCHED_GATES", "find_flag", "flag_of_variable"]

#: Flags of etcd that have no effect here, with their defaults.
_IGNORED = {
    "initial-election-tick-advance": "true",
    "max-snapshots": "5",
    "max-wals": "5",
    "backend-batch-interval": "",
    "backend-batch-limit": "0",
    "backend-bbolt-freelist-type": "map",
    "raft-read-timeout": "5s",
    "raft-write-timeout": "5s",
    "client-cert-file": "",
    "client-key-file": "",
    "logger": "zap",
    "distributed-tracing-address": "localhost:4317",
    "distributed-tracing-service-name": "etcd",
    "distributed-tracing-instance-id": "",
    "distributed-tracing-sampling-rate": "0",
    "downgrade-check-time": "5s",
    "discovery-dial-timeout": "2s",
    "discovery-request-timeout": "5s",
    "discovery-keepalive-time": "2s",
    "discovery-keepalive-timeout": "6s",
    "discovery-fallback": "exit",
    "v2-deprecation": "write-only",
    "memory-mlock": "false",
    "enable-pprof": "false",
    "enable-distributed-tracing": "false",
    "discovery-insecure-transport": "true",
    "discovery-insecure-skip-tls-verify": "false",
    # These mean nothing without one of the refused flags.
    **dict.fromkeys(("discovery-proxy", "discovery-srv-name", "discovery-user", "discovery-password"), ""),
    **dict.fromkeys(("discovery-cert", "discovery-key", "discovery-cacert"), ""),
    # Only etcd 3.4 or 3.5 has these.
    "enable-v2": "false",
    "enable-v2v3": "",
    "proxy-failure-wait": "5000",
    "proxy-refresh-interval": "30000",
    "proxy-dial-timeout": "1000",
    "proxy-write-timeout": "5000",
    "proxy-read-timeout": "0",
    "debug": "false",
    "log-output": "default",
    "log-package-levels": "",
    "next-cluster-version-compatible": "false",
}

#: Flags from before etcd 2.0 and of Go's tests.  etcd ignores them, too.  Their values are optional.
_OBSOLETE = (
    *("cluster-active-size", "cluster-remove-delay", "cluster-sync-interval", "config", "force"),
    *("max-result-buffer", "max-retry-attempts", "peer-election-timeout", "peer-heartbeat-interval"),
    *("retry-interval", "snapshot", "test.coverprofile", "test.outputdir", "v", "vv"),
)

#: Switches of etcd 3.5 that are feature gates now.
SWITCHED_GATES: Mapping[str, str] = {
    "initial-corrupt-check": "InitialCorruptCheck",
    "compact-hash-check-enabled": "CompactHashCheck",
    "enable-lease-checkpoint": "LeaseCheckpoint",
    "enable-lease-checkpoint-persist": "LeaseCheckpointPersist",
    "stop-grpc-service-on-defrag": "StopGRPCServiceOnDefrag",
    "txn-mode-write-with-shared-buffer": "TxnModeWriteWithSharedBuffer",
}

#: Flags that can't be ignored.  If one of them has a value, a member without data does not start.
_REFUSED = ("discovery", "discovery-token", "discovery-endpoints", "discovery-srv", "proxy")

#: Prefix of some flags in etcd 3.5, which 3.6 has dropped.
_EXPERIMENTAL = "experimental-"
#: One experimental flag is spelled differently in configuration files.
_ALIASES = {"experimental-snapshot-catch-up-entries": "snapshot-catchup-entries"}


def _all_flags() -> Iterator[Flag]:
    yield Flag(
        "config-file",
        "",
        "YAML file with settings. If it is given, all other flags and variables are ignored.",
        section="Member",
    )
    yield from FLAG_OF_FIELD.values()
    for name, default in _IGNORED.items():
        parse = parse_bool if default in ("true", "false") else str
        yield Flag(name, default, parse=parse, treatment=Treatment.IGNORED)
    for name in _OBSOLETE:
        yield Flag(name, "", parse=parse_bool, treatment=Treatment.IGNORED)
    for name in SWITCHED_GATES:
        yield Flag(name, "", parse=parse_bool, treatment=Treatment.GATE)
    for name in _REFUSED:
        yield Flag(name, "", treatment=Treatment.REFUSED)


FLAGS: Mapping[str, Flag] = {flag.name: flag for flag in _all_flags()}


def flag_of_variable(variable: str) -> Flag | None:
    """Return the flag that an environment variable sets."""
    prefix, _, name = variable.partition("_")
    return find_flag(name.lower().replace("_", "-")) if prefix == "ETCD" else None


def find_flag(name: str) -> Flag | None:
    """Return the flag that has this name, or had it in an older etcd."""
    flag = FLAGS.get(_ALIASES.get(name, name))
    if flag is None and name.startswith(_EXPERIMENTAL):
        flag = FLAGS.get(name.removeprefix(_EXPERIMENTAL))
    return flag
