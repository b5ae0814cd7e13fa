"""The rules by which a KVUser's mounted Secret completes a client's options.

The kubelet keeps the Secret's files up to date.  Variables keep the values that they had when the container
started.  So if a variable came from that Secret, the file wins.

kvctl's quick way uses this module too, so it imports nothing slow.
"""

import os

FOLDER_VARIABLE = "KVCLUSTER_CREDENTIALS"
DEFAULT_FOLDER = "/etc/kvcluster/client"
#: Of the two users that take turns at having a KVUser's new password during a rotation's grace period.
STAND_IN_SUFFIXES = ("+next", "+next2")
_FILES = {"cacert": "ca.crt", "cert": "tls.crt", "key": "tls.key"}


def completed(endpoints: list[str], options: dict[str, str]) -> tuple[list[str], dict[str, str]]:
    """Take what is missing from the Secret, unless that belongs to other endpoints.  Raises ValueError.

    The options have kvctl's names.
    """
    if (path := folder()) is None:
        return endpoints, options
    listed, name, password = read(path, "endpoints", "username", "password")
    if not applies_to(endpoints, own := split(listed)):
        return endpoints, options
    options, user = options.copy(), options.get("user")
    # During a password rotation, the Secret may name a stand-in (NAME+next) with the new password.
    is_same_user = without_stand_in((user or "").partition(":")[0]) == without_stand_in(name)
    is_from_secret = user in (None, name) or (is_same_user and user == os.environ.get("ETCDCTL_USER"))
    if name and password and is_from_secret and not options.get("password"):
        options |= {"user": name, "password": password}
    for option, entry in _FILES.items():
        file = os.path.join(path, entry)
        is_own = os.path.normpath(options.setdefault(option, file)) == os.path.normpath(file)
        if is_own and not os.path.exists(file):
            del options[option]
    return own if own and not are_explicit(endpoints) else endpoints, options


def applies_to(endpoints: list[str], own: list[str]) -> bool:
    """Whether a Secret that names the endpoints ``own`` is for all of ``endpoints``."""
    wanted, named = ({url.rpartition("://")[2].rstrip("/") for url in urls} for urls in (endpoints, own))
    return not own or wanted <= named


def are_explicit(endpoints: list[str]) -> bool:
    return endpoints not in ([], split(os.environ.get("ETCDCTL_ENDPOINTS")))


def without_stand_in(user: str) -> str:
    """Return the KVUser's own user name, if ``user`` is one of its stand-ins."""
    return next((user.removesuffix(suffix) for suffix in STAND_IN_SUFFIXES if user.endswith(suffix)), user)


def folder() -> str | None:
    named = os.environ.get(FOLDER_VARIABLE)
    if os.path.isdir(named or DEFAULT_FOLDER):
        return named or DEFAULT_FOLDER
    if named:
        raise ValueError(f"{FOLDER_VARIABLE} names {named}, which is not a folder")
    return None


def read(path: str, *names: str) -> list[str]:
    """Return the contents of files, all from one version of the Secret.  A missing file counts as empty."""
    while True:
        version = _version(path)
        texts = [_text(os.path.join(path, name)) for name in names]
        if _version(path) == version:
            return texts


def split(text: str | None) -> list[str]:
    return (text or "").replace(",", " ").split()


def _version(path: str) -> str:
    """The kubelet replaces all files at once, by pointing this link at a new folder."""
    try:
        return os.readlink(os.path.join(path, "..data"))
    except OSError:
        return ""


def _text(path: str) -> str:
    try:
        with open(path, encoding="utf-8") as file:
            return file.read().removeprefix("\ufeff").rstrip("\r\n")
    except FileNotFoundError:
        return ""
    except (OSError, UnicodeError) as error:
        raise ValueError(f"can't read {path}: {error}") from None
