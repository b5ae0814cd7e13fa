"""Linearizable reads share rounds of heartbeats."""

from kvnode.base.turn import TURN_S
from kvnode.server.core.reads import RETRY_S, Reads
from kvnode.server.errors import (
    LeaderFailureTimeoutError,
    RequestTimeoutError,
    StoppedError,
    TooManyRequestsError,
)


class Outcomes:
    def __init__(self) -> None:
        self.results: list[tuple[str, object]] = []

    def of(self, name: str):
        return lambda error: self.results.append((name, error))


def begun(reads: Reads, now_s: float = 0.0) -> bytes:
    context = reads.next_context(now_s)
    assert context is not None
    return context


def test_a_read_is_asked_again_if_its_index_may_never_be_committed():
    reads, outcomes = Reads(1, 1, timeout_s=7), Outcomes()
    for name, index in ("committed", 5), ("lost", 9):
        reads.add(outcomes.of(name), 1.0)
        reads.confirmed(index, begun(reads, 1.0))
    reads.add(outcomes.of("later"), 1.0)
    unanswered = begun(reads, 1.0)
    assert reads.ask_again_beyond(6)
    assert reads.next_context(1.0) is not None
    reads.applied(5)
    assert outcomes.results == [("committed", None)]
    reads.confirmed(6, unanswered)
    reads.applied(6)
    assert outcomes.results[1:] == [("lost", None), ("later", None)]


def test_reads_that_arrive_before_a_round_share_it():
    reads, outcomes = Reads(1, 1, timeout_s=7), Outcomes()
    reads.add(outcomes.of("a"), 0.0)
    reads.add(outcomes.of("b"), 0.0)
    reads.confirmed(5, begun(reads))
    assert outcomes.results == []
    reads.applied(5)
    assert outcomes.results == [("a", None), ("b", None)]


def test_a_read_that_arrives_during_a_round_waits_for_the_next():
    reads, outcomes = Reads(1, 1, timeout_s=7), Outcomes()
    reads.add(outcomes.of("early"), 0.0)
    context = begun(reads)
    reads.add(outcomes.of("late"), 0.1)
    assert reads.next_context(0.001) is None
    assert reads.confirmed(5, context)
    reads.applied(9)
    assert outcomes.results == [("early", None)]
    reads.confirmed(9, begun(reads, 0.2))
    reads.applied(9)
    assert outcomes.results[-1] == ("late", None)


def test_a_read_waits_until_its_index_is_applied():
    reads, outcomes = Reads(1, 1, timeout_s=7), Outcomes()
    reads.add(outcomes.of("a"), 0.0)
    reads.confirmed(5, begun(reads))
    reads.applied(4)
    assert outcomes.results == []
    reads.applied(6)
    assert outcomes.results == [("a", None)]


def test_a_late_answer_confirms_only_the_reads_before_its_round():
    reads, outcomes = Reads(1, 1, timeout_s=7), Outcomes()
    contexts = []
    for number, name in enumerate("abc"):
        reads.add(outcomes.of(name), number * RETRY_S)
        contexts.append(begun(reads, number * RETRY_S))
    reads.add(outcomes.of("d"), 2 * RETRY_S)
    for round_number, answered in ((0, "a"), (0, "a"), (2, "abc"), (1, "abc")):
        reads.confirmed(5, contexts[round_number])
        reads.applied(5)
        assert outcomes.results == [(name, None) for name in answered]


def test_a_late_answer_for_expired_reads_confirms_no_other():
    reads, outcomes = Reads(1, 1, timeout_s=7), Outcomes()
    contexts = []
    for now_s, name in enumerate("abc"):
        reads.add(outcomes.of(name), now_s)
        contexts.append(begun(reads, now_s))
    reads.expire(7.5)
    for context, ended in zip(contexts, ("a", "ab", "abc"), strict=True):
        reads.confirmed(5, context)
        reads.applied(5)
        assert [name for name, _ in outcomes.results] == [*ended]


def test_contexts_differ_between_members_processes_and_rounds():
    contexts = set()
    for member, session in ((1, 1), (1, 2), (2, 1)):
        reads = Reads(member, session, timeout_s=7)
        for now_s in (0.0, 1.0):
            reads.add(lambda error: None, now_s)
            contexts.add(begun(reads, now_s))
    assert len(contexts) == 6


def test_a_new_leader_is_asked_at_once():
    reads = Reads(1, 1, timeout_s=7)
    reads.add(lambda error: None, 100.0)
    begun(reads, 100.0)
    assert reads.next_context(100.1) is None
    reads.leader_changed()
    assert reads.next_context(100.1) is not None


def test_reads_fail_at_their_deadline():
    reads, outcomes = Reads(1, 1, timeout_s=7), Outcomes()
    reads.add(outcomes.of("confirmed"), 0.0)
    reads.confirmed(50, begun(reads))
    reads.add(outcomes.of("asked"), 1.0)
    begun(reads, 1.0)
    reads.add(outcomes.of("arrived"), 2.0)
    reads.expire(6.9)
    assert outcomes.results == []
    reads.expire(9.0)
    assert {name: type(error) for name, error in outcomes.results} == {
        "confirmed": RequestTimeoutError,
        "asked": RequestTimeoutError,
        "arrived": RequestTimeoutError,
    }
    assert reads.failed == 3
    assert len(reads) == 0


