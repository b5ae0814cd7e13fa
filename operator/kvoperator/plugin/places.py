"""Turns a URL and options into the ``target`` of a KVSnapshot."""

from collections.abc import Callable
from functools import wraps
from typing import Any, Final

import click

from kvoperator.model.places import SCHEMES
from kvoperator.plugin.kubectl import Json

__all__ = ["with_place"]

_URL_FORMS: Final = (
    "pvc://NAME/FOLDER, s3://BUCKET/FOLDER, gs://BUCKET/FOLDER or az://ACCOUNT/CONTAINER/FOLDER"
)
_FIELDS: Final = {
    "credentials_secret": "credentialsSecretName",
    "ca_secret": "caSecretName",
    "proxy_secret": "proxySecretName",
    "store_endpoint": "endpoint",
    "store_region": "region",
}


def with_place(flag: str, text: str) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Add the URL option ``flag`` and the store options to a command.

    The command receives them as one argument, ``place``, which is None if ``flag`` isn't given.
    """

    def decorate(command: Callable[..., None]) -> Callable[..., None]:
        @click.option(flag, "url", metavar="URL", help=f"{text}: {_URL_FORMS}.")
        @click.option("--credentials-secret", metavar="NAME", help="Secret with the store's credentials.")
        @click.option("--ca-secret", metavar="NAME", help="Secret with the store's private CA.")
        @click.option("--proxy-secret", metavar="NAME", help="Secret with the HTTPS_PROXY for the store.")
        @click.option(
            "--store-endpoint", metavar="URL", help="Address of the store, if it isn't the cloud's own."
        )
        @click.option("--store-region", metavar="REGION", help="Region of the bucket in S3.")
        @click.option("--encryption-secret", metavar="NAME", help='Secret whose entry "key" is an age key.')
        @wraps(command)
        def wrapper(url: str | None, encryption_secret: str | None, **rest: Any) -> None:
            store_options = {field: value for name, field in _FIELDS.items() if (value := rest.pop(name))}
            if url is None and (store_options or encryption_secret):
                raise click.UsageError(f"the options about a store need {flag}")
            place = None if url is None else _place(flag, url, store_options)
            if place and encryption_secret:
                place["encryption"] = {"secretName": encryption_secret}
            command(place=place, **rest)

        return wrapper

    return decorate


def _place(flag: str, url: str, store_options: Json) -> Json:
    scheme, _, rest = url.partition("://")
    kind = next((kind for kind, known in SCHEMES.items() if known == scheme), "")
    fields = {"pvc": ["claimName", "path"], "azure": ["account", "container", "prefix"]}.get(
        kind, ["bucket", "prefix"]
    )
    place = {
        field: part
        for field, part in zip(fields, rest.strip("/").split("/", len(fields) - 1), strict=False)
        if part
    }
    if not kind or not set(fields[:-1]) <= set(place):
        raise click.UsageError(f"{flag} must be {_URL_FORMS}, and not {url!r}")
    if (kind == "pvc" and store_options) or (kind != "s3" and "region" in store_options):
        raise click.UsageError(
            f"{scheme}:// takes no {'options about a store' if kind == 'pvc' else 'region'}"
        )
    return {kind: place | store_options}
