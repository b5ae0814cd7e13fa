"""Each write is answered once, and proposed again only if it was certainly lost."""

from kvnode.apply.commands import CommandKind, decode_commands
from kvnode.server.core.proposals import OVERDUE_BYTES, SEPARATE_ENTRY_BYTES, Proposals
from kvnode.server.errors import (
    LeaderChangedError,
    LeaderFailureTimeoutError,
    RequestTimeoutError,
    StoppedError,
    TooManyRequestsError,
)
from kvnode.status import InternalError, KvError


class Outcomes:
    """Collects the results of writes."""

    def __init__(self) -> None:
        self.results: list[tuple[str, object]] = []

    def of(self, name: str):
        return lambda result: self.results.append((name, result))


def ids_in(datas: list[bytes]) -> list[int]:
    return [request_id for data in datas for _, request_id, _ in decode_commands(data)]


def test_the_writes_of_a_turn_share_one_entry():
    proposals, outcomes = Proposals(1, timeout_s=7), Outcomes()
    for name in ("a", "b", "c"):
        proposals.add(CommandKind.PUT, name.encode(), outcomes.of(name), 0.0)
    (data,) = proposals.take(3, 1 << 20)
    assert [payload for _, _, payload in decode_commands(data)] == [b"a", b"b", b"c"]
    assert not proposals.queued_count


def test_many_writes_are_split_into_entries_of_limited_size():
    proposals, outcomes = Proposals(1, timeout_s=7), Outcomes()
    for number in range(5):
        proposals.add(CommandKind.PUT, bytes(100), outcomes.of(str(number)), 0.0)
    assert [len(list(decode_commands(data))) for data in proposals.take(1, 200)] == [2, 2, 1]


def test_a_large_write_gets_its_own_entry():
    proposals, outcomes = Proposals(1, timeout_s=7), Outcomes()
    payloads = [b"a", b"b", bytes(SEPARATE_ENTRY_BYTES), bytes(SEPARATE_ENTRY_BYTES), b"c"]
    for payload in payloads:
        proposals.add(CommandKind.PUT, payload, outcomes.of("x"), 0.0)
    datas = proposals.take(1, 1 << 20)
    assert [len(list(decode_commands(data))) for data in datas] == [2, 1, 1, 1]
    assert [payload for data in datas for _, _, payload in decode_commands(data)] == payloads


def test_each_write_is_answered_once():
    proposals, outcomes = Proposals(1, timeout_s=7), Outcomes()
    proposals.add(CommandKind.PUT, b"x", outcomes.of("x"), 0.0)
    (request_id,) = ids_in(proposals.take(1, 1 << 20))
    proposals.resolve([(request_id, "done"), (request_id, "again"), (999, "a stranger's")])
    assert outcomes.results == [("x", "done")]
    assert len(proposals) == 0


def test_only_writes_of_earlier_terms_are_proposed_again():
    proposals, outcomes = Proposals(1, timeout_s=7), Outcomes()
    proposals.add(CommandKind.PUT, b"old", outcomes.of("old"), 0.0)
    old = ids_in(proposals.take(4, 1 << 20))
    proposals.add(CommandKind.PUT, b"new", outcomes.of("new"), 0.0)
    proposals.take(5, 1 << 20)
    assert proposals.term_passed(5)
    assert ids_in(proposals.take(5, 1 << 20)) == old
    assert not proposals.term_passed(5)
    assert outcomes.results == []


def test_a_write_that_the_old_leader_committed_is_not_proposed_again():
    proposals, outcomes = Proposals(1, timeout_s=7), Outcomes()
    proposals.add(CommandKind.PUT, b"x", outcomes.of("x"), 0.0)
    (request_id,) = ids_in(proposals.take(4, 1 << 20))
    proposals.resolve([(request_id, "done")])
    assert not proposals.term_passed(5)


def test_dropped_writes_are_proposed_again_in_order():
    proposals, outcomes = Proposals(1, timeout_s=7), Outcomes()
    for name in ("a", "b"):
        proposals.add(CommandKind.PUT, name.encode(), outcomes.of(name), 0.0)
    first = ids_in(proposals.take(2, 1 << 20))
    proposals.add(CommandKind.PUT, b"c", outcomes.of("c"), 0.0)
    proposals.dropped()
    assert ids_in(proposals.take(2, 1 << 20))[:2] == first


def test_an_expected_result_fails_with_its_term():
    proposals, outcomes = Proposals(1, timeout_s=7), Outcomes()
    proposals.expect(outcomes.of("change"), 4, 0.0)
    assert not proposals.term_passed(5)
    assert [(name, type(result)) for name, result in outcomes.results] == [("change", LeaderChangedError)]


def test_after_a_snapshot_the_result_of_older_writes_is_unknown():
    proposals, outcomes = Proposals(1, timeout_s=7), Outcomes()
    proposals.add(CommandKind.PUT, b"sent", outcomes.of("sent"), 0.0)
    proposals.take(4, 1 << 20)
    proposals.add(CommandKind.PUT, b"queued", outcomes.of("queued"), 0.0)
    proposals.skipped_to(6)
    assert [(name, type(result)) for name, result in outcomes.results] == [
        ("sent", LeaderFailureTimeoutError)
    ]
    assert proposals.queued_count


def test_a_write_fails_at_its_deadline():
    proposals, outcomes = Proposals(1, timeout_s=7), Outcomes()
    proposals.add(CommandKind.PUT, b"a", outcomes.of("a"), 0.0)
    proposals.add(CommandKind.PUT, b"b", outcomes.of("b"), 1.0)
    assert proposals.expire(6.9) == 0
    assert proposals.expire(7.0) == 1
    assert [(name, type(result)) for name, result in outcomes.results] == [("a", RequestTimeoutError)]


