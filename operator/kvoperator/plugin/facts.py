"""Collects what `status` shows. The user may lack the right to read anything but the KVCluster."""

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, TypeVar

from cryptography import x509
from kvclient.errors import ConnectionFailedError, KvClientError
from kvtools.ctl.endpoint import ask_each
from kvtools.ctl.session import CommandFailedError

from kvoperator.manifests.credentials import content_of
from kvoperator.manifests.tls import transport_in
from kvoperator.model import names
from kvoperator.model.status import to_timestamp
from kvoperator.model.transport import Transport
from kvoperator.plugin.advice import Problem, problems_of
from kvoperator.plugin.cluster import Cluster
from kvoperator.plugin.kubectl import SNAPSHOTS, USERS, Json, KubectlError, at
from kvoperator.plugin.session import ClusterSession

if TYPE_CHECKING:
    from kvclient.client import Client

__all__ = ["collect"]

T = TypeVar("T")

_ANSWER_S: Final = 5.0


def collect(session: ClusterSession) -> Json:
    """The facts, in the form that ``status -o json`` prints."""
    cluster, missing = session.cluster, dict[str, str]()

    def optional(what: str, read: Callable[[], T], instead: T) -> T:
        try:
            return read()
        except CommandFailedError as error:
            is_forbidden = isinstance(error, KubectlError) and error.is_forbidden
            missing[what] = "no permission" if is_forbidden or " is forbidden: " in str(error) else str(error)
            return instead

    pods: dict[str, Json] = optional("pods", lambda: session.pods, {})
    snapshots: list[Json] = optional("snapshots", lambda: cluster.own(SNAPSHOTS), [])
    users: list[Json] = optional("users", lambda: cluster.own(USERS), [])
    transport = next(filter(None, map(transport_in, pods.values())), Transport())
    certificates: list[Json] = optional("certificates", lambda: _certificates(cluster, transport), [])
    answers: dict[str, Json] = {}
    if any(at(pod, "status", "phase") == "Running" for pod in pods.values()):
        answers = optional("members' answers", lambda: asyncio.run(_ask(session)), {})
    members = [
        _member(cluster, name, pods.get(name), answers.get(name, {})) for name in {**cluster.members, **pods}
    ]
    problems = problems_of(cluster, users, snapshots)
    answered = [one for one in answers.values() if "revision" in one]
    # The status stays as it is when the operator doesn't run, so the members' own answers count more.
    serves = any(one["hasLeader"] for one in answered) if answered else cluster.holds("Available")
    for one in members:
        if one.get("error") and one["health"] == "Healthy":
            problems.append(Problem("MemberError", f"{one['name']}: {one['error']}"))
    if cluster.holds("Available") and not serves:
        advice = "If this lasts, check that the operator runs."
        problems.append(
            Problem("NoLeader", "no member has a leader, but the status doesn't say so yet", advice)
        )
    succeeded = [one for one in snapshots if at(one, "status", "phase") == "Succeeded"]
    return {
        "name": cluster.name,
        "namespace": cluster.namespace,
        "status": cluster.reason or "Unknown",
        "serves": serves,
        "clusterID": cluster.status("clusterID"),
        "version": cluster.status("version"),
        "tls": transport.client.serves_tls
        if pods
        else bool(
            at(cluster.spec, "tls", "client")
            or at(cluster.spec, "tls", "managed")
            or at(cluster.spec, "tls", "issuerRef")
        ),
        "authentication": bool(at(cluster.spec, "auth", "managed") or at(cluster.spec, "auth", "secretName")),
        "operation": cluster.status("operation"),
        "members": members,
        "readers": cluster.status("readers"),
        "certificates": certificates,
        "backup": (cluster.status("backup") or {}) if cluster.spec.get("backup") else None,
        "lastSnapshot": _snapshot(succeeded[-1]) if succeeded else None,
        "follow": cluster.status("follow"),
        "problems": [one._asdict() for one in problems],
        "notShown": missing,
    }


def _snapshot(live: Json) -> Json:
    return {"name": live["metadata"]["name"], "time": at(live, "status", "completionTime")}


def _member(cluster: Cluster, name: str, pod: Json | None, answer: Json) -> Json:
    known = cluster.members.get(name, {})
    is_leader = answer.get("isLeader", cluster.status("leader", "member") == name)
    containers = at(pod, "status", "containerStatuses") or ()
    return {
        "name": name,
        "id": known.get("id"),
        "role": "Leader" if is_leader else known.get("role"),
        "health": known.get("health"),
        "node": at(pod, "spec", "nodeName"),
        "restarts": next(
            (one.get("restartCount") for one in containers if one["name"] == names.CONTAINER), None
        ),
        **{key: answer[key] for key in ("revision", "sizeBytes", "quotaBytes", "error") if answer.get(key)},
    }


async def _ask(session: ClusterSession) -> dict[str, Json]:
    client: Client = session.client()
    async with client:
        answers = await ask_each(
            client.endpoints, lambda one: client.maintenance.status(one, timeout_s=_ANSWER_S)
        )
    found: dict[str, Json] = {}
    for endpoint, answer in answers:
        name = endpoint.partition("://")[2].partition(".")[0]
        if isinstance(answer, KvClientError):
            found[name] = {
                "error": answer.failures[0][1] if isinstance(answer, ConnectionFailedError) else answer.text
            }
        else:
            found[name] = {
                "revision": answer.header.revision,
                "sizeBytes": answer.dbSize,
                "quotaBytes": answer.dbSizeQuota,
                "hasLeader": answer.leader != 0,
                "isLeader": answer.leader == answer.header.member_id,
                "error": "; ".join(answer.errors),
            }
    return found


def _certificates(cluster: Cluster, transport: Transport) -> list[Json]:
    client = transport.client
    uses = {"server": client.secret, "peer": transport.peer.secret}
    if client.operator_secret != client.secret:
        uses["operator"] = client.operator_secret
    secrets = cluster.kubectl.named("secrets", *{name for name in uses.values() if name})
    contents = {one["metadata"]["name"]: content_of(one) for one in secrets}
    return [
        {
            "use": use,
            "secret": name,
            "expires": min(_ends(contents.get(name, {}).get("tls.crt")), default=None),
            # During a renewal, ca.crt has the old and the new authority.
            "authorityExpires": max(_ends(contents.get(name, {}).get("ca.crt")), default=None),
        }
        for use, name in uses.items()
        if name
    ]


def _ends(pem: bytes | None) -> list[str]:
    try:
        return [
            to_timestamp(one.not_valid_after_utc.timestamp())
            for one in x509.load_pem_x509_certificates(pem or b"")
        ]
    except ValueError:
        return []
