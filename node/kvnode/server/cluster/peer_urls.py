"""Tells the administrator if a member advertises other peer URLs than the membership has for it.

Members dial only the URLs in the membership.  If they followed whatever a caller advertises, a copy of a
stopped member could take its place.  So a member that was moved without ``member update`` hears from nobody.
"""

import asyncio
import logging
from collections.abc import Sequence
from typing import Final

from kvnode.base.beat import align_to_tick
from kvnode.config.node import NodeConfig
from kvnode.config.urls import normalized
from kvnode.server.cluster.bootstrap import AskCluster, ask_all
from kvnode.server.core.consensus import Consensus

__all__ = ["watch_peer_urls"]

_CHECK_S: Final = 3.0
_ASK_TIMEOUT_S: Final = 1.0
#: The pause after a warning.
_REPEAT_S: Final = 30.0

log = logging.getLogger(__name__)


async def watch_peer_urls(config: NodeConfig, consensus: Consensus, ask: AskCluster) -> None:
    """Warn while this member has no leader, and its peers dial it at URLs that it doesn't advertise.

    With a leader, a difference does no harm: the flag is often left out after the first start.
    """
    node = consensus.node
    advertised = config.initial_advertise_peer_urls
    while True:
        await asyncio.sleep(align_to_tick(_CHECK_S))
        if node.leader_id:
            continue
        known = await _known_urls(consensus, ask)
        if known and not node.leader_id and normalized(known) != normalized(advertised):
            log.warning(
                "this member hears from no leader. It advertises %s (--initial-advertise-peer-urls), but its"
                " peers know it as %s. If it has moved, and is not a copy, run"
                " `kvctl member update %x --peer-urls %s` with the endpoint of another member",
                ",".join(advertised),
                ",".join(known),
                node.member_id,
                ",".join(advertised),
            )
            await asyncio.sleep(align_to_tick(_REPEAT_S))


async def _known_urls(consensus: Consensus, ask: AskCluster) -> Sequence[str]:
    """Return this member's URLs in the newest membership.  Its own copy may lack the last update."""
    own_id, applier = consensus.node.member_id, consensus.replica.applier
    membership, newest_index = applier.membership, applier.applied_index
    own = membership.get(own_id)
    known: Sequence[str] = () if own is None else own.peer_urls
    voters = [record for record in membership.sorted() if record.id != own_id and not record.is_learner]
    for answer in await ask_all([url for voter in voters for url in voter.peer_urls], ask, _ASK_TIMEOUT_S):
        if answer["cluster_id"] == membership.cluster_id and answer["applied"] > newest_index:
            newest_index = answer["applied"]
            known = next((record["peer_urls"] for record in answer["members"] if record["id"] == own_id), ())
    return known
