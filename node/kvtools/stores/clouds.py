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

from kvtools.stores.aws import Profile
from kvtools.stores.base import StoreOptions
from kvtools.stores.credentials import azure_settings, google_settings
from kvtools.stores.errors import StoreError

__all__ = ["Client", "connect", "region_of"]

Client = S3Store | GCSStore | AzureStore


def connect(scheme: str, bucket: str, options: StoreOptions, *, root: str, has_checksums: bool) -> Client:
    """Return the client for a bucket.

    ``root`` and ``has_checksums`` are only for S3. ``root`` is a prefix for all keys, and ``has_checksums``
    sends a SHA-256 with each upload.
    """
    profile = Profile(options.region) if scheme == "s3" else None
    client_options: Any = {
        "allow_http": True,
        "connect_timeout": "10s",
        "read_timeout": "120s",
        "timeout": "1h",
    }
    if authorities := _ca_certificates(options, profile):
        client_options["root_certificate"] = authorities
    backoff = {"init_backoff": timedelta(seconds=0.2), "max_backoff": timedelta(seconds=10), "base": 2}
    retry = {"max_retries": options.retries, "retry_timeout": timedelta(minutes=5), "backoff": backoff}
    store_arguments: Any = {"client_options": client_options, "retry_config": retry}
    endpoint = options.endpoint and _validated_endpoint(options.endpoint)
    if scheme == "gs":
        store_arguments |= {"base_url": endpoint} if endpoint else {}
        return GCSStore(bucket, **store_arguments | google_settings())
    if profile is None:  # Azure
        store_arguments |= azure_settings()
        if address := endpoint or store_arguments.get("endpoint"):
            store_arguments["endpoint"] = _validated_endpoint(address)
        return AzureStore(bucket, **store_arguments)
    store_arguments |= profile.identity()
    if has_checksums:
        store_arguments["checksum_algorithm"] = "SHA256"
    url = _s3_url(bucket, options, profile) + (f"/{quote(root)}" if root else "")
    # `url` already contains the bucket, in its host or its path.  The virtual-hosted option only keeps
    # obstore from appending the bucket again.  Bulk deletes are off, because some S3-compatible stores lack
    # them.
    store_arguments |= {"virtual_hosted_style_request": True, "disable_bulk_delete": True}
    return S3Store(bucket, endpoint=url, aws_endpoint_url_s3=url, region=profile.region, **store_arguments)


def region_of(bucket: str, options: StoreOptions) -> str | None:
    """The region of an S3 bucket, if it isn't the configured one. The request needs no credentials."""
    profile = Profile(options.region)
    url = urlsplit(_s3_url(bucket, options, profile))
    try:
        connection = http.client.HTTPConnection(url.netloc, timeout=10)
        if url.scheme == "https":
            context = ssl.create_default_context()
            context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # Accept the same certificates as obstore.
            if authorities := _ca_certificates(options, profile):
                context.load_verify_locations(cadata=authorities)
            connection = http.client.HTTPSConnection(url.netloc, timeout=10, context=context)
        with closing(connection):
            connection.request("HEAD", url.path or "/")
            region = connection.getresponse().getheader("x-amz-bucket-region", "")
    except (OSError, http.client.HTTPException):
        return None
    return region if re.fullmatch(r"[\w-]+", region) and region != profile.region else None


def _s3_url(bucket: str, options: StoreOptions, profile: Profile) -> str:
    if not re.fullmatch(r"[\w.:-]+", bucket, re.ASCII):
        raise StoreError(f"{bucket!r} is not the name of a bucket")
    custom_endpoint = options.endpoint or profile.endpoint
    region = profile.region
    service = "s3-fips" if profile.is_on("use_fips_endpoint") else "s3"
    service += ".dualstack" if profile.is_on("use_dualstack_endpoint") else ""
    domain = {"cn": "amazonaws.com.cn", "eusc": "amazonaws.eu"}.get(region.partition("-")[0], "amazonaws.com")
    amazon = f"https://{service}.{region}.{domain}"
    endpoint = _validated_endpoint(custom_endpoint or amazon)
    wants_virtual_host = options.addressing_style == "virtual" or (
        options.addressing_style == "auto" and not custom_endpoint
    )
    is_ip_address = re.fullmatch(r"[\d.]+|.*:.*", urlsplit(endpoint).hostname or "")
    if wants_virtual_host and not is_ip_address and re.fullmatch(r"[a-z0-9-]+", bucket):
        return endpoint.replace("://", f"://{bucket}.", 1)
    return f"{endpoint}/{bucket}"


def _validated_endpoint(endpoint: str) -> str:
    if not re.fullmatch(r"https?://([\w.-]+|\[[0-9a-f:]+\])(:\d{1,5})?(/[\w./~%-]*)?", endpoint, re.I | re.A):
        raise StoreError(f"the endpoint {endpoint!r} must be a URL such as https://host:port")
    return endpoint.rstrip("/")


def _ca_certificates(options: StoreOptions, profile: Profile | None) -> str | None:
    text = os.environ.get("KV_STORE_CA")
    name = "$KV_STORE_CA"
    bundle = profile.get("ca_bundle") if profile else os.environ.get("AWS_CA_BUNDLE")
    if path := options.ca_file or (None if text else bundle):
        try:
            text = Path(path).read_text(errors="replace")
            name = str(path)
        except OSError as error:
            raise StoreError(f"the store's CA {path} can't be read: {error.strerror}") from error
    if text and "-----BEGIN CERTIFICATE-----" not in text:
        raise StoreError(f"the store's CA in {name} has no certificate in PEM format")
    return text
