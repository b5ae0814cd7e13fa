"""Compressed header blocks (HPACK, RFC 7541): decodes requests and encodes answers.

Most blocks on a connection repeat the same few bytes.  They decode to the same fields until the dynamic table
changes, so the results are cached until then.  This needs a decoder that reports such changes; only Huffman
decoding and the static table come from the ``hpack`` library.

Answers need only two table entries, so they are encoded by hand.
"""

from collections import deque
from typing import Final, Generic, TypeVar

from hpack.exceptions import HPACKError
from hpack.huffman_table import decode_huffman
from hpack.table import HeaderTable

from kvnode.rpc.http2.errors import Http2ConnectionError
from kvnode.rpc.http2.frames import ErrorCode

__all__ = ["DEFAULT_TABLE_BYTES", "AnswerHeaders", "BlockCache", "BlockReader", "Field", "literal"]

#: Name and value.
Field = tuple[bytes, bytes]

ValueT = TypeVar("ValueT")

#: Size of a table before SETTINGS (RFC 9113 section 6.5.2).
DEFAULT_TABLE_BYTES: Final = 4096
#: What a table entry counts for in addition to its name and value (RFC 7541 section 4.1).
ENTRY_OVERHEAD_BYTES: Final = 32

_STATIC: Final[tuple[Field, ...]] = HeaderTable.STATIC_TABLE
_STATIC_COUNT: Final = len(_STATIC)
_LARGEST_STATIC_BYTES: Final = max(len(name) + len(value) for name, value in _STATIC)


class BlockReader:
    """Decodes the header blocks of one connection."""

    def __init__(self, limit_bytes: int) -> None:
        """``limit_bytes`` limits the total size of one block's fields."""
        self._limit_bytes = limit_bytes
        #: Newest entry first.
        self._table: deque[Field] = deque()
        self._table_bytes = 0
        self._max_table_bytes = DEFAULT_TABLE_BYTES
        #: Size of the largest entry that was ever in the table.
        self._largest_bytes = _LARGEST_STATIC_BYTES
        #: Counts changes of the table; the same block may mean something else after one.
        self.changes = 0

    def read(self, block: bytes) -> list[Field]:
        """Return the fields of a block, in order.

        Raises:
            Http2ConnectionError: The block is too large or unreadable; no later block could be read either.
        """
        fields: list[Field] = []
        position, end = 0, len(block)
        table = self._table
        try:
            while position < end:
                octet = block[position]
                # The leading bits give the representation (RFC 7541 section 6): 1 indexed, 01 literal with
                # indexing, 001 table size update, 000 literal without indexing.
                if octet >= 0x80:
                    index = octet & 0x7F
                    position += 1
                    if index == 0x7F:
                        index, position = _decode_integer(block, position, 0x7F)
                    if index > _STATIC_COUNT:
                        fields.append(table[index - _STATIC_COUNT - 1])
                    elif index:
                        fields.append(_STATIC[index - 1])
                    else:
                        raise _compression_error("field with index 0")
                elif octet >= 0x40:
                    field, position = self._decode_literal(block, position, 0x3F)
                    self._insert(field)
                    fields.append(field)
                elif octet >= 0x20:
                    if fields:
                        raise _compression_error("table size update after a field")
                    position = self._resize(block, position)
                else:
                    field, position = self._decode_literal(block, position, 0x0F)
                    fields.append(field)
        except IndexError as error:
            raise _compression_error("incomplete field, or index outside the table") from error
        except HPACKError as error:
            raise _compression_error("invalid Huffman code") from error
        # Check a cheap upper bound first, so that most blocks skip the exact count.  Twice the block's size
        # covers its literals, because Huffman coding shrinks them to 5/8 at best.
        if len(fields) * (self._largest_bytes + ENTRY_OVERHEAD_BYTES) + 2 * end > self._limit_bytes:
            size_bytes = sum(len(name) + len(value) + ENTRY_OVERHEAD_BYTES for name, value in fields)
            if size_bytes > self._limit_bytes:
                raise Http2ConnectionError(
                    ErrorCode.ENHANCE_YOUR_CALM, f"header list larger than {self._limit_bytes} bytes"
                )
        return fields

    def _decode_literal(self, block: bytes, position: int, mask: int) -> tuple[Field, int]:
        index = block[position] & mask
        position += 1
        if index == mask:
            index, position = _decode_integer(block, position, mask)
        if index > _STATIC_COUNT:
            name = self._table[index - _STATIC_COUNT - 1][0]
        elif index:
            name = _STATIC[index - 1][0]
        else:
            name, position = _decode_string(block, position)
        value, position = _decode_string(block, position)
        return (name, value), position

    def _insert(self, field: Field) -> None:
        self.changes += 1
        size_bytes = len(field[0]) + len(field[1]) + ENTRY_OVERHEAD_BYTES
        if self._table_bytes + size_bytes > self._max_table_bytes:
            self._evict(self._max_table_bytes - size_bytes)
        if size_bytes <= self._max_table_bytes:
            self._table.appendleft(field)
            self._table_bytes += size_bytes
            if size_bytes > self._largest_bytes:
                self._largest_bytes = size_bytes

    def _evict(self, target_bytes: int) -> None:
        table = self._table
        while table and self._table_bytes > target_bytes:
            name, value = table.pop()
            self._table_bytes -= len(name) + len(value) + ENTRY_OVERHEAD_BYTES

    def _resize(self, block: bytes, position: int) -> int:
        size_bytes = block[position] & 0x1F
        position += 1
        if size_bytes == 0x1F:
            size_bytes, position = _decode_integer(block, position, 0x1F)
        if size_bytes > DEFAULT_TABLE_BYTES:
            raise _compression_error(f"table size {size_bytes} is larger than {DEFAULT_TABLE_BYTES} bytes")
        self.changes += 1
        self._max_table_bytes = size_bytes
        self._evict(size_bytes)
        return position