def test_a_timeout_after_the_loss_of_the_leader_has_its_own_error():
    proposals, outcomes = Proposals(1, timeout_s=7), Outcomes()
    proposals.leader_lost_s = 3.0
    proposals.add(CommandKind.PUT, b"a", outcomes.of("a"), 0.0)
    proposals.expire(7.0)
    assert [type(result) for _, result in outcomes.results] == [LeaderFailureTimeoutError]


def test_more_writes_than_the_limit_are_refused_at_once():
    proposals, outcomes = Proposals(1, timeout_s=7), Outcomes()
    for name in "a" * Proposals.LIMIT_COUNT + "c":
        proposals.add(CommandKind.PUT, b"", outcomes.of(name), 0.0)
    assert [(name, type(result)) for name, result in outcomes.results] == [("c", TooManyRequestsError)]


def test_more_bytes_than_the_limit_are_refused_until_some_are_answered():
    proposals, outcomes = Proposals(1, timeout_s=7), Outcomes()
    proposals.limit_bytes = 100
    proposals.add(CommandKind.PUT, bytes(100), outcomes.of("a"), 0.0)
    proposals.add(CommandKind.PUT, bytes(5000), outcomes.of("b"), 0.0)
    proposals.add(CommandKind.PUT, b"", outcomes.of("small ones pass"), 0.0)
    assert [(name, type(result)) for name, result in outcomes.results] == [("b", TooManyRequestsError)]
    request_id, _ = ids_in(proposals.take(1, 1 << 20))
    proposals.resolve([(request_id, "done")])
    proposals.add(CommandKind.PUT, bytes(5000), outcomes.of("c"), 0.0)
    assert outcomes.results[-1] == ("a", "done")


def test_after_the_stop_all_requests_fail():
    proposals, outcomes = Proposals(1, timeout_s=7), Outcomes()
    proposals.add(CommandKind.PUT, b"a", outcomes.of("a"), 0.0)
    proposals.abandon()
    proposals.add(CommandKind.PUT, b"b", outcomes.of("b"), 0.0)
    assert [(name, type(result)) for name, result in outcomes.results] == [
        ("a", StoppedError),
        ("b", StoppedError),
    ]


def test_ids_of_different_processes_are_different():
    ours, theirs = Proposals(1, timeout_s=7), Proposals(2, timeout_s=7)
    assert ours.is_local(ours.next_id())
    assert not ours.is_local(theirs.next_id())


def test_the_writes_of_members_have_their_own_limit():
    proposals, outcomes = Proposals(1, timeout_s=7), Outcomes()
    for _ in range(Proposals.LIMIT_COUNT):
        proposals.add(CommandKind.PUT, b"", outcomes.of("a"), 0.0)
    proposals.add(CommandKind.PUT, b"", outcomes.of("of a client"), 0.0)
    proposals.add(CommandKind.LEASE_CHECKPOINT, b"", outcomes.of("leases"), 0.0, only_term=1)
    for _ in range(Proposals.RESERVE_COUNT - 1):
        proposals.add(CommandKind.ALARM, b"", outcomes.of("alarm"), 0.0, is_own=True)
    assert [name for name, _ in outcomes.results] == ["of a client"]
    assert len(ids_in(proposals.take(1, 1 << 20))) == Proposals.LIMIT_COUNT + Proposals.RESERVE_COUNT
    # Their number is limited, too.
    proposals.add(CommandKind.ALARM, b"", outcomes.of("one more alarm"), 0.0, is_own=True)
    assert [name for name, _ in outcomes.results] == ["of a client", "one more alarm"]


def test_an_error_in_one_callback_does_not_affect_others():
    reported: list[Exception] = []

    def on_error(error: Exception, request: str) -> KvError:
        reported.append(error)
        return InternalError()

    def broken(result: object) -> None:
        outcomes.results.append(("broken", result))
        if not isinstance(result, KvError):
            raise ZeroDivisionError

    proposals, outcomes = Proposals(1, timeout_s=7, on_error=on_error), Outcomes()
    proposals.add(CommandKind.PUT, b"x", broken, 0.0)
    proposals.add(CommandKind.PUT, b"y", outcomes.of("good"), 0.0)
    first, second = ids_in(proposals.take(1, 1 << 20))
    proposals.resolve([(first, "done"), (second, "done")])
    assert [(name, str(result)) for name, result in outcomes.results] == [
        ("broken", "done"),
        ("broken", "internal error"),
        ("good", "done"),
    ]
    assert [type(error) for error in reported] == [ZeroDivisionError]


def test_a_write_that_has_timed_out_is_reported_if_it_is_applied_after_all():
    proposals, outcomes = Proposals(1, timeout_s=7), Outcomes()

    def add(name: str, size_bytes: int = 1) -> None:
        proposals.add(
            CommandKind.PUT, bytes(size_bytes), lambda _: proposals.report_if_applied(outcomes.of(name)), 0.0
        )

    for name in "dropped", "late", "lost":
        add(name, OVERDUE_BYTES // 3)
    dropped, late, _ = ids_in(proposals.take(1, 1 << 20))
    add("never sent", OVERDUE_BYTES // 3)
    assert proposals.expire(7.0) == 4
    proposals.resolve([(dropped, "answer"), (late, "answer"), (late, "again")])
    assert outcomes.results == [("late", "answer")]
