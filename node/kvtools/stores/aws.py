"""Finds AWS settings and credentials as `aws` does: in the environment, ~/.aws, single sign-on, and roles."""

import logging
import os
from datetime import UTC, datetime
from functools import cached_property
from typing import Any, Final

from kvtools.stores.credentials import variable
from kvtools.stores.errors import StoreError

__all__ = ["Profile"]

logger = logging.getLogger(__name__)

_FILES: Final = {"AWS_CONFIG_FILE": "~/.aws/config", "AWS_SHARED_CREDENTIALS_FILE": "~/.aws/credentials"}


class Profile:
    """The settings and the identity of the chosen profile.  Raises StoreError if they can't be read."""

    def __init__(self, region: str | None) -> None:
        self._keys = _keys_in_variables()
        self._settings: dict[str, Any] = {}
        self._s3_settings: dict[str, Any] = {}
        # botocore is slow to import.  Skip it if the keys are in the environment and there are no AWS files,
        # as in a pod with a Secret.
        if not self._keys or any(os.path.isfile(_path_of(name)) for name in _FILES):
            try:
                self._read_files()
            except StoreError as error:
                if not self._keys:
                    raise
                logger.warning("%s; only the variables are used", error)
        self.region = (
            region or variable("AWS_REGION", "AWS_DEFAULT_REGION") or self.get("region") or "us-east-1"
        )

    def get(self, name: str) -> str:
        """Return a setting from its variable, or else from the profile."""
        return os.environ.get(f"AWS_{name.upper()}") or str(self._settings.get(name, ""))

    def is_on(self, name: str) -> bool:
        return self.get(name).lower() in ("true", "1", "on", "yes", "y")

    @property
    def endpoint(self) -> str:
        """The address of a store that isn't Amazon's, if one is configured."""
        if self.is_on("ignore_configured_endpoint_urls"):
            return ""
        from_environment = variable("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL")
        return from_environment or self._s3_settings.get("endpoint_url") or self.get("endpoint_url")

    def identity(self) -> dict[str, Any]:
        """Return the arguments of S3Store that say who signs the requests."""
        return self._keys or {"credential_provider": self._credential}

    @cached_property
    def _session(self) -> Any:
        from botocore.session import Session

        return Session()

    def _read_files(self) -> None:
        from botocore.exceptions import BotoCoreError

        for name in _FILES:
            # Fail if a configured file can't be read. botocore would silently skip it, and sign requests with
            # the machine's IAM role instead of the intended identity.
            if (os.environ.get(name) or os.path.exists(_path_of(name))) and not os.access(
                _path_of(name), os.R_OK
            ):
                raise StoreError(f"AWS's file {_path_of(name)} is missing or can't be read")
        try:
            self._settings = self._session.get_scoped_config()
        except BotoCoreError as error:
            raise StoreError(f"AWS's configuration can't be read: {error}") from error
        if section := self._settings.get("services"):
            if (services := self._session.full_config["services"].get(section)) is None:
                raise StoreError(f"AWS's configuration has no section [services {section}]")
            self._s3_settings = services.get("s3") or {}

    def _credential(self) -> dict[str, Any]:
        self._session.set_config_variable("region", self.region)  # for the address of STS
        try:
            credentials = self._session.get_credentials()
            keys = credentials and credentials.get_frozen_credentials()
        except Exception as error:  # botocore passes on the errors of programs, files and parsers
            raise StoreError(f"AWS's credentials can't be read: {error}") from error
        if not keys:
            raise StoreError(
                "there are no credentials for AWS: set AWS_PROFILE, or AWS_ACCESS_KEY_ID and its secret"
            )
        return {
            "access_key_id": keys.access_key,
            "secret_access_key": keys.secret_key,
            "token": keys.token,
            # Report the credentials as already expired, so that obstore (the S3 client) doesn't cache them.
            # They are cached and refreshed by botocore.
            "expires_at": datetime.now(UTC),
        }


def _path_of(name: str) -> str:
    return os.path.expanduser(os.path.expandvars(os.environ.get(name) or _FILES[name]))


def _keys_in_variables() -> dict[str, str]:
    key, secret = variable("AWS_ACCESS_KEY_ID"), variable("AWS_SECRET_ACCESS_KEY")
    if bool(key) != bool(secret):
        raise StoreError("AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY need each other, and only one is set")
    if not key:
        return {}
    token = variable("AWS_SESSION_TOKEN", "AWS_SECURITY_TOKEN")
    return {"access_key_id": key, "secret_access_key": secret} | ({"session_token": token} if token else {})
