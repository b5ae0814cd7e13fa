"""Limits that apply to every connection of a server."""

from dataclasses import dataclass

__all__ = ["Limits"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """Sizes, counts and times that limit clients."""

    max_message_bytes: int
    """Largest request message."""
    max_concurrent_streams: int = 10_000
    """Maximum number of open streams per connection.  Further streams are refused."""
    max_short_calls: int = 10_000
    """A client is offered this many streams beyond its lasting ones, and holds further calls back."""
    stream_window_bytes: int = 512 * 1024
    """A stream's flow-control window; large enough for the bandwidth of a local network."""
    connection_window_bytes: int = 4 * 2**20
    max_header_list_bytes: int = 64 * 1024
    """Size of one request's header fields; the largest is usually a token of a few KiB."""
    write_buffer_bytes: int = 128 * 1024
    """If a slow client has more than this to read, further answers are held back."""
    ping_min_interval_s: float = 5.0
    """Without TLS, a client that pings more often while nothing is sent to it gets a strike."""
    max_ping_strikes: int = 2
    keepalive_interval_s: float = 7200.0
    """Ping a client that was silent for this long.  0 means never."""
    keepalive_timeout_s: float = 20.0
    undecided_timeout_s: float = 120.0
    """Close a connection if the client hasn't shown its protocol after this time (grpc-go's default)."""
    max_age_s: float = 0.0
    """Ask a client to connect again after this time, ± 10 %.  0 means never."""