def test_a_timeout_after_the_loss_of_the_leader_has_its_own_error():
    reads, outcomes = Reads(1, 1, timeout_s=7), Outcomes()
    reads.leader_lost_s = 1.0
    reads.add(outcomes.of("a"), 0.0)
    reads.expire(7.0)
    assert [type(error) for _, error in outcomes.results] == [LeaderFailureTimeoutError]


def test_after_the_stop_all_requests_fail():
    reads, outcomes = Reads(1, 1, timeout_s=7), Outcomes()
    reads.add(outcomes.of("a"), 0.0)
    begun(reads)
    reads.add(outcomes.of("b"), 0.0)
    reads.abandon()
    assert {name: type(error) for name, error in outcomes.results} == {"a": StoppedError, "b": StoppedError}


def test_more_reads_than_the_limit_are_refused_at_once():
    reads, outcomes = Reads(1, 1, timeout_s=7), Outcomes()
    for number in range(reads.LIMIT_COUNT):
        reads.add(outcomes.of(str(number)), 0.0)
    assert outcomes.results == []
    reads.add(outcomes.of("one more"), 0.0)
    [(name, error)] = outcomes.results
    assert (name, type(error)) == ("one more", TooManyRequestsError)
    reads.confirmed(5, begun(reads))
    reads.applied(5)
    while reads.ready:
        reads.release()
    reads.add(outcomes.of("later"), 1.0)
    assert len(outcomes.results) == reads.LIMIT_COUNT + 1


def test_renewals_and_probes_have_their_own_limit():
    reads, outcomes = Reads(1, 1, timeout_s=7), Outcomes()
    for _ in range(reads.LIMIT_COUNT):
        reads.add(outcomes.of("a"), 0.0)
    reads.add(outcomes.of("of a client"), 0.0)
    for _ in range(reads.RESERVE_COUNT):
        reads.add(outcomes.of("renewal"), 0.0, is_urgent=True)
    assert [name for name, _ in outcomes.results] == ["of a client"]
    reads.add(outcomes.of("one more renewal"), 0.0, is_urgent=True)
    reads.confirmed(5, begun(reads))
    reads.applied(5)
    while reads.ready:
        reads.release()
    results = {name: type(error) for name, error in outcomes.results}
    assert results == {
        "of a client": TooManyRequestsError,
        "one more renewal": TooManyRequestsError,
        "a": type(None),
        "renewal": type(None),
    }


def test_many_confirmed_reads_are_answered_over_several_turns():
    reads, outcomes = Reads(1, 1, timeout_s=7), Outcomes()
    reads.TURN_COUNT = 2
    for name in "abcde":
        reads.add(outcomes.of(name), 0.0)
    reads.add(outcomes.of("renewal"), 0.0, is_urgent=True)
    reads.confirmed(5, begun(reads))
    reads.applied(5)
    assert [name for name, _ in outcomes.results] == ["renewal", "a", "b"]
    assert len(reads) == 3
    reads.release()
    reads.release()
    assert [name for name, _ in outcomes.results] == ["renewal", *"abcde"]
    assert not reads.ready


def test_reads_that_take_long_are_answered_over_several_turns():
    """3000 small requests that each looked for a few among 1000 keys kept a member busy for 3.9 s."""
    outcomes = Outcomes()
    reads = Reads(1, 1, timeout_s=7, clock=lambda: len(outcomes.results) * TURN_S / 2)
    for name in "abcde":
        reads.add(outcomes.of(name), 0.0)
    reads.confirmed(5, begun(reads))
    reads.applied(5)
    assert len(outcomes.results) == 2
    reads.release()
    reads.release()
    assert [name for name, _ in outcomes.results] == [*"abcde"]


def test_only_reads_from_before_the_question_are_answered_early():
    reads, outcomes = Reads(1, 1, timeout_s=7), Outcomes()
    reads.add(outcomes.of("get"), 0.0)
    reads.add(outcomes.of("probe"), 0.0, is_urgent=True, may_be_early=True)
    reads.add(outcomes.of("users"), 0.0, is_urgent=True)
    reads.confirmed(5, begun(reads))
    blocked_on_apply = reads.blocked_on_apply()
    reads.add(outcomes.of("later"), 0.0)
    reads.confirmed(5, begun(reads))
    reads.answer_early(blocked_on_apply)
    assert outcomes.results == [("probe", None), ("get", None)]
    reads.applied(5)
    reads.answer_early(blocked_on_apply)
    assert outcomes.results[2:] == [("users", None), ("later", None)]
    assert not len(reads)


def test_slow_rounds_overlap_up_to_a_limit():
    reads, answered = Reads(1, 1, timeout_s=7), []

    def ask(now_s):
        reads.add(lambda _: answered.append(now_s), now_s)
        return reads.next_context(now_s)

    first, too_soon, second = ask(1), ask(1.001), ask(1.02)
    assert too_soon is None
    assert sum(ask(1.04 + number * 0.02) is not None for number in range(20)) == 14
    for context, expected in (first, [1]), (second, [1, 1.001, 1.02]):
        reads.confirmed(5, context)
        reads.applied(5)
        assert answered == expected
    assert reads.slow == 0
