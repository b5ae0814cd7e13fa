"""A mock of S3, Google Cloud Storage and Azure Blob, with the rules and faults that real ones have."""

import base64
import hashlib
import json
import os
import re
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, unquote
from xml.sax.saxutils import escape

import pytest

BUCKET = "backups"
_DATE = "Sat, 01 Jan 2022 00:00:00 GMT"
_GOOGLE = {"private_key": "", "private_key_id": "", "client_email": "", "disable_oauth": True}
CREDENTIALS = {
    "AWS_ACCESS_KEY_ID": "id",
    "AWS_SECRET_ACCESS_KEY": "secret",
    "GOOGLE_SERVICE_ACCOUNT_KEY": json.dumps(_GOOGLE),
    "AZURE_STORAGE_ACCOUNT_NAME": "account",
    "AZURE_STORAGE_ACCOUNT_KEY": "c2VjcmV0",
}


def use_dummy_credentials(monkeypatch: pytest.MonkeyPatch) -> None:
    """Without credentials, a cloud's library would ask the machine's metadata address."""
    for name in [name for name in os.environ if name.startswith(("AWS_", "GOOGLE_", "AZURE_"))]:
        monkeypatch.delenv(name)
    for name, value in CREDENTIALS.items():
        monkeypatch.setenv(name, value)
    for name in ("AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"):  # The developer's may name an endpoint.
        monkeypatch.setenv(name, os.devnull)