class BlockCache(Generic[ValueT]):
    """Caches decoded blocks until the dynamic table changes."""

    #: How many blocks are cached; a client sends a handful.
    LIMIT_COUNT: Final = 64
    #: Longer blocks are not cached.
    LIMIT_BYTES: Final = 512

    def __init__(self) -> None:
        self._changes = 0
        self.values: dict[bytes, ValueT] = {}

    def put(self, block: bytes, value: ValueT, changes_before: int, changes: int) -> None:
        """Cache a block that was just decoded, unless it changed the table.

        Args:
            block: as received.
            value: the decoded result.
            changes_before: ``BlockReader.changes`` before decoding.
            changes: ``BlockReader.changes`` after decoding.
        """
        if changes != self._changes:
            self.values.clear()
            self._changes = changes
        if changes == changes_before and len(block) <= self.LIMIT_BYTES:
            if len(self.values) >= self.LIMIT_COUNT:
                self.values.clear()
            self.values[block] = value


def _decode_integer(block: bytes, position: int, value: int) -> tuple[int, int]:
    """Read the rest of an integer whose prefix was full (RFC 7541 section 5.1)."""
    shift = 0
    while True:
        octet = block[position]
        position += 1
        value += (octet & 0x7F) << shift
        if octet < 0x80:
            return value, position
        shift += 7
        if shift > 28:
            raise _compression_error("integer too large")


#: Cache of Huffman-decoded strings: paths, tokens, and timeouts, which clients resend with each request.
_huffman_cache: dict[bytes, bytes] = {}
_DECODED_LIMIT_COUNT: Final = 4096
_DECODED_LIMIT_BYTES: Final = 128


def _decode_string(block: bytes, position: int) -> tuple[bytes, int]:
    octet = block[position]
    size_bytes = octet & 0x7F
    position += 1
    if size_bytes == 0x7F:
        size_bytes, position = _decode_integer(block, position, 0x7F)
    stop = position + size_bytes
    if stop > len(block):
        raise _compression_error("incomplete string")
    text = block[position:stop]
    if octet < 0x80:
        return text, stop
    decoded = _huffman_cache.get(text)
    if decoded is None:
        decoded = decode_huffman(text)
        if size_bytes <= _DECODED_LIMIT_BYTES:
            if len(_huffman_cache) >= _DECODED_LIMIT_COUNT:
                _huffman_cache.clear()
            _huffman_cache[text] = decoded
    return decoded, stop


def _compression_error(reason: str) -> Http2ConnectionError:
    return Http2ConnectionError(ErrorCode.COMPRESSION_ERROR, f"invalid header block: {reason}")


def literal(name: bytes, value: bytes) -> bytes:
    """Encode a field as a literal without indexing, which leaves the dynamic table unchanged."""
    return b"\x00" + _encode_length(len(name)) + name + _encode_length(len(value)) + value


def _encode_length(size_bytes: int) -> bytes:
    return _encode_integer(0, 0x7F, size_bytes)


def _size_update(table_bytes: int) -> bytes:
    """Return an update of the table's size (RFC 7541 section 6.3)."""
    return _encode_integer(0x20, 0x1F, table_bytes)


