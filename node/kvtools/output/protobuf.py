"""Prints serialized response messages, for programs that decode them."""

from typing import Any

from google.protobuf.message import Message
from kvclient._services.watch import WatchBatch

from kvtools.output.message_printer import MessagePrinter
from kvtools.output.printer import UnsupportedFormatError
from kvtools.output.stdout import write_raw

__all__ = ["ProtobufPrinter"]


class ProtobufPrinter(MessagePrinter):
    """Prints serialized messages without separators.  Results that aren't messages are not supported."""

    def message(self, message: Message) -> None:
        write_raw(message.SerializeToString())

    def watch(self, batch: WatchBatch) -> None:
        self.message(batch.response)

    def _refuse(self, *_: Any, **__: Any) -> None:
        raise UnsupportedFormatError("protobuf")

    cluster = endpoint_status = endpoint_health = endpoint_hashes = defragmented = _refuse
    file_hash = snapshot_saved = snapshot_status = snapshot_restored = _refuse