class MockBucket(ThreadingHTTPServer):
    """Has the one bucket ``BUCKET``. It checks no signatures."""

    url = ""
    is_r2 = False
    """Parts must have one size, and no SHA-256 checksum."""
    is_locked = False
    """Object Lock: uploads need a checksum, and nothing can be deleted."""
    may_list = True
    may_read = True
    listable = ""
    """Listings outside this prefix are denied."""
    region = "us-east-1"
    cut_after = 0
    """If set, each download breaks after so many bytes."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.files: dict[str, bytes] = {}
        self.uploads: dict[str, dict[str, bytes]] = {}
        self.sent_bytes = 0
        self.authorization = ""

    def handle_error(self, request: object, client_address: object) -> None:
        """Clients may hang up."""


class _Handler(BaseHTTPRequestHandler):
    server: MockBucket

    def log_message(self, *_: object) -> None:
        """Keep the tests' output short."""

    def answer(self, status: int, body: bytes = b"", **headers: str) -> None:
        self.send_response(status)
        usual = {"ETag": '"1"', "Last-Modified": _DATE, "x-amz-bucket-region": self.server.region}
        for name, value in {**usual, "Content-Length": str(len(body)), **headers}.items():
            self.send_header(name.replace("_", "-"), value)
        self.end_headers()
        if self.command != "HEAD":
            body = body[: self.server.cut_after or None]
            self.server.sent_bytes += len(body)
            self.wfile.write(body)

    def refuse(self, status: int, code: str, message: str = "No") -> None:
        self.answer(status, f"<Error><Code>{code}</Code><Message>{message}</Message></Error>".encode())

    def serve(self) -> None:
        mock = self.server
        path, _, text = self.path.partition("?")
        bucket, _, key = unquote(path)[1:].partition("/")
        query = dict(parse_qsl(text, keep_blank_values=True))
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        mock.authorization = self.headers.get("Authorization", "")
        if mock.authorization.startswith("AWS4") and f"/{mock.region}/" not in mock.authorization:
            self.refuse(301, "PermanentRedirect")
        elif bucket != BUCKET:
            self.refuse(404, "NoSuchBucket")
        elif query.get("comp") == "batch":
            self.delete_blob(unquote(re.findall(rf"DELETE /{BUCKET}/(\S+)", body.decode())[0]))
        elif not key:
            self.list(query)
        elif self.command in ("GET", "HEAD"):
            self.download(key)
        elif self.command != "DELETE":
            self.upload(key, query, body)
        elif "uploadId" in query:
            mock.uploads.pop(key, None)
            self.answer(204)
        elif mock.is_locked:
            self.refuse(403, "AccessDenied", "The object is locked")
        else:
            mock.files.pop(key, None)
            self.answer(204)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = serve  # noqa: N815

    def list(self, query: dict[str, str]) -> None:
        if not query.get("prefix", "").startswith(self.server.listable):
            self.refuse(403, "AccessDenied")
            return
        blob = "<Blob><Name>{}</Name><Properties><Content-Length>{}</Content-Length><Content-Type/>"
        blob += f"<Last-Modified>{_DATE}</Last-Modified></Properties></Blob>"
        item = "<Contents><Key>{}</Key><Size>{}</Size>"
        item += "<LastModified>2022-01-01T00:00:00Z</LastModified></Contents>"
        item, whole = (blob, "<R><Blobs>{}</Blobs></R>") if "comp" in query else (item, "<R>{}</R>")
        files = [one for one in self.server.files.items() if one[0].startswith(query.get("prefix", ""))]
        self.answer(200, whole.format("".join(item.format(escape(k), len(v)) for k, v in files)).encode())

    def delete_blob(self, key: str) -> None:
        status = "404 Not Found" if self.server.files.pop(key, None) is None else "202 Accepted"
        text = f"--b\r\nContent-ID: 0\r\n\r\nHTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n--b--\r\n"
        self.answer(202, text.encode(), Content_Type="multipart/mixed; boundary=b")

    def download(self, key: str) -> None:
        content = self.server.files.get(key)
        if not self.server.may_read:
            self.refuse(403, "AccessDenied")
        elif content is None:
            self.refuse(*((404, "NoSuchKey") if self.server.may_list else (403, "AccessDenied")))
        elif wanted := re.match(r"bytes=(\d+)-", self.headers.get("Range", "")):
            span = f"bytes {wanted[1]}-{len(content) - 1}/{len(content)}"
            self.answer(206, content[int(wanted[1]) :], Content_Range=span)
        else:
            self.answer(200, content)

    def upload(self, key: str, query: dict[str, str], body: bytes) -> None:
        mock, checksum = self.server, self.headers.get("x-amz-checksum-sha256")
        part = query.get("partNumber") or query.get("blockid")
        if "uploads" in query:
            mock.uploads[key] = {}
            self.answer(200, b"<R><UploadId>1</UploadId></R>")
        elif self.command == "POST" or query.get("comp") == "blocklist":
            uploaded = mock.uploads.pop(key)
            parts = [
                uploaded[name] for name in re.findall(r"<(?:PartNumber|Uncommitted)>([^<]+)", body.decode())
            ]
            if mock.is_r2 and len({len(one) for one in parts[:-1]}) > 1:
                return self.refuse(400, "InvalidPart")
            mock.files[key] = b"".join(parts)
            self.answer(200, b"<R><ETag>1</ETag></R>")
        elif mock.is_locked and checksum != base64.b64encode(hashlib.sha256(body).digest()).decode():
            self.refuse(400, "InvalidRequest", "Object Lock needs Content-MD5 or x-amz-checksum- headers")
        elif mock.is_r2 and part and checksum:
            self.refuse(501, "NotImplemented")
        elif "partNumber" in query:
            # A part that was on its way when the upload was aborted doesn't begin the upload again.
            if (begun := mock.uploads.get(key)) is None:
                return self.refuse(404, "NoSuchUpload")
            begun[part] = body
            self.answer(200)
        elif part:
            mock.uploads.setdefault(key, {})[part] = body
            self.answer(200)
        else:
            mock.files[key] = body
            self.answer(200)
        return None


@contextmanager
def mock_bucket(tls: ssl.SSLContext | None = None) -> Iterator[MockBucket]:
    with MockBucket() as server:
        if tls is not None:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        server.url = f"{'https' if tls else 'http'}://127.0.0.1:{server.server_port}"
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield server
        finally:
            server.shutdown()
            thread.join()
