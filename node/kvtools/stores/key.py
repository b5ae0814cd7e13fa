"""The key of encrypted backups, in the format of age (https://age-encryption.org)."""

from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Self

from kvtools.stores.errors import WrongKeyError

if TYPE_CHECKING:
    from pyrage.x25519 import Identity, Recipient

__all__ = ["Key"]


@dataclass(frozen=True, slots=True)
class Key:
    """Files are encrypted for all keys in ``text``, and any of its secret keys can decrypt them."""

    text: str = field(repr=False)
    identities: "tuple[Identity, ...]" = field(repr=False, compare=False)
    recipients: "tuple[Recipient, ...]" = field(repr=False, compare=False)
    #: Whether files without encryption are read too, as in an archive that got its key later.
    allows_unencrypted: bool = False

    @classmethod
    def parse(cls, text: str, name: str = "the key") -> Self:
        """Read what `age-keygen` writes: secret or public keys, one on each line, and comments."""
        import pyrage

        if "\0" in text:
            raise WrongKeyError(f"{name} is not text in UTF-8; save it in that encoding")
        text = text.replace("\ufeff", "")  # byte order marks, also those of joined files
        identities = []
        recipients = []
        for number, line in enumerate(map(str.strip, text.splitlines()), 1):
            try:
                if line.startswith("age1"):
                    recipients.append(pyrage.x25519.Recipient.from_str(line))
                elif line and not line.startswith("#"):
                    identities.append(pyrage.x25519.Identity.from_str(line))
                    recipients.append(identities[-1].to_public())
            except (pyrage.IdentityError, pyrage.RecipientError):
                problem = f"line {number} of {name} is neither AGE-SECRET-KEY-1... nor age1..."
                raise WrongKeyError(f"{problem}; age-keygen makes a key") from None
        if not recipients:
            raise WrongKeyError(f"{name} is empty; age-keygen makes a key")
        return cls(text, tuple(identities), tuple(recipients))

    @classmethod
    def load(cls, path: Path | str) -> Self:
        if "AGE-SECRET-KEY-1" in str(path):  # The usual error would print the secret.
            raise WrongKeyError("give the name of the key's file, not the key itself")
        try:
            return cls.parse(Path(path).read_text(encoding="utf-8", errors="replace"), str(path))
        except OSError as error:
            raise WrongKeyError(f"the key {path} can't be read: {error.strerror}") from error

    @classmethod
    def generate(cls) -> Self:
        import pyrage

        identity = pyrage.x25519.Identity.generate()
        return cls.parse(f"# public key: {identity.to_public()}\n{identity}\n")