def _encode_integer(pattern: int, mask: int, value: int) -> bytes:
    """Return an encoded integer whose first byte begins with a pattern (RFC 7541 section 5.1)."""
    if value < mask:
        return bytes((pattern | value,))
    octets = bytearray((pattern | mask,))
    rest = value - mask
    while rest >= 0x80:
        octets.append(rest & 0x7F | 0x80)
        rest >>= 7
    octets.append(rest)
    return bytes(octets)


_GRPC: Final = b"application/grpc"
_GRPC_STATUS: Final = b"grpc-status"
#: Status 200, by its index in the static table.
_STATUS_200: Final = b"\x88"
#: The content-type field with an indexed name.  The first form adds a table entry, the second doesn't.
_NEW_CONTENT_TYPE: Final = b"\x5f" + bytes((len(_GRPC),)) + _GRPC
_PLAIN_CONTENT_TYPE: Final = b"\x0f\x10" + bytes((len(_GRPC),)) + _GRPC
_NEW_OK: Final = b"\x40" + bytes((len(_GRPC_STATUS),)) + _GRPC_STATUS + b"\x010"
_PLAIN_OK: Final = literal(_GRPC_STATUS, b"0")
#: Index of the newest table entry, and of the one before.
_FIRST: Final = b"\xbe"
_SECOND: Final = b"\xbf"
_TABLE_BYTES: Final = (
    len(b"content-type") + len(_GRPC) + len(_GRPC_STATUS) + len(b"0") + 2 * ENTRY_OVERHEAD_BYTES
)


class AnswerHeaders:
    """Encodes the headers of answers; ``content-type`` and ``grpc-status`` get a table entry each.

    Blocks must be sent in the order in which they were requested here.
    """

    __slots__ = (
        "_entry_count",
        "_pending_size_update",
        "_table_bytes",
        "has_cached_blocks",
        "head",
        "head_start",
        "ok",
        "ok_start",
    )

    def __init__(self) -> None:
        #: The smallest table size that the client has asked for.
        self._table_bytes = DEFAULT_TABLE_BYTES
        self._entry_count = 0
        #: A pending update of the table's size, which must be sent in front of the next block.
        self._pending_size_update = b""
        #: Whether every successful answer can use ``head`` and ``ok`` as they are.
        self.has_cached_blocks = False
        self.head = b""
        self.ok = b""
        #: The frame headers for ``head`` and ``ok``, without the stream ID: length, type and flags.
        self.head_start = b""
        self.ok_start = b""

    def resize(self, table_bytes: int) -> None:
        """Apply the table size from the client's settings."""
        if table_bytes < self._table_bytes:
            # The client must be told about the new size (RFC 9113 section 4.3.1).  A larger one isn't used.
            self._table_bytes = table_bytes
            self._pending_size_update = _size_update(table_bytes)
            self.has_cached_blocks = False
            if table_bytes < _TABLE_BYTES:
                self._entry_count = 0

    def next_head(self) -> bytes:
        """Return the block of status 200 with gRPC's content type."""
        if self._table_bytes < _TABLE_BYTES:
            block = _STATUS_200 + _PLAIN_CONTENT_TYPE
        elif self._entry_count == 0:
            self._entry_count = 1
            block = _STATUS_200 + _NEW_CONTENT_TYPE
        else:
            block = _STATUS_200 + (_FIRST if self._entry_count == 1 else _SECOND)
        block = self.plain(block)
        self._cache_blocks()
        return block

    def next_ok(self) -> bytes:
        """Return the trailers of a successful call."""
        if self._table_bytes < _TABLE_BYTES or self._entry_count == 0:
            block = _PLAIN_OK
        elif self._entry_count == 1:
            self._entry_count = 2
            block = _NEW_OK
        else:
            block = _FIRST
        block = self.plain(block)
        self._cache_blocks()
        return block

    def _cache_blocks(self) -> None:
        if self._table_bytes < _TABLE_BYTES:
            self.head, self.ok, self.has_cached_blocks = _STATUS_200 + _PLAIN_CONTENT_TYPE, _PLAIN_OK, True
        elif self._entry_count == 2:
            self.head, self.ok, self.has_cached_blocks = _STATUS_200 + _SECOND, _FIRST, True
        self.head_start = len(self.head).to_bytes(3, "big") + b"\x01\x04"  # HEADERS, END_HEADERS
        self.ok_start = len(self.ok).to_bytes(3, "big") + b"\x01\x05"  # also END_STREAM

    def plain(self, block: bytes) -> bytes:
        """Return ``block``, preceded by the table size update if one is pending."""
        if not self._pending_size_update:
            return block
        block, self._pending_size_update = self._pending_size_update + block, b""
        return block
