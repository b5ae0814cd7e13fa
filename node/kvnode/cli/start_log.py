"""Logs the settings that a member starts with, and warns about those that it ignores or replaces."""

import logging
import os

from kvnode.cli.flags import CommandLine
from kvnode.compiled import is_compiled
from kvnode.config.features import FEATURES, WITHOUT_EFFECT
from kvnode.config.node import FLAG_OF_FIELD, NodeConfig
from kvnode.config.settings import CompactionMode

__all__ = ["log_start"]

logger = logging.getLogger("kvnode")


def log_start(config: NodeConfig, line: CommandLine) -> None:
    """Write the first lines of the log."""
    logger.info(
        "starting kvnode",
        extra={
            "member_name": config.name,
            "data_dir": str(config.data_dir),
            "listen_peer_urls": [str(url) for url in config.listen_peer_urls],
            "listen_client_urls": [str(url) for url in config.listen_client_urls],
            "initial_cluster_state": str(config.initial_cluster_state),
            "pid": os.getpid(),
            "compiled": is_compiled(),
            "settings": {
                flag.name: _json_value(getattr(config, field)) for field, flag in FLAG_OF_FIELD.items()
            },
        },
    )
    if line.config_file:
        logger.info("settings are read from the configuration file", extra={"path": line.config_file})
    if line.overridden:
        logger.warning(
            "ignored flags and environment variables, because there is a configuration file"
            if line.config_file
            else "ignored environment variables, because their flags are given",
            extra={"ignored": line.overridden},
        )
    if line.corrected:
        logger.warning("replaced values that can't be used as given", extra={"values": line.corrected})
    if line.unknown_keys:
        logger.warning(
            "ignored unknown keys in the configuration file",
            extra={"keys": line.unknown_keys},
        )
    if line.ignored:
        logger.warning("ignored flags of etcd that have no effect in kvnode", extra={"flags": line.ignored})
    gates = [
        f"{name}={str(is_on).lower()}"
        for name, is_on in config.feature_gates.items()
        if name in WITHOUT_EFFECT and is_on != FEATURES[name].is_on
    ]
    if gates:
        logger.warning("ignored feature gates that have no effect in kvnode", extra={"gates": gates})
    if line.unknown_variables:
        logger.warning(
            "ignored environment variables that match no flag", extra={"variables": line.unknown_variables}
        )
    if config.client_tls is not None and not any(url.is_tls for url in config.listen_client_urls):
        logger.warning("--cert-file is given, but --listen-client-urls has a URL without https")
    if config.peer_tls is not None and not any(url.is_tls for url in config.listen_peer_urls):
        logger.warning("--peer-cert-file is given, but --listen-peer-urls has a URL without https")
    if (
        config.auto_compaction_mode is CompactionMode.REVISION
        and config.auto_compaction_retention[-1] in "hms"
    ):
        logger.warning(
            "--auto-compaction-retention is a duration, but --auto-compaction-mode is revision:"
            " each nanosecond counts as one revision to keep"
        )
    if config.unsafe_no_fsync:
        logger.warning("--unsafe-no-fsync: acknowledged writes can be lost")


def _json_value(value: object) -> object:
    """Return a setting in a form that JSON can show.  Durations are seconds."""
    if isinstance(value, tuple | frozenset):
        return sorted(map(str, value))
    return value
