"""How a member starts: it founds a cluster, joins one, or continues after a restart.

A member that lost its disk must never rejoin under its old ID.  It has forgotten its vote and the
entries that it acknowledged, so it could help elect a leader that lacks them.  Therefore a member
with an empty directory asks the others first.  If the cluster already knows it, it exits with a status
that tells operators to replace it.  Members that don't answer now are asked later, by ``newcomer``.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping
from socket import SOCK_STREAM
from typing import Any, NamedTuple, Protocol
from urllib.parse import urlsplit

from kvnode.apply.membership import MemberRecord
from kvnode.config.node import NodeConfig
from kvnode.config.settings import InitialClusterState
from kvnode.config.urls import normalized
from kvnode.server.cluster.ids import cluster_id, founding_member_ids
from kvnode.server.errors import ExitCode, StartError
from kvnode.status import ReasonCode

__all__ = [
    "AskCluster",
    "NewMember",
    "ask_all",
    "begin",
    "check_owner",
    "find_mismatch",
    "found_cluster",
    "join_cluster",
    "lost_disk_error",
]

#: How long a founding member waits for the others to say whether they already know it.
FOUNDING_TIMEOUT_S = 1.0
#: How long a joining member waits for any member to answer (FIND), and to appear in the member list (JOIN).
#: The latter is long, because the operator starts several new members at once, but adds each only when the
#: earlier members have copied the data.
FIND_TIMEOUT_S = 30.0
JOIN_TIMEOUT_S = 600.0
JOIN_ATTEMPT_S = 2.0
JOIN_RETRY_S = 0.25
#: A member without a leader asks the other members this often whether they are in another cluster, and
#: exits after this many such answers in a row.
MISMATCH_RETRY_S = 1.0
MISMATCH_ANSWERS = 2

log = logging.getLogger(__name__)


class AskCluster(Protocol):
    """Asks the member at a peer URL for its cluster's membership."""

    async def __call__(self, url: str, timeout_s: float) -> dict[str, Any]:
        """Return the JSON object of ``PeerHandler.describe_cluster``; raises if there is no answer."""
        ...


class NewMember(NamedTuple):
    """The IDs of a new member and its cluster; ``founders`` is set only if the member founds the cluster."""

    cluster_id: int
    member_id: int
    founders: Mapping[str, tuple[int, tuple[str, ...]]] | None


async def found_cluster(config: NodeConfig, ask: AskCluster) -> NewMember:
    """Determine the identity of a member of a new cluster.

    Raises:
        StartError: The flags are wrong, or the cluster already knows this member: its disk was lost.
    """
    if nameless := config.initial_cluster.get(""):
        raise StartError(
            f"--initial-cluster has no name for {nameless[0]}, but each member of a new cluster needs one."
            " To join a running cluster, use --initial-cluster-state existing",
            exit_code=ExitCode.CONFIG,
        )
    await _check_own_urls(config)
    ids = founding_member_ids(config.initial_cluster, config.initial_cluster_token)
    own_id = ids[config.name]
    cluster = cluster_id(ids.values(), config.initial_cluster_token)
    if len(set(map(normalized, config.initial_cluster.values()))) != len(ids):
        raise StartError("--initial-cluster names one peer URL twice", exit_code=ExitCode.CONFIG)
    other_urls = [url for name, urls in config.initial_cluster.items() if name != config.name for url in urls]
    answers = await ask_all(other_urls, ask, FOUNDING_TIMEOUT_S)
    if foreign := _other_clusters(answers, cluster):
        raise StartError(
            "the members that --initial-cluster names have formed another cluster already"
            f" ({_hex(foreign)}; these flags make {cluster:x}): --initial-cluster or"
            " --initial-cluster-token differs from theirs. To join them, add this member (member add) and"
            " start it with --initial-cluster-state existing",
            exit_code=ExitCode.CONFIG,
        )
    own_urls = normalized(config.initial_advertise_peer_urls)
    for answer in sorted(answers, key=lambda a: int(a["applied"]), reverse=True):
        if int(answer["cluster_id"]) != cluster:
            continue
        if own_id in (int(m) for m in answer["removed"]):
            # If the member was added again under a new ID, join.  Its compose file or unit file may still
            # have the flags with which it founded the cluster.
            if any(
                int(m["id"]) != own_id and own_urls & normalized(m["peer_urls"]) for m in answer["members"]
            ):
                return await join_cluster(config, ask)
            raise _removed_error(config, own_id)
        if own_id in (int(m) for m in answer["started"]):
            raise lost_disk_error(config, own_id, cluster)
    founders = {name: (ids[name], tuple(urls)) for name, urls in config.initial_cluster.items()}
    return NewMember(cluster, own_id, founders)


