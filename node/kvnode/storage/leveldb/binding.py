"""Finds plyvel under any of its names.  The tools work without it until they open a data directory."""

from typing import Any, Final

from kvnode.system import UnsupportedSystemError, require_member_support

__all__ = ["plyvel", "require_leveldb"]


def _load() -> Any:
    try:
        import plyvel_next
    except ImportError:
        import plyvel

        return plyvel
    return plyvel_next


def _load_if_installed() -> Any:
    try:
        return _load()
    except ImportError:
        return None


plyvel: Final = _load_if_installed()


def require_leveldb() -> None:
    """Raise `UnsupportedSystemError` unless this installation can open data directories."""
    require_member_support()
    if plyvel is None:
        try:
            _load()
        except ImportError as error:
            raise UnsupportedSystemError(
                f"members and their data directories need LevelDB ({error}); use Python 3.11 to 3.14,"
                " or install a C++ compiler and LevelDB's headers, and run: pip install plyvel"
            ) from error
