"""Prints tables for people.

On a terminal, tables are drawn with lines and colours, and leave out columns that don't fit the window.  In a
pipe or file they look like etcdctl's: ASCII, and as wide as their content.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from kvclient._services.cluster import role_of
from kvclient._services.watch import WatchBatch
from kvnode.pb import kv_pb2, rpc_pb2
from rich import box
from rich.console import Console
from rich.table import Table
from rich.text import Text

from kvtools.output import stdout
from kvtools.output.go_text import duration, quoted, size
from kvtools.output.printer import (
    AnswerView,
    ClusterState,
    EndpointDefrag,
    EndpointHash,
    EndpointHealth,
    EndpointStatus,
    FileHash,
    Printer,
    RangeView,
    RestoredSnapshot,
    SavedFile,
    SnapshotFileStatus,
    TxnViews,
)
from kvtools.output.simple import SimplePrinter, member_row, state_row, status_row

if TYPE_CHECKING:
    from kvtools.output.printer import AnyResponse

__all__ = ["TablePrinter"]

_KV_COLUMNS = ("KEY", "VALUE", "CREATED", "MODIFIED", "VERSION", "LEASE")


class TablePrinter(Printer):
    """Prints results as tables."""

    def __init__(self, *, fits_window: bool = False) -> None:
        """With ``fits_window``, a table that is too wide drops columns instead of wrapping."""
        self._fits_window = fits_window
        stdout.flush()
        self._is_terminal = stdout.is_terminal()
        self._console = Console()
        self._plain = SimplePrinter()

    def rows(self, columns: Sequence[str], cells: Sequence[Sequence[object]]) -> None:
        """Print a table for a command that etcdctl doesn't have."""
        self._table(columns, cells)

    def answer(self, response: "AnyResponse", view: AnswerView) -> None:
        self._plain.answer(response, view)

    def put(self, response: rpc_pb2.PutResponse) -> None:
        rows = [_kv_row(response.prev_kv)] if response.HasField("prev_kv") else []
        self._table(_KV_COLUMNS, rows, title=f"put at revision {response.header.revision}")

    def range(self, response: rpc_pb2.RangeResponse, view: RangeView) -> None:
        more = ", more follow" if response.more else ""
        self._table(
            _KV_COLUMNS,
            [_kv_row(kv) for kv in response.kvs],
            title=f"{_keys(response.count)} at revision {response.header.revision}{more}",
        )

    def delete(self, response: rpc_pb2.DeleteRangeResponse) -> None:
        self._table(
            _KV_COLUMNS,
            [_kv_row(kv) for kv in response.prev_kvs],
            title=f"{_keys(response.deleted)} deleted at revision {response.header.revision}",
        )

    def txn(self, response: rpc_pb2.TxnResponse, views: TxnViews) -> None:
        self._print_line("SUCCESS" if response.succeeded else "FAILURE")
        self.txn_responses(response, views)

    def watch(self, batch: WatchBatch) -> None:
        rows = []
        for event in batch.events:
            previous = quoted(event.prev_kv.value) if event.HasField("prev_kv") else ""
            kind = kv_pb2.Event.EventType.Name(event.type)
            rows.append([kind, *_kv_row(event.kv), previous])
        title = f"progress: revision {batch.revision}" if batch.is_progress else ""
        self._table(("EVENT", *_KV_COLUMNS, "PREVIOUS"), rows, title=title)

    def lease_granted(self, response: rpc_pb2.LeaseGrantResponse) -> None:
        self._table(("LEASE", "TTL"), [[f"{response.ID:016x}", f"{response.TTL}s"]])

    def lease_renewed(self, response: rpc_pb2.LeaseKeepAliveResponse) -> None:
        self._plain.lease_renewed(response)

    def lease_time_to_live(self, response: rpc_pb2.LeaseTimeToLiveResponse, *, with_keys: bool) -> None:
        keys = "\n".join(quoted(key) for key in response.keys)
        remaining = f"{response.TTL}s" if response.TTL >= 0 else "expired"
        row = [f"{response.ID:016x}", f"{response.grantedTTL}s", remaining, keys]
        self._table(("LEASE", "GRANTED", "REMAINING", "KEYS"), [row])

    def leases(self, response: rpc_pb2.LeaseLeasesResponse) -> None:
        self._table(("LEASE",), [[f"{lease.ID:016x}"] for lease in response.leases])

    def members(self, response: rpc_pb2.MemberListResponse) -> None:
        columns: tuple[str, ...] = ("ID", "STATUS", "NAME", "PEER ADDRS", "CLIENT ADDRS", "IS LEARNER")
        rows = [member_row(member) for member in response.members]
        if any(member.isReader for member in response.members):  # otherwise the columns are etcdctl's
            columns += ("IS READER",)
            for row, member in zip(rows, response.members, strict=True):
                row.append(str(member.isReader).lower())
        self._table(columns, rows, least_important=("PEER ADDRS", "IS LEARNER"))

    def member_added(self, name: str, response: rpc_pb2.MemberAddResponse) -> None:
        self._plain.member_added(name, response)

    def cluster(self, state: ClusterState) -> None:
        self._print_line(state.summary)
        columns = ("MEMBER", "ROLE", "ENDPOINT", "VERSION", "DB SIZE", "RAFT INDEX", "ERRORS")
        rows = [state_row(replace(member, version=member.runs or member.version)) for member in state.members]
        self._table(columns, rows, least_important=("VERSION", "RAFT INDEX", "DB SIZE"))

    def endpoint_status(self, reports: Sequence[EndpointStatus]) -> None:
        columns = [
            "ENDPOINT",
            "ID",
            "VERSION",
            "STORAGE VERSION",
            "DB SIZE",
            "IN USE",
            "PERCENTAGE NOT IN USE",
            "QUOTA",
            "IS LEADER",
            "IS LEARNER",
            "RAFT TERM",
            "RAFT INDEX",
            "RAFT APPLIED INDEX",
            "ERRORS",
            "DOWNGRADE TARGET VERSION",
            "DOWNGRADE ENABLED",
        ]
        rows = [status_row(report) for report in reports]
        if self._fits_window and any(report.response.isReader for report in reports):
            # etcdctl's two columns would show a reader (a member that never votes) as a learner.  Only
            # scripts depend on them, so show the role instead.
            role_columns = slice(columns.index("IS LEADER"), columns.index("IS LEARNER") + 1)
            columns[role_columns] = ["ROLE"]
            for row, report in zip(rows, reports, strict=True):
                row[role_columns] = [role_of(report.response, report.response.leader)]
        least_important = [name for name in _STATUS_COLUMNS_TO_DROP if name in columns]
        self._table(columns, rows, least_important=least_important)

    def endpoint_health(self, reports: Sequence[EndpointHealth]) -> None:
        self._table(
            ("ENDPOINT", "HEALTH", "TOOK", "ERROR"),
            [
                [
                    report.endpoint,
                    "true" if report.is_healthy else "false",
                    duration(report.took_s),
                    report.error,
                ]
                for report in reports
            ],
        )

    def endpoint_hashes(self, reports: Sequence[EndpointHash]) -> None:
        self._table(
            ("ENDPOINT", "HASH", "HASH REVISION"),
            [[report.endpoint, report.response.hash, report.response.hash_revision] for report in reports],
        )

    def defragmented(self, reports: Sequence[EndpointDefrag]) -> None:
        self._table(
            ("ENDPOINT", "TOOK", "ERROR"),
            [[report.endpoint, duration(report.took_s), report.error] for report in reports],
        )

    def alarms(self, response: rpc_pb2.AlarmResponse) -> None:
        self._table(
            ("MEMBER", "ALARM"),
            [[f"{a.memberID:x}", rpc_pb2.AlarmType.Name(a.alarm)] for a in response.alarms],
        )

    def leader_moved(self, from_id: int, to_id: int, response: rpc_pb2.MoveLeaderResponse) -> None:
        self._plain.leader_moved(from_id, to_id, response)

    def file_hash(self, result: FileHash) -> None:
        self._table(
            ("HASH", "HASH REVISION", "COMPACT REVISION"),
            [[result.hash, result.hash_revision, result.compact_revision]],
        )

    def snapshot_saved(self, saved: SavedFile) -> None:
        self._table(
            ("PATH", "SIZE", "SERVER VERSION", "SHA-256"),
            [[saved.path, size(saved.size_bytes), saved.server_version, saved.sha256]],
        )

    def snapshot_status(self, status: SnapshotFileStatus) -> None:
        self._table(
            ("HASH", "REVISION", "COMPACTED", "TOTAL KEYS", "TOTAL SIZE", "VERSION", "CLUSTER"),
            [
                [
                    f"{status.hash:x}",
                    status.revision,
                    status.compact_revision,
                    status.total_keys,
                    size(status.size_bytes),
                    status.version,
                    f"{status.cluster_id:x}",
                ]
            ],
        )

    def etcdutl_status(self, status: SnapshotFileStatus) -> None:
        self._table(
            ("HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE", "VERSION"),
            [
                [
                    f"{status.hash:x}",
                    status.revision,
                    status.total_keys,
                    size(status.size_bytes),
                    status.version,
                ]
            ],
        )

    def snapshot_restored(self, restored: RestoredSnapshot) -> None:
        self._table(
            ("DATA DIR", "NAME", "MEMBER", "CLUSTER", "REVISION"),
            [
                [
                    restored.data_dir,
                    restored.name,
                    f"{restored.member_id:x}",
                    f"{restored.cluster_id:x}",
                    restored.revision,
                ]
            ],
        )

    # -- private ---------------------------------------------------------------

    def _table(
        self,
        columns: Sequence[str],
        cells: Sequence[Sequence[object]],
        *,
        title: str = "",
        least_important: Sequence[str] = (),
    ) -> None:
        """Print a table; ``least_important`` columns are left out first, in this order, if it is too wide."""
        if title:
            self._print_line(title)
            if not cells:
                return
        rows = [[str(cell) for cell in row] for row in cells]
        if not self._is_terminal:
            # Exactly as etcdctl prints it, because scripts parse the columns.
            for line in _ascii_table(columns, rows):
                stdout.write_line(line)
            return
        rows = [[stdout.visible(cell) for cell in row] for row in rows]
        console = self._console
        shown_columns = list(range(len(columns)))
        # Each column also takes two spaces of padding and one border.
        widths = [3 + max(len(row[index]) for row in [columns, *rows]) for index in shown_columns]
        if self._fits_window:
            empty = [name for index, name in enumerate(columns) if not any(row[index] for row in rows)]
            for name in dict.fromkeys([*empty, *least_important]):
                if 1 + sum(widths[index] for index in shown_columns) <= console.width:
                    break
                shown_columns.remove(columns.index(name))
            if 1 + sum(widths[index] for index in shown_columns) > console.width:
                self._print_as_list(columns, rows)
                return
        else:
            # The terminal wraps long lines, as it does with etcdctl.
            console = Console(width=1 + sum(widths))
        table = Table(box=box.ROUNDED)
        for position in shown_columns:
            table.add_column(columns[position], overflow="fold")
        for row in rows:
            table.add_row(*(_cell(columns[index], row[index]) for index in shown_columns))
        console.print(table)
        if len(shown_columns) < len(columns):
            console.print(Text("-w table shows all columns.", "dim"))

    def _print_as_list(self, columns: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
        """Print each value on a separate line, for a window in which a table would break every word."""
        width = max(map(len, columns))
        for row in rows:
            for name, value in zip(columns, row, strict=True):
                if value:
                    self._console.print(Text.assemble((f"{name:{width}}  ", "bold"), _cell(name, value)))
            self._console.print()

    def _print_line(self, line: str) -> None:
        if self._is_terminal:
            self._console.print(Text(stdout.visible(line)))
        else:
            stdout.write_line(line)


_STATUS_COLUMNS_TO_DROP = (
    "DOWNGRADE TARGET VERSION",
    "DOWNGRADE ENABLED",
    "STORAGE VERSION",
    "PERCENTAGE NOT IN USE",
    "QUOTA",
    "RAFT APPLIED INDEX",
    "IN USE",
    "RAFT TERM",
    "IS LEARNER",
    "ID",
    "VERSION",
)

#: Styles of cells, by column and content.
_STYLES = {
    ("HEALTH", "true"): "green",
    ("HEALTH", "false"): "bold red",
    ("IS LEADER", "true"): "bold green",
    ("ROLE", "leader"): "bold green",
    ("ROLE", "no answer"): "bold red",
    ("ROLE", "not started"): "yellow",
    ("STATUS", "unstarted"): "yellow",
}


def _cell(column: str, value: str) -> Text:
    # Text, not markup, because a key may contain square brackets.
    return Text(value, _STYLES.get((column, value.partition(" (")[0]), ""))


def _kv_row(kv: kv_pb2.KeyValue) -> list[object]:
    lease = f"{kv.lease:016x}" if kv.lease else ""
    return [quoted(kv.key), quoted(kv.value), kv.create_revision, kv.mod_revision, kv.version, lease]


def _ascii_table(columns: Sequence[str], rows: Sequence[Sequence[str]]) -> Iterator[str]:
    """Yield the lines of a table as wide as its content, with names centred and cells aligned right."""
    cells = [[cell.split("\n") for cell in row] for row in rows]
    widths = [
        max([len(name), *(len(line) for row in cells for line in row[position])])
        for position, name in enumerate(columns)
    ]
    rule = "+" + "+".join("-" * (width + 2) for width in widths) + "+"
    yield rule
    names = []
    for name, width in zip(columns, widths, strict=True):
        left = (width - len(name)) // 2
        names.append(" " * left + name + " " * (width - len(name) - left))
    yield "| " + " | ".join(names) + " |"
    yield rule
    for row in cells:
        for index in range(max(len(lines) for lines in row)):
            parts = [lines[index] if index < len(lines) else "" for lines in row]
            padded = (part.rjust(width) for part, width in zip(parts, widths, strict=True))
            yield "| " + " | ".join(padded) + " |"
    if rows:
        yield rule


def _keys(count: int) -> str:
    return "1 key" if count == 1 else f"{count} keys"
