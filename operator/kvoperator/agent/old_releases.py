"""Finds the snapshots that version 0.1.0 has stored under another name."""

import re

from kvtools.stores import StoreOptions

from kvoperator.agent.errors import AgentError
from kvoperator.agent.places import Place, place_of

__all__ = ["check_former_place", "former_place_of"]


def former_place_of(location: str, options: StoreOptions) -> Place | None:
    """Where version 0.1.0 stored the snapshot for this location, if that was another place.

    It read locations as URLs, so it dropped tabs, line breaks, and everything from the first ``#`` or ``?``.
    """
    former = re.sub(r"[\t\r\n]|[#?].*", "", location, flags=re.DOTALL)
    try:
        return None if former == location else place_of(former, options)
    except AgentError:
        return None


def check_former_place(place: Place, former: Place, sha256: str | None) -> None:
    """Raise AgentError if ``former`` may hold another snapshot.

    Version 0.1.0 wrote many snapshots to the same place, so only the checksum tells them apart.
    """
    problem = f"{place} does not exist. Version 0.1.0 wrote all snapshots with such a name to {former}"
    if sha256 is None:
        raise AgentError(f"{problem}. To restore the last of them, name that file as the source")
    if former.checksum() not in (None, sha256.lower()):
        raise AgentError(f"{problem}, and a later one has overwritten this one")