async def join_cluster(config: NodeConfig, ask: AskCluster) -> NewMember:
    """Find the cluster that this member was added to.

    Raises:
        StartError: No member answers, none lists this one, or the cluster already knows it.
    """
    loop = asyncio.get_running_loop()
    begun_s = loop.time()
    own_urls = normalized(config.initial_advertise_peer_urls)
    others = _other_urls(config)
    if not others:
        raise StartError(
            f"--initial-cluster-state is existing and the data directory {config.data_dir} is empty, but"
            " --initial-cluster names no other member to join: the data of this cluster's only member"
            " is gone",
            exit_code=ExitCode.LOST,
        )
    awaits_founder = config.initial_cluster_state is InitialClusterState.NEW and not config.may_create_cluster
    logged_problem = ""
    while True:
        answers = await ask_all(others, ask, JOIN_ATTEMPT_S)
        clusters = {int(answer["cluster_id"]) for answer in answers}
        if len(clusters) > 1:
            raise StartError(
                f"the members in --initial-cluster are of different clusters: {_hex(clusters)}",
                exit_code=ExitCode.CONFIG,
            )
        # The member that has applied most has the newest member list.
        for answer in sorted(answers, key=lambda a: int(a["applied"]), reverse=True)[:1]:
            for fields in answer["members"]:
                if own_urls & normalized(fields["peer_urls"]):
                    member = int(fields["id"])
                    cluster = int(answer["cluster_id"])
                    if fields["name"] or member in (int(m) for m in answer["started"]):
                        raise lost_disk_error(
                            config, member, cluster, is_reader=fields.get("is_reader", False)
                        )
                    return NewMember(cluster, member, None)
        problem = (
            f"none of the {len(answers)} members that answer lists {', '.join(sorted(own_urls))}"
            if answers
            else f"no member answers at {', '.join(others)}"
        )
        if problem != logged_problem:
            log.warning("waiting to be added to the cluster: %s", problem)
            logged_problem = problem
        if loop.time() - begun_s >= (JOIN_TIMEOUT_S if answers or awaits_founder else FIND_TIMEOUT_S):
            raise StartError(
                f"{problem}; add this member to the cluster first (member add --peer-urls)"
                f" {ReasonCode.NOT_ADDED.tag()}",
                exit_code=ExitCode.OTHER,
            )
        await asyncio.sleep(JOIN_RETRY_S)


def _other_urls(config: NodeConfig) -> list[str]:
    own_urls = normalized(config.initial_advertise_peer_urls)
    all_urls = {url for urls in config.initial_cluster.values() for url in urls}
    return sorted(url for url in all_urls if own_urls.isdisjoint(normalized([url])))


async def _check_own_urls(config: NodeConfig) -> None:
    """Refuse peer URLs that differ from ``--initial-cluster``, unless they resolve to the same addresses."""
    expected = config.initial_cluster[config.name]
    advertised = config.initial_advertise_peer_urls
    if set(expected) == set(advertised) or await _resolved(expected) == await _resolved(advertised):
        return
    raise StartError(
        f"--initial-cluster has {config.name}={','.join(expected)}, but --initial-advertise-peer-urls is"
        f" {','.join(advertised)}: they must be the same",
        exit_code=ExitCode.CONFIG,
    )


async def _resolved(urls: Iterable[str]) -> set[tuple[object, ...]]:
    """Return scheme, IP address and port of each URL."""
    addresses: set[tuple[object, ...]] = set()
    for url in urls:
        parts = urlsplit(url)
        try:
            found = await asyncio.get_running_loop().getaddrinfo(parts.hostname, parts.port, type=SOCK_STREAM)
        except OSError:
            addresses.add((parts.scheme, parts.hostname, parts.port))
        else:
            addresses |= {(parts.scheme, *address[:2]) for _, _, _, _, address in found}
    return addresses


async def begin(config: NodeConfig, ask: AskCluster) -> NewMember:
    """Found or join a cluster, as ``--initial-cluster-state`` says, with an empty data directory."""
    if config.may_create_cluster:
        return await found_cluster(config, ask)
    return await join_cluster(config, ask)


