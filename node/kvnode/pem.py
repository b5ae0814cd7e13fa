"""Reads certificates and keys in the forms in which tools and editors save them.

Members, clients and the operator share this reader, so that they all find the same CAs in a file.
"""

import base64
import re
from collections.abc import Iterator

__all__ = [
    "CERTIFICATE_LABELS",
    "MAX_SIGNATURE_CHECKS",
    "blocks",
    "certificates_in",
    "keys_in",
    "needs_password",
    "plain_certificates",
    "plain_key",
]

#: One check of a certificate's signature can take 15 ms, so a search for issuers makes no more than these.
MAX_SIGNATURE_CHECKS = 32
#: A block starts a line, so one that is commented out doesn't count.
_BLOCK = re.compile(r"^-----BEGIN ([A-Z0-9 ]+)-----([^-]*(?:-(?!----)[^-]*)*)-----END \1-----", re.M)
CERTIFICATE_LABELS = ("CERTIFICATE", "X509 CERTIFICATE", "TRUSTED CERTIFICATE")
#: DER starts with a SEQUENCE tag and, for more than 127 bytes of content, a long-form length.
_DER_STARTS = (b"\x30\x81", b"\x30\x82", b"\x30\x83", b"\x30\x84")


def blocks(content: bytes, der_label: str) -> Iterator[tuple[str, bytes]]:
    """Yield the label and the data of each PEM block; a damaged one has no data.

    Content in DER is one block with ``der_label``.
    """
    if content.startswith(_DER_STARTS):
        yield der_label, content
        return
    # Files that were joined may lack the line break between them.
    for label, body in _BLOCK.findall(_text(content).replace("----------BEGIN", "-----\n-----BEGIN")):
        lines = (line for line in body.splitlines() if ":" not in line)  # without headers
        try:
            yield label, base64.b64decode("".join("".join(lines).split()), validate=True)
        except ValueError:
            yield label, b""


def certificates_in(content: bytes) -> list[bytes]:
    """Return each certificate as DER."""
    return [data for _, data in _certificates(content)]


def plain_certificates(content: bytes) -> list[bytes]:
    """Return each certificate as PEM that every library reads."""
    return [_encode(label, data) for label, data in _certificates(content)]


def keys_in(content: bytes) -> list[bytes]:
    """Return each private key as DER."""
    return [data for label, data in blocks(content, "PRIVATE KEY") if label.endswith("PRIVATE KEY") and data]


def plain_key(content: bytes) -> bytes:
    """Return the first private key as PEM that every library reads, or ``b""``."""
    keys = keys_in(content)
    return _encode(_key_label(keys[0]), keys[0]) if keys else b""


def needs_password(content: bytes) -> bool:
    return bool(re.search("BEGIN ENCRYPTED PRIVATE KEY|Proc-Type: 4,ENCRYPTED", _text(content)))


def _text(content: bytes) -> str:
    # Joined files have several byte order marks.
    text = content.decode(errors="replace").replace("\ufeff", "")
    return re.sub(r"(?m)^[ \t]*#.*", "", text)


def _certificates(content: bytes) -> Iterator[tuple[str, bytes]]:
    found = blocks(content, "CERTIFICATE")
    return ((label, data) for label, data in found if label in CERTIFICATE_LABELS and data)


def _key_label(key: bytes) -> str:
    """Return the label that fits a key's encoding.  Go ignores the label, so some tools write a wrong one."""
    head_bytes = 2 + (key[1] & 0x7F if key[1:2] > b"\x7f" else 0)
    # The type of the field after the version tells the three encodings apart.
    kind = key[head_bytes + 3 : head_bytes + 4]
    return {b"\x02": "RSA PRIVATE KEY", b"\x04": "EC PRIVATE KEY"}.get(kind, "PRIVATE KEY")


def _encode(label: str, data: bytes) -> bytes:
    body = "\n".join(re.findall(".{1,64}", base64.b64encode(data).decode()))
    return f"-----BEGIN {label}-----\n{body}\n-----END {label}-----\n".encode()
