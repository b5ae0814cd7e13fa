"""Collects what `status` shows. The user may lack the right to read anything but the KVCluster."""

import asyncio
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Final, TypeVar

from cryptography import x509
from kvclient.errors import ConnectionFailedError, KvClientError
from kvtools.ctl.endpoint import ask_each
from kvtools.ctl.session import CommandFailedError

from kvoperator.manifests.credentials import content_of
from kvoperator.manifests.tls import transport_in
from kvoperator.model import names
from kvoperator.model.conditions import ConditionType, Reason
from kvoperator.model.names import LABEL_SERVING
from kvoperator.model.risk import UNKNOWN
from kvoperator.model.serving import CLOSED
from kvoperator.model.status import to_timestamp
from kvoperator.model.transport import Transport
from kvoperator.plugin.advice import Problem, problems_of
from kvoperator.plugin.cluster import Cluster, is_pod_ready
from kvoperator.plugin.commands import as_quoted
from kvoperator.plugin.freshness import operator_runs, why_outdated
from kvoperator.plugin.kubectl import SNAPSHOTS, USERS, Json, KubectlError, at
from kvoperator.plugin.session import ClusterSession

if TYPE_CHECKING:
    from kvclient._services.client import Client

__all__ = ["collect"]

T = TypeVar("T")

_STATUS_TIMEOUT_S: Final = 5.0
_SERVICE_CLOSED: Final = Problem(
    "ServiceClosed",
    "the members run, but the operator keeps the client Service closed",
)


def collect(session: ClusterSession) -> Json:
    """The facts, in the form that ``status -o json`` prints."""
    cluster = session.cluster
    read_errors = dict[str, str]()

    def try_read(what: str, read: Callable[[], T], default: T) -> T:
        try:
            return read()
        except CommandFailedError as error:
            is_forbidden = isinstance(error, KubectlError) and error.is_forbidden
            read_errors[what] = (
                "no permission" if is_forbidden or " is forbidden: " in str(error) else str(error)
            )
            return default

    pods: dict[str, Json] = try_read("pods", lambda: session.pods, {})
    snapshots: list[Json] = try_read("snapshots", lambda: cluster.own(SNAPSHOTS), [])
    users: list[Json] = try_read("users", lambda: cluster.own(USERS), [])
    transport = next(filter(None, map(transport_in, pods.values())), Transport())
    certificates: list[Json] = try_read("certificates", lambda: _certificates(cluster, transport), [])
    answers: dict[str, Json] = {}
    if any(at(pod, "status", "phase") == "Running" for pod in pods.values()):
        answers = try_read("members' answers", lambda: asyncio.run(_query_members(session)), {})
    has_operator = try_read("operator", lambda: operator_runs(cluster), None)
    outdated = why_outdated(cluster, has_operator=has_operator)
    members = [
        _member(cluster, name, pods.get(name), answers.get(name, {}), is_current=outdated is None)
        for name in {**cluster.members, **pods}
    ]
    known_pods = None if "pods" in read_errors else pods
    # If the members were queried but none answered, trust the status only if an operator is known to run.
    is_trusted = outdated is None and bool(has_operator or not answers)
    serves = _serves(cluster, known_pods, answers, trusts_status=is_trusted)
    status_mismatches = [
        *filter(None, [outdated]),
        *_contradictions(cluster, known_pods, answers, serves=serves),
    ]
    if serves and _is_service_closed(cluster):
        serves = False
        status_mismatches.append(_SERVICE_CLOSED)
    problems = [*status_mismatches, *problems_of(cluster, users, snapshots)]
    is_overruled = outdated or (status_mismatches and cluster.holds("Ready"))
    succeeded = [snapshot for snapshot in snapshots if at(snapshot, "status", "phase") == "Succeeded"]
    return {
        "name": cluster.name,
        "namespace": cluster.namespace,
        "status": status_mismatches[0].reason if is_overruled else cluster.reason or UNKNOWN,
        "serves": serves,
        "survives": UNKNOWN if status_mismatches else cluster.status("survives") or UNKNOWN,
        "writesAtRisk": UNKNOWN if outdated else cluster.status("writesAtRisk") or UNKNOWN,
        "checkTime": cluster.status("checkTime"),
        "outdated": outdated is not None,
        "operatorRuns": has_operator,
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
        "users": [user["metadata"]["name"] for user in users],
        "tenants": _tenants(cluster),
        "certificates": certificates,
        "backup": (cluster.status("backup") or {}) if cluster.spec.get("backup") else None,
        "lastSnapshot": _snapshot(succeeded[-1]) if succeeded else None,
        "restore": cluster.status("restore"),
        "follow": cluster.status("follow"),
        "problems": [problem._asdict() for problem in problems],
        "notShown": read_errors,
    }


def _serves(
    cluster: Cluster, pods: dict[str, Json] | None, answers: dict[str, Json], *, trusts_status: bool
) -> bool | None:
    """Whether the cluster serves, judged by its members, else its pods, else its status; None if unknown."""
    if answered := [answer for answer in answers.values() if "revision" in answer]:
        return any(answer["hasLeader"] for answer in answered)
    if pods is not None and sum(map(is_pod_ready, pods.values())) <= (cluster.status("voters") or 0) // 2:
        return False
    return cluster.holds("Available") if trusts_status else None


