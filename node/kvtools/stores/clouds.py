"""Makes obstore's client for each cloud."""

import http.client
import os
import re
import ssl
from contextlib import closing
from datetime import timedelta
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlsplit

from obstore.store import AzureStore, GCSStore, S3Store

from kvtools.stores.base import StoreOptions
from kvtools.stores.errors import StoreError

__all__ = ["Client", "connect", "region_of"]

Client = S3Store | GCSStore | AzureStore


def connect(scheme: str, bucket: str, options: StoreOptions, *, root: str, has_checksums: bool) -> Client:
    """``root`` and ``has_checksums`` are only for S3: the start of all keys, and SHA-256 for each upload."""
    client: Any = {"allow_http": True, "connect_timeout": "10s", "read_timeout": "120s", "timeout": "1h"}
    if authorities := _authorities(options):
        client["root_certificate"] = authorities
    backoff = {"init_backoff": timedelta(seconds=0.2), "max_backoff": timedelta(seconds=10), "base": 2}
    retry = {"max_retries": options.retries, "retry_timeout": timedelta(minutes=5), "backoff": backoff}
    common: Any = {"client_options": client, "retry_config": retry}
    endpoint = options.endpoint and _checked(options.endpoint)
    if scheme == "gs":
        common |= {"base_url": endpoint} if endpoint else {}
        return GCSStore(bucket, **common)
    if scheme == "az":
        common |= _variables(
            account_name="AZURE_STORAGE_ACCOUNT_NAME", account_key="AZURE_STORAGE_ACCOUNT_KEY"
        )
        common |= {"endpoint": endpoint} if endpoint else {}
        return AzureStore(bucket, **common)
    common |= _variables(
        access_key_id="AWS_ACCESS_KEY_ID",
        secret_access_key="AWS_SECRET_ACCESS_KEY",
        session_token="AWS_SESSION_TOKEN",
    )
    if has_checksums:
        common["checksum_algorithm"] = "SHA256"
    url = _s3_url(bucket, options) + (f"/{quote(root)}" if root else "")
    # To obstore, "virtual" only means that the endpoint names the bucket. Not every store deletes in bulk.
    common |= {"virtual_hosted_style_request": True, "disable_bulk_delete": True}
    return S3Store(bucket, endpoint=url, aws_endpoint_url_s3=url, region=_region(options), **common)


def region_of(bucket: str, options: StoreOptions) -> str | None:
    """The region of an S3 bucket, if it isn't the assumed one. S3 tells it to anybody."""
    url = urlsplit(_s3_url(bucket, options))
    try:
        connection = http.client.HTTPConnection(url.netloc, timeout=10)
        if url.scheme == "https":
            context = ssl.create_default_context()
            if authorities := _authorities(options):
                context.load_verify_locations(cadata=authorities)
            connection = http.client.HTTPSConnection(url.netloc, timeout=10, context=context)
        with closing(connection):
            connection.request("HEAD", url.path or "/")
            region = connection.getresponse().getheader("x-amz-bucket-region", "")
    except (OSError, http.client.HTTPException):
        return None
    return region if re.fullmatch(r"[\w-]+", region) and region != _region(options) else None


def _region(options: StoreOptions) -> str:
    return (
        options.region or os.environ.get("AWS_REGION") or os.environ.get("AWS_DEFAULT_REGION") or "us-east-1"
    )


def _s3_url(bucket: str, options: StoreOptions) -> str:
    if not re.fullmatch(r"[\w.:-]+", bucket, re.ASCII):
        raise StoreError(f"{bucket!r} is not the name of a bucket")
    own = options.endpoint or os.environ.get("AWS_ENDPOINT_URL_S3") or os.environ.get("AWS_ENDPOINT_URL")
    region = _region(options)
    amazon = f"https://s3.{region}.amazonaws.com{'.cn' if region.startswith('cn-') else ''}"
    endpoint = _checked(own or amazon)
    is_wanted = options.addressing_style == "virtual" or (options.addressing_style == "auto" and not own)
    is_address = re.fullmatch(r"[\d.]+|.*:.*", urlsplit(endpoint).hostname or "")
    if is_wanted and not is_address and re.fullmatch(r"[a-z0-9-]+", bucket):
        return endpoint.replace("://", f"://{bucket}.", 1)
    return f"{endpoint}/{bucket}"


def _checked(endpoint: str) -> str:
    if not re.fullmatch(r"https?://([\w.-]+|\[[0-9a-f:]+\])(:\d{1,5})?(/[\w./~%-]*)?", endpoint, re.I | re.A):
        raise StoreError(f"the endpoint {endpoint!r} must be a URL such as https://host:port")
    return endpoint.rstrip("/")


def _variables(**names: str) -> dict[str, str]:
    """A Secret that was made with `echo` ends with a line break, which is no part of the value."""
    for name in names.values():
        if not re.fullmatch(r"[ -~]*", os.environ.get(name, "").strip()):
            raise StoreError(f"{name} is not plain text. In a Secret's data, it must be encoded with base64")
    return {option: value for option, name in names.items() if (value := os.environ.get(name, "").strip())}


def _authorities(options: StoreOptions) -> str | None:
    text, name = os.environ.get("KV_STORE_CA"), "$KV_STORE_CA"
    if path := options.ca_file or (None if text else os.environ.get("AWS_CA_BUNDLE")):
        try:
            text, name = Path(path).read_text(errors="replace"), str(path)
        except OSError as error:
            raise StoreError(f"the store's CA {path} can't be read: {error.strerror}") from error
    if text and "-----BEGIN CERTIFICATE-----" not in text:
        raise StoreError(f"the store's CA in {name} has no certificate in PEM format")
    return text
