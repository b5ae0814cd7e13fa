"""Errors of backups."""

__all__ = ["BackupError", "DamagedFileError", "ForeignArchiveError"]


class BackupError(Exception):
    """A backup, restore or verification has failed.  The message says why."""


class ForeignArchiveError(BackupError):
    """The archive belongs to another cluster or version, so trying again is of no use."""


class DamagedFileError(BackupError):
    """A file of the archive is damaged or missing, or can't be decrypted."""

    def __init__(self, name: str, message: str) -> None:
        super().__init__(message)
        #: The segment or the manifest that can't be used.
        self.name = name
