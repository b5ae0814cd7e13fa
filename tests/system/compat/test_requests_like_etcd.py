"""etcd and kvnode answer random requests the same: codes, texts, pairs, events and hashes.

Valid and invalid requests are made from the descriptors of the API, with only a few different keys. At the
end, watches of every kind read the whole history. A failure names its seed, and KVTEST_SEED repeats it.

New seeds meet more of the documented differences, so that test leaves out the requests in `may_differ`.
"""

import os
import re
import zlib
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final

import pytest
from google.protobuf.message import DecodeError, Message
from google.protobuf.message_factory import GetMessageClass
from kvnode.auth.errors import CertificateOnlyError
from kvnode.pb import rpc_pb2 as pb
from kvnode.pb.election_pb2 import ProclaimRequest, ResignRequest
from kvtest.hunts.request_maker import Request, RequestMaker
from kvtest.hunts.request_report import Session
from kvtest.members.asked_members import ENDLESS, AskedMember
from kvtest.processes import ClusterProcesses
from kvtest.programs import program

pytestmark = pytest.mark.outside

GOLDEN: Final = Path(__file__).parent / "golden" / "etcd_answers.txt"
STEPS: Final = 1000
MAX_REQUEST_BYTES: Final = 1536 * 1024
SEEDS: Final = [int(os.environ["KVTEST_SEED"])] if "KVTEST_SEED" in os.environ else [1, 2, 3, 4]

#: Methods that are not called, and why.
NOT_ASKED: Final = {
    **dict.fromkeys(ENDLESS, "the number of answers depends on timing"),
    "/etcdserverpb.KV/RangeStream": "only 3.7 has it: test_range_stream_like_etcd",
    "/etcdserverpb.Cluster/MemberAdd": "the result depends on how long members are connected",
    "/etcdserverpb.Maintenance/Snapshot": "the files have different bytes",
}

#: Invalid UTF-8, and a known field with another type. Up to 3.6, etcd reads them differently.
READ_OTHERWISE: Final = (b"\xff\xfe", b"\x0d1234")

#: Known differences: why, and patterns of the request, the answer of etcd and the answer of kvnode.
DIFFERENCES: Final = {
    "etcd hashes nothing up to a negative revision, and up to 0 if that was compacted": (
        r"HashKV \{(revision: -\d+)? ?\}",
        "hash: 1084519789",
        "hash_revision: [1-9]",
    ),
    "the error texts of the libraries differ": (
        "",
        "INTERNAL: grpc: .*unmarshal",
        "INTERNAL: grpc",
    ),
}

#: Fields that depend on the server, its clock, random numbers or its disk.
VARYING: Final = {
    *(
        "cluster_id",
        "member_id",
        "raft_term",
        "leader",
        "member",
        "members",
        "token",
        "errors",
        "memoryBytes",
    ),
    *("raftIndex", "raftTerm", "raftAppliedIndex", "dbSize", "dbSizeInUse", "dbSizeQuota", "storageVersion"),
}


def plain(message: Any) -> Message:
    """Remove the parts of an answer that differ from server to server."""
    for field, value in message.ListFields():
        if field.name in VARYING:
            message.ClearField(field.name)
        elif field.message_type is not None:
            for each in value if field.is_repeated else [value]:
                plain(each)
    if isinstance(message, pb.LeaseTimeToLiveResponse):
        message.TTL = min(message.TTL, 1)
        message.keys.sort()
    if isinstance(message, pb.LeaseLeasesResponse):
        # etcd creates leases for calls of Election without one.
        known = sorted(lease.ID for lease in message.leases if not 2**53 < lease.ID < 2**63 - 2)
        del message.leases[:]
        message.leases.extend(pb.LeaseStatus(ID=lease_id) for lease_id in known)
    if isinstance(message, pb.HashResponse):
        message.hash = 0
    return message


def is_progress(message: Any) -> bool:
    """Return whether this is a progress report. Their timing differs, and etcd sends none without a watch."""
    return isinstance(message, pb.WatchResponse) and not (
        message.created or message.canceled or message.events
    )


