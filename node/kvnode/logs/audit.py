"""Audit log: who did what, with one JSON line per request, written by a separate thread.

It never contains values, passwords or tokens.  Only the request fields that an RPC's policy names are
written.  So a new field of the API is left out until somebody adds it there.

The queue is bounded, and fills when the disk is too slow or fails.  ``--audit-log-when-full`` then decides:
``refuse`` does not serve requests that can't be recorded, ``drop`` serves and counts them.

A request takes 0.5 us of the event loop's time.  With ``logging.handlers.QueueListener`` it would take 11 us.
"""

import json
import logging
import os
import queue
import threading
import time
from collections.abc import Container, Sequence
from contextlib import nullcontext
from datetime import UTC, datetime
from functools import cache
from typing import Any, Final, NamedTuple

from google.protobuf import message_factory
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import DecodeError, Message

from kvnode.config.node import NodeConfig
from kvnode.config.settings import AuditWhenFull
from kvnode.descriptors import POOL, is_repeated
from kvnode.logs.streams import LINE_LOCKS
from kvnode.pb import rpc_pb2
from kvnode.server.errors import ExitCode, StartError
from kvnode.server.memory.limit import memory_limit_bytes
from kvnode.server.memory.plan import ceilings_for

__all__ = ["AuditLog", "AuditRecord", "describe", "encode_record"]

#: The queue's limits, in records and in bytes.  A member with little memory uses a lower byte limit.
LIMIT_COUNT: Final = 50_000
LIMIT_BYTES: Final = 64 * 2**20
#: The memory of a record besides its request.
RECORD_BYTES: Final = 400
#: Maximum number of records in one write.
BATCH: Final = 1000
#: Pause before a failed write is tried again; its records are kept.
RETRY_S: Final = 1.0
#: How long a process that ends waits for the last records.
CLOSE_S: Final = 1.0

#: The maximum size of an encoded response header.
HEADER_BYTES: Final = 64

_to_json: Final = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode

log = logging.getLogger(__name__)


class AuditRecord(NamedTuple):
    """One request, recorded when it ends; a stream is recorded when it begins."""

    begun_s: float
    user: str | None
    common_name: str | None
    address: str
    #: For example ``/etcdserverpb.KV/Put``.
    method: str
    #: ``call``, ``stream`` for the beginning of a stream, ``message`` for a request on it.
    event: str
    request: bytes
    duration_s: float | None
    #: Name of the status code, or None if it is not known yet.
    code: str | None
    #: The first bytes of the answer.
    answer: bytes


class AuditLog:
    """The log file and the thread that writes it.  Call the methods in the event loop's thread.

    Args:
        path: ``-`` for standard error.
        when_full: What to do with requests that can't be recorded.
        memory_bytes: The member's limit; 0 means the container's.

    Raises:
        OSError: The file can't be written.
    """

    def __init__(self, path: str, when_full: AuditWhenFull, memory_bytes: int = 0) -> None:
        self._path = path
        self._limit_bytes = min(LIMIT_BYTES, ceilings_for(memory_bytes or memory_limit_bytes()).writes)
        self._refuses_when_full = when_full is AuditWhenFull.REFUSE
        #: By method, the request fields to write.
        self.logged_fields: dict[str, Container[str]] = {}
        self._descriptor = self._open()
        self._records: queue.SimpleQueue[AuditRecord | str] = queue.SimpleQueue()
        #: Records queued and records written; the difference is still waiting.
        self.put_count = 0
        self.written_count = 0
        self._put_bytes = self._written_bytes = 0
        #: Records dropped and requests refused because the queue was full.
        self.dropped_count = 0
        self.refused_count = 0
        self._is_closing = False
        self._thread = threading.Thread(target=self._run, name="kvnode-audit", daemon=True)
        self._thread.start()

    @classmethod
    def of(cls, config: NodeConfig) -> "AuditLog | None":
        """Return the audit log that the settings ask for, or None.

        Raises:
            StartError: It can't be written.
        """
        if not config.audit_log:
            return None
        try:
            return cls(config.audit_log, config.audit_log_when_full, config.memory_limit_bytes)
        except OSError as error:
            raise StartError(
                f"cannot write the audit log {config.audit_log}: {error.strerror} (--audit-log)",
                exit_code=ExitCode.CONFIG,
            ) from error

    @property
    def waiting_count(self) -> int:
        """Number of records that are not written yet."""
        return self.put_count - self.written_count

    @property
    def is_full(self) -> bool:
        """Whether the queue has no room for another record."""
        size_bytes = self._put_bytes - self._written_bytes + self.waiting_count * RECORD_BYTES
        return self.waiting_count >= LIMIT_COUNT or size_bytes >= self._limit_bytes

    def admits(self) -> bool:
        """Return whether a request may be served now; count it if not."""
        if self._refuses_when_full and self.is_full:
            self.refused_count += 1
            return False
        return True

    def put(self, record: AuditRecord) -> None:
        """Queue a record for writing.

        With ``refuse``, a full queue still takes the records of requests that were admitted before; there are
        few of them.
        """
        if not self._refuses_when_full and self.is_full:
            self.dropped_count += 1
            return
        self.put_count += 1
        self._put_bytes += len(record.request)
        self._records.put(record)

    def reopen(self) -> None:
        """Continue in a new file, because the current one was renamed."""
        self._records.put("reopen")

    def close(self) -> None:
        """Write the waiting records, for at most ``CLOSE_S``."""
        self._is_closing = True
        self._records.put("close")
        self._thread.join(CLOSE_S)
        if self.waiting_count:
            log.error("%d records of the audit log were not written", self.waiting_count)

    # The thread.

    def _open(self) -> int:
        if self._path == "-":
            return 2
        return os.open(self._path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600)

    def _run(self) -> None:
        item: AuditRecord | str = ""
        while item != "close":
            batch: list[AuditRecord] = []
            item = self._records.get()
            while isinstance(item, AuditRecord):
                batch.append(item)
                if len(batch) == BATCH or self._records.empty():
                    break
                item = self._records.get()
            if batch:
                with LINE_LOCKS.get(self._descriptor) or nullcontext():
                    self._write(batch)
            if item == "reopen":
                self._reopen()

    def _reopen(self) -> None:
        if self._path == "-":
            return
        try:
            descriptor = self._open()
        except OSError as error:
            log.error("cannot reopen the audit log %s: %s", self._path, error.strerror)
            return
        os.close(self._descriptor)
        self._descriptor = descriptor

    def _write(self, batch: Sequence[AuditRecord]) -> None:
        data = b"".join(_encoded(record, self.logged_fields.get(record.method, ())) for record in batch)
        is_failing = False
        while data:
            try:
                data = data[os.write(self._descriptor, data) :]
            except OSError as error:
                if not is_failing:
                    log.error("cannot write the audit log %s: %s", self._path, error.strerror)
                if self._is_closing:
                    return
                is_failing = True
                time.sleep(RETRY_S)
        if is_failing:
            log.warning("the audit log is writable again")
        self._written_bytes += sum(len(record.request) for record in batch)
        self.written_count += len(batch)


