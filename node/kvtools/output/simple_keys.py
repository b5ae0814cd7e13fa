"""The simple format of get, put and del.  It is apart from `simple`, because it must load quickly."""

from __future__ import annotations

from kvtools.output.go_text import hex_escaped
from kvtools.output.stdout import write_line, write_lines

TYPE_CHECKING = False  # see `kvtools.ctl.key_requests`
if TYPE_CHECKING:
    from collections.abc import Iterable

    from kvnode.pb import kv_pb2, rpc_pb2

__all__ = ["SimpleKeys"]


class SimpleKeys:
    """Prints keys and values unchanged, or in hexadecimal if ``is_hex``."""

    def __init__(self, *, is_hex: bool = False) -> None:
        self._is_hex = is_hex

    def put(self, response: rpc_pb2.PutResponse) -> None:
        write_line("OK")
        if response.HasField("prev_kv"):
            self.pairs([response.prev_kv])

    def delete(self, response: rpc_pb2.DeleteRangeResponse) -> None:
        write_line(str(response.deleted))
        self.pairs(response.prev_kvs)

    def pairs(self, pairs: Iterable[kv_pb2.KeyValue], *, values_only: bool = False) -> None:
        write_lines(self._lines(pair, values_only) for pair in pairs)

    def _lines(self, pair: kv_pb2.KeyValue, values_only: bool = False) -> bytes:
        key, value = pair.key, pair.value
        if self._is_hex:
            key, value = hex_escaped(key).encode(), hex_escaped(value).encode()
        return value if values_only else b"%b\n%b" % (key, value)