class Side:
    """One of the two servers."""

    def __init__(self, command: Sequence[str] | None, directory: Path) -> None:
        self.cluster = ClusterProcesses(directory, 1, command=command, flags={"bcrypt-cost": "4"})
        self.cluster.start()
        self.member = AskedMember(self.cluster[0].client_url)
        self._session = Session()
        self.revision = 1

    def close(self) -> None:
        self.member.close()
        self.cluster.stop()

    def ask(self, request: Request) -> str | list[Message]:
        """Return the answers, or code and text of the error. Then log in if it is necessary."""
        following: Request | None = request
        answers: list[str | list[Message]] = []
        while following is not None:
            outcome = self.member.ask(following, self._session.token)
            if isinstance(outcome, list):
                response_type = GetMessageClass(following.method.output_type)
                messages = [plain(response_type.FromString(answer)) for answer in outcome]
                answers.append([message for message in messages if not is_progress(message)])
            else:
                answers.append(f"{outcome[0].name}: {outcome[1]}")
            following = self._session.heard(following, outcome)
        if answers[0] == f"FAILED_PRECONDITION: {CertificateOnlyError().message}":
            # A known difference: etcd drops the password. Do so too, or the auth revisions would differ.
            change = pb.AuthUserChangePasswordRequest.FromString(request.payloads[0])
            change.password = ""
            return self.ask(Request(request.path, (change.SerializeToString(),)))
        return answers[0]

    def call(self, method: str, request: Message) -> Any:
        """Make a call that must succeed."""
        answer = self.ask(Request(f"/etcdserverpb.{method}", (request.SerializeToString(),)))
        assert isinstance(answer, list), f"{method}: {answer}"
        return answer[0]

    def clear(self) -> int:
        """Remove what earlier requests have left, and return the revision."""
        for auth in ("Auth/Authenticate", "Auth/AuthDisable"):
            self.ask(Session.LOGIN if "Authenticate" in auth else Request(f"/etcdserverpb.{auth}", (b"",)))
        for alarm in self.call("Maintenance/Alarm", pb.AlarmRequest()).alarms:
            end = pb.AlarmRequest(
                action=pb.AlarmRequest.DEACTIVATE, memberID=alarm.memberID, alarm=alarm.alarm
            )
            self.call("Maintenance/Alarm", end)
        for lease in self.call("Lease/LeaseLeases", pb.LeaseLeasesRequest()).leases:
            self.call("Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=lease.ID))
        for name in self.call("Auth/UserList", pb.AuthUserListRequest()).users:
            self.call("Auth/UserDelete", pb.AuthUserDeleteRequest(name=name))
        for role in self.call("Auth/RoleList", pb.AuthRoleListRequest()).roles:
            self.call("Auth/RoleDelete", pb.AuthRoleDeleteRequest(role=role))
        self.call("KV/DeleteRange", pb.DeleteRangeRequest(key=b"\0", range_end=b"\0"))
        self.revision = int(self.call("KV/Put", pb.PutRequest(key=b"a")).header.revision)
        return self.revision

    def events(self, create: pb.WatchCreateRequest, until: int) -> list[Message]:
        """Return the past events of a watch up to the revision ``until``."""
        seen: list[Message] = []
        for answer in self.member.watch(pb.WatchRequest(create_request=create)):
            response = pb.WatchResponse.FromString(answer)
            seen += response.events
            if response.canceled or (seen and seen[-1].kv.mod_revision >= until):  # type: ignore[attr-defined]
                break
        return seen


Sides = tuple[Side, Side]


@pytest.fixture
def etcd_and_kvnode(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Sides]:
    etcd = program("etcd")  # of the version that kvnode reports
    if etcd is None:
        pytest.skip("no etcd: `tests/tools/kube/kube build` makes one, or KVTEST_ETCD names one")
    made = Side([etcd], tmp_path_factory.mktemp("etcd")), Side(None, tmp_path_factory.mktemp("kvnode"))
    yield made
    for side in made:
        side.close()


def decoded(request: Request) -> Any:
    """Return the first message, or None if it is malformed."""
    try:
        return GetMessageClass(request.method.input_type).FromString(b"".join(request.payloads[:1]))
    except DecodeError:
        return None


def ends_the_comparison(request: Request) -> bool:
    """Return whether a request would crash etcd, block a server, or cause lasting differences."""
    if any(payload.endswith(READ_OTHERWISE) for payload in request.payloads):
        return True
    message = decoded(request)
    if isinstance(message, pb.AlarmRequest):
        # An unknown action crashes etcd. It accepts unknown alarms, which kvnode refuses.
        is_known = message.action in pb.AlarmRequest.AlarmAction.values()
        return not is_known or message.alarm not in (pb.NONE, pb.NOSPACE)
    if isinstance(message, pb.LeaseGrantRequest):
        return (
            message.ID == 0 or message.TTL < 600
        )  # the servers would choose the ID, or expire the lease at different times
    if isinstance(message, pb.AuthUserAddRequest) and message.hashedPassword and not message.password:
        return True  # etcd adds a user with an empty password, and kvnode refuses
    if isinstance(message, ProclaimRequest):
        return message.leader.lease == 0
    # A transaction that deletes a key and then puts it with its old value or lease crashes etcd.
    return isinstance(message, pb.TxnRequest) and re.search(r"ignore_\w+: true", str(message)) is not None


def is_known(request: Request, theirs: object, ours: object) -> bool:
    """Return whether this difference is known."""
    texts = (str(request), str(theirs), str(ours))
    return any(
        all(re.search(pattern, text, re.DOTALL) for pattern, text in zip(patterns, texts, strict=True))
        for patterns in DIFFERENCES.values()
    )


def asked(
    sides: Sequence[Side], seed: int, steps: int, is_left_out: Callable[[Request], bool] = lambda _: False
) -> Iterator[tuple[Request, list[str | list[Message]]]]:
    """Send the same requests to all servers. Yields each request with the answers."""
    maker = RequestMaker(seed, [1])
    (maker.revision,) = {side.clear() for side in sides}
    for _ in range(steps):
        request = maker.next()
        if request.path in NOT_ASKED or ends_the_comparison(request) or is_left_out(request):
            continue
        answers = [side.ask(request) for side in sides]
        yield request, answers
        last = answers[-1]
        if isinstance(last, list) and last and "header" in last[0].DESCRIPTOR.fields_by_name:
            maker.revision = max(maker.revision, last[0].header.revision)  # type: ignore[attr-defined]


def compare(etcd_and_kvnode: Sides, seed: int, is_left_out: Callable[[Request], bool]) -> None:
    """Compare each answer and error, and then the history as watches and hashes show it."""
    theirs, ours = etcd_and_kvnode
    begun = ours.revision
    differences = [
        f"{request}\n  etcd:   {expected}\n  kvnode: {actual}"
        for request, (expected, actual) in asked(etcd_and_kvnode, seed, STEPS, is_left_out)
        if actual != expected and not is_known(request, expected, actual)
    ]
    assert not differences, f"seed {seed}:\n" + "\n".join(differences[:20])
    until = [side.clear() for side in etcd_and_kvnode]
    assert until[0] == until[1]
    compacted = ours.call("Maintenance/HashKV", pb.HashKVRequest()).compact_revision
    for fields in (
        {"key": b"\0", "range_end": b"\0"},
        {"key": b"\0", "range_end": b"\0", "prev_kv": True},
        {"key": b"\0", "range_end": b"\0", "filters": [pb.WatchCreateRequest.NODELETE], "prev_kv": True},
        {"key": b"a", "range_end": b"d"},
        {"key": b"a", "prev_kv": True, "fragment": True},
    ):
        create = pb.WatchCreateRequest(**fields, start_revision=max(compacted, begun))  # type: ignore[arg-type]
        assert ours.events(create, until[0]) == theirs.events(create, until[0]), f"seed {seed}: {fields}"
    # For the compacted revision itself, etcd returns the hash from before the compaction.
    for revision in (until[0], compacted + 1, (compacted + until[0]) // 2 + 1):
        everything = pb.RangeRequest(key=b"\0", range_end=b"\0", revision=revision, count_only=True)
        if not ours.call("KV/Range", everything).count:
            continue  # without keys, etcd also hashes compacted records
        hashing = pb.HashKVRequest(revision=revision)
        expected = theirs.call("Maintenance/HashKV", hashing)
        assert ours.call("Maintenance/HashKV", hashing) == expected, f"seed {seed}: hash at {revision}"


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.sample(4)
def test_random_requests_are_answered_like_etcd(etcd_and_kvnode: Sides, seed: int) -> None:
    compare(etcd_and_kvnode, seed, lambda _: False)


def test_a_full_store_is_reported_before_a_ttl_that_is_too_large(etcd_and_kvnode: Sides) -> None:
    grant = Request(
        "/etcdserverpb.Lease/LeaseGrant", (pb.LeaseGrantRequest(TTL=2**63 - 1).SerializeToString(),)
    )
    for side in etcd_and_kvnode:
        assert side.ask(grant) == "OUT_OF_RANGE: etcdserver: too large lease TTL"
        side.call("Maintenance/Alarm", pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, alarm=pb.NOSPACE))
        assert side.ask(grant) == "RESOURCE_EXHAUSTED: etcdserver: mvcc: database space exceeded"


def may_differ(request: Request) -> bool:
    """Return whether timing, or a difference that tests/README.md explains, allows other answers."""
    message = decoded(request)
    if isinstance(message, pb.AuthUserChangePasswordRequest) and message.hashedPassword:
        return True
    if isinstance(message, ResignRequest) and message.leader.lease == 0:
        return True
    if isinstance(message, pb.DowngradeRequest) and message.action == pb.DowngradeRequest.ENABLE:
        return True  # the reported version changes some seconds later
    is_at_the_limit = any(0 <= MAX_REQUEST_BYTES - len(payload) < 100 for payload in request.payloads)
    return is_at_the_limit or request.method.name in ("AuthStatus", "HashKV", "RoleGet", "Watch")


@pytest.mark.nightly
@pytest.mark.parametrize("seed", SEEDS)
def test_new_requests_are_answered_like_etcd(etcd_and_kvnode: Sides, seed: int, seed_offset: int) -> None:
    compare(etcd_and_kvnode, seed + seed_offset, may_differ)


def summary(requests: Iterator[tuple[Request, list[str | list[Message]]]]) -> str:
    """Return the errors of each method with their number, and a checksum of the answers about keys."""
    found: Counter[str] = Counter()
    checksums: dict[str, int] = {}
    for request, (answer,) in requests:
        path = request.path
        if isinstance(answer, list) and path.startswith("/etcdserverpb.KV/"):
            text = b"".join(each.SerializeToString(deterministic=True) for each in answer)
            checksums[path] = zlib.crc32(text, checksums.get(path, 0))
        texts = (
            [answer] if isinstance(answer, str) else [getattr(each, "cancel_reason", "") for each in answer]
        )
        found.update(f"{path} {re.sub('(?<=unmarshal).*', '', text)}" for text in texts if text)
    lines = [f"{count:4} {text}\n" for text, count in found.items()]
    lines += [f"answers of {path}: {checksum:08x}\n" for path, checksum in checksums.items()]
    return "".join(sorted(lines, key=lambda line: line.partition("/")[2]))


@pytest.mark.nightly
def test_random_requests_are_answered_like_a_recorded_etcd(tmp_path: Path) -> None:
    """This test needs no etcd. KVTEST_RECORD records its answers again.

    If only a checksum differs, run the test above with an etcd. It shows the answers.
    """
    etcd = program("etcd") if "KVTEST_RECORD" in os.environ else None
    side = Side([etcd] if etcd else None, tmp_path)
    try:
        found = summary(asked([side], 1, 3 * STEPS))
    finally:
        side.close()
    if etcd:
        GOLDEN.write_text(found)
    assert found == GOLDEN.read_text()