def _encoded(record: AuditRecord, logged: Container[str]) -> bytes:
    try:
        return encode_record(record, logged)
    except Exception:
        # One bad record must not end the thread that writes all others.
        log.exception("cannot format a request for the audit log")
        return encode_record(record._replace(request=b"", answer=b""), logged)


def encode_record(record: AuditRecord, logged: Container[str]) -> bytes:
    """Return a record as a line of JSON."""
    begun = datetime.fromtimestamp(record.begun_s, UTC).isoformat(timespec="milliseconds")
    fields: dict[str, Any] = {
        "ts": begun.replace("+00:00", "Z"),
        "event": record.event,
        "method": record.method,
        "user": record.user,
        "address": record.address,
    }
    if record.common_name is not None:
        fields["common_name"] = record.common_name
    if record.code is not None:
        fields["code"] = record.code
    if record.duration_s is not None:
        fields["duration_ms"] = round(record.duration_s * 1000, 3)
    revision = _revision_of(record.answer)
    if revision:
        fields["revision"] = revision
    request = _parsed(record.method, record.request) if record.event != "stream" else None
    if request is not None:
        fields["request"] = describe(request, logged)
    return _to_json(fields).encode("utf-8", "replace") + b"\n"


def describe(message: Message, logged: Container[str]) -> dict[str, Any]:
    """Return a request's ``logged`` fields.  Bytes become strings, with all but printable ASCII escaped."""
    fields: dict[str, Any] = {}
    for field, value in message.ListFields():
        if field.name not in logged:
            continue
        if is_repeated(field):
            fields[field.name] = [_json_value(field, item, logged) for item in value]
        else:
            fields[field.name] = _json_value(field, value, logged)
    return fields


def _json_value(field: FieldDescriptor, value: Any, logged: Container[str]) -> Any:
    if field.type == FieldDescriptor.TYPE_MESSAGE:
        return describe(value, logged)
    if field.type == FieldDescriptor.TYPE_BYTES:
        return value.decode("latin-1").encode("unicode_escape").decode("ascii")
    if field.type == FieldDescriptor.TYPE_ENUM:
        known = field.enum_type.values_by_number.get(value) if field.enum_type is not None else None
        return known.name if known is not None else value
    return value


def _parsed(path: str, payload: bytes) -> Message | None:
    """Return the parsed request, or None if it can't be parsed."""
    try:
        return _request_type(path).FromString(payload)
    except (KeyError, DecodeError):
        return None


@cache
def _request_type(path: str) -> type[Message]:
    """Return the request type of a method; raises KeyError for an unknown method."""
    method = POOL.FindMethodByName(path[1:].replace("/", "."))
    return message_factory.GetMessageClass(method.input_type)


def _revision_of(answer: bytes) -> int:
    """Return the revision in the header at the start of an answer, or 0 if there is none."""
    # The header is field 1 (tag 0x0A), and its length takes one byte.
    if len(answer) < 2 or answer[0] != 0x0A or answer[1] > HEADER_BYTES - 2:
        return 0
    try:
        return rpc_pb2.ResponseHeader.FromString(answer[2 : 2 + answer[1]]).revision
    except DecodeError:
        return 0
