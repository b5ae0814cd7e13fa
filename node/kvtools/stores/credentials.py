"""Finds the credentials for Azure Blob and Google Cloud Storage.

obstore, the client library, supports only some of the usual ways to configure credentials.  It silently
ignores the others, and uses the machine's identity instead.  This module translates those settings into
obstore's arguments where possible, and otherwise raises an error.
"""

import json
import os
import re
from pathlib import Path
from typing import Final

from kvtools.stores.errors import StoreError

__all__ = ["azure_settings", "google_settings", "variable"]

#: Suffixes of the AZURE_STORAGE_* and GOOGLE_* variables that obstore reads itself.  If any is set, this
#: module doesn't look for other credentials.
_AZURE_SECRETS: Final = ("ACCESS_KEY", "MASTER_KEY", "SAS_KEY", "SAS_TOKEN", "TOKEN")
_GOOGLE_SECRETS: Final = (
    "SERVICE_ACCOUNT",
    "SERVICE_ACCOUNT_KEY",
    "SERVICE_ACCOUNT_PATH",
    "BEARER_TOKEN",
    "SKIP_SIGNATURE",
)


def variable(*names: str) -> str:
    """Return the first of these variables that has a value, or ""."""
    for name in names:
        # A Secret that was made with `echo` ends with a line break, which is not part of the value.
        if value := os.environ.get(name, "").strip():
            if not re.fullmatch(r"[ -~]*", value):
                raise StoreError(
                    f"{name} is not plain text. In a Secret's data, it must be encoded with base64"
                )
            return value
    return ""


def azure_settings() -> dict[str, str]:
    """Return the arguments of AzureStore for the account and its secret."""
    account = variable("AZURE_STORAGE_ACCOUNT_NAME", "AZURE_STORAGE_ACCOUNT")
    settings = {"account_name": account, "account_key": variable("AZURE_STORAGE_ACCOUNT_KEY")}
    if not (settings["account_key"] or variable(*(f"AZURE_STORAGE_{name}" for name in _AZURE_SECRETS))):
        if text := variable("AZURE_STORAGE_CONNECTION_STRING"):
            settings = _parse_connection_string(text, account)
        elif key := variable("AZURE_STORAGE_KEY"):
            settings["account_key"] = key
        else:
            _check_azure_login()
    return {name: value for name, value in settings.items() if value}


def google_settings() -> dict[str, str]:
    """Return the arguments of GCSStore for the file with the application's default credentials."""
    if any(os.environ.get(f"GOOGLE_{name}") for name in _GOOGLE_SECRETS):
        return {}
    folder = os.environ.get("CLOUDSDK_CONFIG") or os.path.expanduser("~/.config/gcloud")
    configured_path = os.environ.get("GOOGLE_APPLICATION_CREDENTIALS")
    path = configured_path or f"{folder}/application_default_credentials.json"
    if not (configured_path or os.path.exists(path)):
        return {}
    try:
        kind = json.loads(Path(path).read_bytes())["type"]
    except OSError as error:
        raise StoreError(f"Google's credentials in {path} can't be read: {error.strerror}") from error
    except (ValueError, KeyError, TypeError):
        raise StoreError(f"{path} is not a JSON file with Google's credentials") from None
    if kind not in ("service_account", "authorized_user"):
        raise StoreError(
            f"Google's credentials in {path} are of the type {kind}, which is not supported."
            " Use a service account's key, or `gcloud auth application-default login`"
        )
    return {"application_credentials": path}


def _parse_connection_string(text: str, named_account: str) -> dict[str, str]:
    pairs = (part.strip().partition("=") for part in text.split(";"))
    parts = {name.lower(): value for name, _, value in pairs}
    endpoint = parts.get("blobendpoint", "")
    in_endpoint = re.match(r"https?://(\w+)\.blob\.", endpoint)
    account = parts.get("accountname") or (in_endpoint[1] if in_endpoint else named_account)
    key, signature = parts.get("accountkey", ""), parts.get("sharedaccesssignature", "")
    if not (account and (key or signature)):
        raise StoreError(
            "AZURE_STORAGE_CONNECTION_STRING needs AccountName, and AccountKey or SharedAccessSignature"
        )
    if named_account not in ("", account):
        raise StoreError(f"AZURE_STORAGE_CONNECTION_STRING is for the account {account}, not {named_account}")
    if not endpoint and (suffix := parts.get("endpointsuffix")):
        endpoint = f"{parts.get('defaultendpointsprotocol', 'https')}://{account}.blob.{suffix}"
    return {"account_name": account, "account_key": key, "sas_key": signature, "endpoint": endpoint}


def _check_azure_login() -> None:
    def has(*names: str) -> bool:
        return any(os.environ.get(f"AZURE_{infix}{name}") for name in names for infix in ("", "STORAGE_"))

    if has("CLIENT_SECRET", "FEDERATED_TOKEN_FILE"):
        if not (has("CLIENT_ID") and has("TENANT_ID", "AUTHORITY_ID")):
            raise StoreError("a client secret or federated token needs AZURE_CLIENT_ID and AZURE_TENANT_ID")
    elif has("CLIENT_CERTIFICATE_PATH", "USERNAME") and not has("USE_AZURE_CLI"):
        raise StoreError(
            "AZURE_CLIENT_CERTIFICATE_PATH and AZURE_USERNAME are not supported."
            " Run `az login` with them, and set AZURE_USE_AZURE_CLI=true"
        )
