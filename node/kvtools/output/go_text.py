"""Formats values like etcdctl: quoted strings, durations, sizes, hexadecimal IDs."""

__all__ = ["duration", "hex_escaped", "quoted", "size"]


class _Escapes(dict[int, str]):
    """A table for ``str.translate``, which learns each character when it first occurs."""

    def __missing__(self, number: int) -> str:
        self[number] = _escaped(number)
        return self[number]


_ESCAPES = _Escapes(
    {ord(plain): f"\\{letter}" for plain, letter in zip('\a\b\f\n\r\t\v"\\', 'abfnrtv"\\', strict=True)}
)


def quoted(data: bytes | str) -> str:
    """Return a Go string literal: printable text unchanged, all other bytes escaped."""
    text = data if isinstance(data, str) else data.decode("utf-8", "surrogateescape")
    is_plain = text.isprintable() and '"' not in text and "\\" not in text
    return f'"{text if is_plain else text.translate(_ESCAPES)}"'


def _escaped(number: int) -> str:
    character = chr(number)
    if 0xDC80 <= number <= 0xDCFF:  # a byte that is not UTF-8, in surrogateescape's form
        return f"\\x{number - 0xDC00:02x}"
    if character.isprintable():
        return character
    if number < 0x80:
        return f"\\x{number:02x}"
    return f"\\u{number:04x}" if number < 0x10000 else f"\\U{number:08x}"


def duration(seconds: float) -> str:
    """Return a duration as Go prints it: ``3.406955ms``, ``1.5s``, ``2m0s``."""
    nanoseconds = round(seconds * 1e9)
    if nanoseconds < 1_000:
        return f"{nanoseconds}ns" if nanoseconds else "0s"
    if nanoseconds < 1_000_000:
        return f"{nanoseconds / 1e3:.6g}µs"
    if nanoseconds < 1_000_000_000:
        return f"{nanoseconds / 1e6:.9g}ms"
    minutes, rest = divmod(nanoseconds, 60 * 1_000_000_000)
    hours, minutes = divmod(minutes, 60)
    text = f"{rest / 1e9:.11g}s"
    if hours:
        return f"{hours}h{minutes}m{text}"
    return f"{minutes}m{text}" if minutes else text


def size(count_bytes: int) -> str:
    """Return a size in decimal units, rounded to two or more digits: ``20 kB``, ``2.1 GB``."""
    if count_bytes < 10:
        return f"{count_bytes} B"
    value = float(count_bytes)
    unit = "B"
    for larger in ("kB", "MB", "GB", "TB", "PB", "EB"):
        if value < 1000:
            break
        value = value / 1000
        unit = larger
    rounded = int(value * 10 + 0.5) / 10
    return f"{rounded:.1f} {unit}" if rounded < 10 else f"{rounded:.0f} {unit}"


def hex_escaped(data: bytes) -> str:
    """Return every byte in the form ``\\x6b``."""
    return "\\x" + data.hex(" ").replace(" ", "\\x") if data else ""
