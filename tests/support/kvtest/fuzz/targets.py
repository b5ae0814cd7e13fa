"""All readers of untrusted bytes in a member, and the functions that check them."""

from collections.abc import Callable
from typing import NamedTuple

from kvtest.fuzz import clients, etcd_files, files, formats, peers
from kvtest.fuzz.formats import Format

__all__ = ["TARGETS", "Target"]


class Target(NamedTuple):
    """One reader, or several that read the same format."""

    name: str
    #: Reads an input. Raises an error if a rule is broken.
    check: Callable[[bytes], None]
    format: Format
    max_bytes: int
    #: Number of inputs that takes a few seconds. ``make test`` runs a fifth of them.
    runs: int


TARGETS = {
    target.name: target
    for target in (
        Target("http2", clients.check_http2, formats.HTTP2, 4000, 500),
        Target("header-blocks", clients.check_header_blocks, formats.HEADER_BLOCKS, 1000, 5000),
        Target("http1", clients.check_http1, formats.HTTP1, 4000, 250),
        Target("json", clients.check_json, formats.JSON, 4000, 150),
        Target("peer-frames", peers.check_frames, formats.PEER_FRAMES, 4000, 1000),
        Target("peer-answers", peers.check_answers, formats.PEER_FRAMES, 4000, 1000),
        Target("log-file", files.check_log_file, formats.LOG_FILE, 4000, 1500),
        Target("log-damage", files.check_log_damage, formats.EDITS, 100, 1500),
        Target("log-records", files.check_log_records, formats.RECORDS, 4000, 3000),
        Target("state-records", files.check_state_records, formats.RECORDS, 4000, 2000),
        Target("snapshot", files.check_snapshot, formats.SNAPSHOT, 4000, 1500),
        Target("snapshot-damage", files.check_snapshot_damage, formats.EDITS, 100, 3000),
        Target("etcd-pages", etcd_files.check_pages, formats.HEADER_BLOCKS, 4000, 1500),
        Target("etcd-records", etcd_files.check_records, formats.RECORDS, 4000, 1000),
        Target("config", files.check_config, formats.CONFIG, 4000, 800),
    )
}