def _is_service_closed(cluster: Cluster) -> bool:
    """Whether the client Service selects no pod. The plugin bypasses it, but applications can't."""
    awaits_users = cluster.condition(ConditionType.USERS_MATCH).get("reason") in (
        Reason.PENDING,
        Reason.SERVICE_CLOSED,
    )
    if cluster.holds("Available") and not awaits_users:
        return False
    try:
        service = cluster.kubectl.find("services", cluster.name)
    except KubectlError:
        service = None
    return at(service, "spec", "selector", LABEL_SERVING) == CLOSED if service else awaits_users


def _contradictions(
    cluster: Cluster, pods: dict[str, Json] | None, answers: dict[str, Json], *, serves: bool | None
) -> Iterator[Problem]:
    """Problems that the members and pods show, but that the status doesn't report yet."""
    if cluster.holds("Available") and serves is False:
        advice = "If this lasts, check that the operator runs."
        yield Problem("NoLeader", "no member has a leader, but the status doesn't say so yet", advice)
        return
    for name, reported in cluster.members.items():
        error = answers.get(name, {}).get("error")
        if pods is not None and reported.get("ready") and not is_pod_ready(pods.get(name, {})):
            error = error or "its pod is not ready"
        if error and reported.get("health") == "Healthy":
            yield Problem("MemberError", f"{name}: {as_quoted(error)}")


def _tenants(cluster: Cluster) -> Json:
    users = cluster.status("quotas", "users") or ()
    full = {user["name"].rpartition("/")[0] for user in users if user["reason"] == Reason.PREFIX_FULL}
    return {
        name: {**tenant, "full": name in full} for name, tenant in (cluster.status("tenants") or {}).items()
    }


def _snapshot(live: Json) -> Json:
    return {"name": live["metadata"]["name"], "time": at(live, "status", "completionTime")}


def _member(cluster: Cluster, name: str, pod: Json | None, answer: Json, *, is_current: bool) -> Json:
    reported = cluster.members.get(name, {})
    is_leader = answer.get("isLeader", is_current and cluster.status("leader", "member") == name)
    health = reported.get("health")
    if not is_current or (answer and health == "Healthy"):
        health = "Healthy" if answer.get("hasLeader") else UNKNOWN
    containers = at(pod, "status", "containerStatuses") or ()
    return {
        "name": name,
        "id": reported.get("id"),
        "role": "Leader" if is_leader else reported.get("role"),
        "health": health,
        "node": at(pod, "spec", "nodeName"),
        "restarts": next(
            (
                container.get("restartCount")
                for container in containers
                if container["name"] == names.CONTAINER
            ),
            None,
        ),
        **{key: answer[key] for key in ("revision", "sizeBytes", "quotaBytes", "error") if answer.get(key)},
    }


async def _query_members(session: ClusterSession) -> dict[str, Json]:
    client: Client = session.client()
    async with client:
        answers = await ask_each(
            client.endpoints, lambda url: client.maintenance.status(url, timeout_s=_STATUS_TIMEOUT_S)
        )
    by_name: dict[str, Json] = {}
    for endpoint, answer in answers:
        name = endpoint.partition("://")[2].partition(".")[0]
        if isinstance(answer, KvClientError):
            by_name[name] = {
                "error": answer.failures[0][1] if isinstance(answer, ConnectionFailedError) else answer.text
            }
        else:
            by_name[name] = {
                "revision": answer.header.revision,
                "sizeBytes": answer.dbSize,
                "quotaBytes": answer.dbSizeQuota,
                "hasLeader": answer.leader != 0,
                "isLeader": answer.leader == answer.header.member_id,
                "error": "; ".join(answer.errors),
            }
    return by_name


def _certificates(cluster: Cluster, transport: Transport) -> list[Json]:
    client = transport.client
    uses = {"server": client.secret, "peer": transport.peer.secret}
    if client.operator_secret != client.secret:
        uses["operator"] = client.operator_secret
    secrets = cluster.kubectl.named("secrets", *{name for name in uses.values() if name})
    contents = {secret["metadata"]["name"]: content_of(secret) for secret in secrets}
    return [
        {
            "use": use,
            "secret": name,
            "expires": min(_expiry_times(contents.get(name, {}).get("tls.crt")), default=None),
            # During a CA rotation, ca.crt holds both the old and the new CA. Show the later expiry.
            "authorityExpires": max(_expiry_times(contents.get(name, {}).get("ca.crt")), default=None),
        }
        for use, name in uses.items()
        if name
    ]


def _expiry_times(pem: bytes | None) -> list[str]:
    try:
        return [
            to_timestamp(certificate.not_valid_after_utc.timestamp())
            for certificate in x509.load_pem_x509_certificates(pem or b"")
        ]
    except ValueError:
        return []
