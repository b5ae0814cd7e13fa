"""`KVCluster.status`: all that users see, and the part that later passes read back.

That part is `PreviousStatus`, and includes the conditions. operator/README.md lists who reads what.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from enum import StrEnum
from typing import Any, cast

from kvoperator.model.conditions import Condition, parse_conditions
from kvoperator.model.names import ordinal_of
from kvoperator.model.reading import Reader
from kvoperator.model.sections import Sections
from kvoperator.model.upgrade import Upgrade, parse_upgrade

__all__ = [
    "ClusterStatus",
    "Images",
    "MemberSummary",
    "Operation",
    "OperationType",
    "PreviousStatus",
    "Step",
    "from_timestamp",
    "parse_id",
    "parse_previous_status",
    "to_timestamp",
]


class OperationType(StrEnum):
    SCALE_OUT = "ScaleOut"
    SCALE_IN = "ScaleIn"
    REPLACE = "Replace"
    ROLLOUT = "Rollout"
    RECOVER = "Recover"


class Step(StrEnum):
    """The step that an operation has reached. The status shows it before the operator carries it out."""

    REQUESTED = "Requested"
    """A user named the member. The operator removes the request's annotation before it acts."""
    REMOVE_MEMBER = "RemoveMember"
    MOVE_LEADER = "MoveLeader"
    DISCARD_VOLUME = "DiscardVolume"
    ADD_LEARNER = "AddLearner"
    START_POD = "StartPod"
    CATCH_UP = "CatchUp"
    STOP_POD = "StopPod"
    DELETE_VOLUME = "DeleteVolume"
    RESTART_POD = "RestartPod"
    WAIT_HEALTHY = "WaitHealthy"


@dataclass(frozen=True, slots=True, kw_only=True)
class Images:
    node: str
    agent: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Operation:
    """The one change in progress.

    ``discard_claim_uid`` makes it safe to resume a replacement. While the ordinal's claim has this uid, it
    holds the data of a removed member, and no new member may start on it.
    """

    type: OperationType
    ordinal: int
    step: Step
    started_s: float
    deadline_s: float
    member_id: int | None = None
    discard_claim_uid: str | None = None
    message: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class PreviousStatus:
    """What an earlier pass wrote into the status, as far as later passes rely on it."""

    cluster_id: int | None = None
    images: Images | None = None
    operation: Operation | None = None
    upgrade: Upgrade | None = None
    member_ids: Mapping[int, int | None] = field(default_factory=dict)
    """The member of each pod, by ordinal; None for a member whose ID is unknown."""
    member_nodes: Mapping[int, str] = field(default_factory=dict)
    """The node that each member's pod last had, by ordinal."""
    conditions: tuple[Condition, ...] = ()
    sections: Sections = field(default_factory=Sections)

    def condition(self, kind: str) -> Condition | None:
        return next((condition for condition in self.conditions if condition.type == kind), None)

    def holds(self, kind: str) -> bool:
        return any((condition.type, condition.status) == (kind, "True") for condition in self.conditions)

    def reason(self, kind: str) -> str:
        condition = self.condition(kind)
        return condition.reason if condition else ""


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberSummary:
    name: str
    health: str
    id: str | None = None
    role: str | None = None
    is_ready: bool = False
    node: str = ""
    message: str = ""

    def to_json(self) -> dict[str, object]:
        fields: dict[str, object] = {"name": self.name, "health": self.health, "ready": self.is_ready}
        for key, value in (
            ("id", self.id),
            ("role", self.role),
            ("node", self.node),
            ("message", self.message),
        ):
            if value:
                fields[key] = value
        return fields


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterStatus:
    """The whole status after a pass."""

    observed_generation: int
    replicas: int
    ready_replicas: int
    selector: str
    conditions: tuple[Condition, ...]
    members: tuple[MemberSummary, ...] = ()
    voters: int | None = None
    learners: int | None = None
    cluster_id: int | None = None
    version: str = ""
    images: Images | None = None
    leader: tuple[str, int] | None = None
    """Pod name and term."""
    operation: Operation | None = None
    operation_target: str = ""
    upgrade: Upgrade | None = None
    survives: str = ""
    writes_at_risk: str = ""
    voter_zones: int | None = None
    checked_s: float | None = None
    """When the pass queried the members; None if it didn't. A new time alone triggers no status write."""
    is_spec_applied: bool = False
    """No change that the spec asks for is waiting, although something may be broken."""
    why_empty: str = ""
    """Why `autoRestore` restored nothing. Set only when the bootstrap is recorded, and only for an Event."""
    sections: Mapping[str, Any] = field(default_factory=dict)

    def to_json(self) -> dict[str, object]:
        status: dict[str, object] = {
            "observedGeneration": self.observed_generation,
            "replicas": self.replicas,
            "readyReplicas": self.ready_replicas,
            "selector": self.selector,
            "conditions": [condition.to_json() for condition in self.conditions],
        }
        if self.members:
            status["members"] = [member.to_json() for member in self.members]
        if self.voters is not None:
            status["voters"] = self.voters
        if self.learners is not None:
            status["learners"] = self.learners
        if self.cluster_id is not None:
            status["clusterID"] = f"{self.cluster_id:x}"
        texts = {"version": self.version, "survives": self.survives, "writesAtRisk": self.writes_at_risk}
        status |= {name: text for name, text in texts.items() if text}
        if self.images is not None:
            status["images"] = {"node": self.images.node, "agent": self.images.agent}
        if self.upgrade is not None:
            status["upgrade"] = self.upgrade.to_json()
        if self.leader is not None:
            status["leader"] = {"member": self.leader[0], "term": self.leader[1]}
        if self.operation is not None:
            status["operation"] = _operation_to_json(self.operation, self.operation_target)
        return status | {
            name: dict(section) for name, section in self.sections.items() if section is not None
        }


