"""Errors of stores. Each text names the file and the cause."""

__all__ = ["DamagedError", "DeniedError", "MissingError", "StoreError", "WrongKeyError"]


class StoreError(Exception):
    """A store or a file in it can't be used."""


class MissingError(StoreError):
    """The file does not exist."""


class DeniedError(StoreError):
    """The credentials, the file's permissions or a lock forbid it."""


class DamagedError(StoreError):
    """A compressed or encrypted file was changed or cut off."""


class WrongKeyError(StoreError):
    """The key is invalid, or the file is encrypted with another one."""