def check_owner(config: NodeConfig, cluster: int, own: MemberRecord | None, *, is_unclaimed: bool) -> None:
    """Refuse a data directory that was written under another name and at other addresses.

    If only one of them differs, the member was renamed or has moved, which is allowed.  The flags for
    founding a cluster prove nothing, because they are ignored after the first start.

    A cluster of one that has never run has no owner yet (``is_unclaimed``).  ``snapshot restore`` invents a
    name and URLs unless it is given some, and the usual recipe for kubeadm gives none.

    Raises:
        StartError: The directory belongs to another member, most likely of another cluster.
    """
    if own is None or not own.name or own.name == config.name:
        return
    if normalized(own.peer_urls) & normalized(config.initial_advertise_peer_urls):
        return
    if is_unclaimed:
        log.warning(
            "the data directory was restored for %s at %s, as a cluster of one, whatever --initial-cluster"
            " says; before you add members, correct the peer URL with `kvctl member update %x --peer-urls"
            " %s`",
            own.name,
            ", ".join(own.peer_urls),
            own.id,
            ",".join(config.initial_advertise_peer_urls),
        )
        return
    raise StartError(
        f"the data directory {config.data_dir} belongs to another member: {own.name} ({own.id:x}) of cluster"
        f" {cluster:x} at {', '.join(own.peer_urls)}; this one is --name {config.name} at"
        f" {', '.join(config.initial_advertise_peer_urls)}",
        exit_code=ExitCode.FOREIGN,
    )


async def find_mismatch(
    config: NodeConfig, cluster: int, ask: AskCluster, has_leader: Callable[[], bool]
) -> StartError | None:
    """Wait until a restarted member has a leader, or the other members turn out to be in another cluster.

    If a data directory was copied or mounted in the wrong place, the members that it names don't answer
    here.  Without this check, such a member would wait forever.

    Args:
        config: Its ``initial_cluster`` names the other members.
        cluster: The cluster of the data directory.
        ask: Asks one of them.
        has_leader: Whether a leader is known.
    """
    other_urls = _other_urls(config)
    mismatches = 0
    while other_urls and mismatches < MISMATCH_ANSWERS:
        await asyncio.sleep(MISMATCH_RETRY_S)
        foreign = _other_clusters(await ask_all(other_urls, ask, FOUNDING_TIMEOUT_S), cluster)
        if has_leader():
            return None
        mismatches = mismatches + 1 if foreign else 0
    if not other_urls:
        return None
    return StartError(
        f"the data directory {config.data_dir} has data of cluster {cluster:x}, but the members that"
        f" --initial-cluster names belong to {_hex(foreign)}. After a restore, check that all members"
        " got the same snapshot, --initial-cluster and --initial-cluster-token",
        exit_code=ExitCode.FOREIGN,
    )


def _other_clusters(answers: Iterable[Mapping[str, Any]], cluster: int) -> set[int]:
    """Return the clusters of the members that answered; empty if one of them belongs to ``cluster``."""
    clusters = {int(answer["cluster_id"]) for answer in answers}
    return set() if cluster in clusters else clusters


def _hex(clusters: Iterable[int]) -> str:
    return ", ".join(f"{cluster:x}" for cluster in sorted(clusters))


async def ask_all(urls: Iterable[str], ask: AskCluster, timeout_s: float) -> list[dict[str, Any]]:
    """Ask the members at these peer URLs for their membership.  Return the answers that came in time."""

    async def ask_or_none(url: str) -> dict[str, Any] | None:
        try:
            return await ask(url, timeout_s)
        except Exception as error:
            log.debug("no answer from %s: %s", url, error)
            return None

    answers = await asyncio.gather(*(ask_or_none(url) for url in urls))
    return [answer for answer in answers if answer is not None]


def lost_disk_error(
    config: NodeConfig, member: int, cluster: int, *, is_reader: bool = False, has_files: bool = False
) -> StartError:
    """``has_files`` means that the directory holds the member's ID by now, although it has no log entries."""
    state, first_step = ("has no log entries", "empty the directory, ") if has_files else ("is empty", "")
    return StartError(
        f"the data directory {config.data_dir} {state}, but cluster {cluster:x} knows this member as"
        f" {member:x}, which has already joined: its disk was lost; {first_step}remove {member:x} from the"
        f" cluster and add it again{' with --reader' if is_reader else ''}. On another member, run"
        f" `kvctl member remove {member:x}` and {_rejoin_advice(config, is_reader=is_reader)}",
        exit_code=ExitCode.LOST,
    )


def _rejoin_advice(config: NodeConfig, *, is_reader: bool = False) -> str:
    options = f"--peer-urls {','.join(config.initial_advertise_peer_urls)}{' --reader' if is_reader else ''}"
    return (
        f"`kvctl member add {config.name} {options}`. Then start this member again; it joins as with"
        " --initial-cluster-state existing"
    )


def _removed_error(config: NodeConfig, member: int) -> StartError:
    return StartError(
        f"member {member:x} was removed from the cluster and can't come back under this identity."
        f" To give it a new one, run on another member {_rejoin_advice(config)}",
        exit_code=ExitCode.REMOVED,
    )