def to_timestamp(seconds: float) -> str:
    """A time as Kubernetes writes it: UTC, in whole seconds."""
    return datetime.fromtimestamp(int(seconds), UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def from_timestamp(text: str | None) -> float:
    """Seconds since the epoch; 0 if the time is missing or invalid."""
    if not text:
        return 0.0
    try:
        return datetime.fromisoformat(text).timestamp()
    except ValueError:
        return 0.0


def _operation_to_json(operation: Operation, target: str) -> dict[str, object]:
    fields: dict[str, object] = {
        "type": operation.type.value,
        "target": target,
        "step": operation.step.value,
        "startTime": to_timestamp(operation.started_s),
        "deadline": to_timestamp(operation.deadline_s),
    }
    if operation.member_id is not None:
        fields["memberID"] = f"{operation.member_id:x}"
    if operation.discard_claim_uid is not None:
        fields["discardClaimUID"] = operation.discard_claim_uid
    if operation.message:
        fields["message"] = operation.message
    return fields


def parse_previous_status(cluster: str, status: Mapping[str, object]) -> PreviousStatus:
    """Read back the status that an earlier pass wrote. Invalid fields count as missing."""
    reader = Reader(status, "status")
    images = reader.section("images")
    node, agent = images.text("node"), images.text("agent")
    member_ids, member_nodes = {}, {}
    for member in reader.values("members"):
        if isinstance(member, Mapping):
            ordinal = ordinal_of(cluster, str(member.get("name")))
            if ordinal is not None:
                member_ids[ordinal] = parse_id(str(member.get("id") or ""))
                member_nodes[ordinal] = str(member.get("node") or "")
    # The API server has checked their fields against the CRD.
    sections = {key: status[key] for key in Sections.__annotations__ if isinstance(status.get(key), Mapping)}
    return PreviousStatus(
        cluster_id=parse_id(reader.text("clusterID")),
        images=Images(node=node, agent=agent) if node and agent else None,
        operation=_parse_operation(cluster, reader.section("operation")),
        upgrade=parse_upgrade(reader.section("upgrade")),
        member_ids=dict(sorted(member_ids.items())),
        member_nodes=member_nodes,
        conditions=parse_conditions(reader.values("conditions")),
        sections=cast(Sections, sections),
    )


def parse_id(text: str | None) -> int | None:
    """Parse the hexadecimal ID of a cluster or member; None if it is missing or invalid."""
    try:
        return int(text, 16) if text else None
    except ValueError:
        return None


def _parse_operation(cluster: str, reader: Reader) -> Operation | None:
    ordinal = ordinal_of(cluster, reader.text("target") or "")
    try:
        operation_type = OperationType(reader.text("type") or "")
        step = Step(reader.text("step") or "")
    except ValueError:
        return None
    if ordinal is None:
        return None
    return Operation(
        type=operation_type,
        ordinal=ordinal,
        step=step,
        started_s=from_timestamp(reader.text("startTime")),
        deadline_s=from_timestamp(reader.text("deadline")),
        member_id=parse_id(reader.text("memberID")),
        discard_claim_uid=reader.text("discardClaimUID"),
        message=reader.text("message") or "",
    )
