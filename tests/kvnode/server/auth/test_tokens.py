"""Simple tokens are random, and expire when they are not used."""

from math import inf

import pytest
from kvnode.apply.auth_commands import AuthDisabled, TokenAssigned, UserInvalidated
from kvnode.auth.caller import Caller
from kvnode.server.auth.tokens import SimpleTokens

TTL_S = 300.0


class Clock:
    def __init__(self) -> None:
        self.now_s = 1000.0


@pytest.fixture
def clock():
    return Clock()


@pytest.fixture
def tokens(clock):
    return SimpleTokens(TTL_S, lambda: clock.now_s, 2**30)


def test_the_prefix_of_a_token_has_sixteen_random_letters(tokens):
    prefixes = {tokens.new_prefix() for _ in range(100)}
    assert len(prefixes) == 100
    assert all(len(prefix) == 16 and prefix.isascii() and prefix.isalpha() for prefix in prefixes)


def test_a_token_identifies_its_user_at_the_current_revision(tokens):
    tokens.apply([TokenAssigned("alice", "abc.7", "id")])
    assert tokens.caller("abc.7", 5) == Caller("alice", 5)
    assert tokens.caller("abc.7", 6) == Caller("alice", 6)


@pytest.mark.parametrize("token", ["", "abc", "abc.8", "abd.7", "abc.7 ", "abc.07", "ABC.7", "x" * 10_000])
def test_other_tokens_identify_no_user(tokens, token):
    tokens.apply([TokenAssigned("alice", "abc.7", "id")])
    assert tokens.caller(token, 5) is None


def test_a_token_expires_when_it_is_not_used(tokens, clock):
    tokens.apply([TokenAssigned("alice", "abc.7", "id")])
    for _ in range(5):
        clock.now_s += TTL_S - 1
        assert tokens.caller("abc.7", 1) is not None
    clock.now_s += TTL_S
    assert tokens.caller("abc.7", 1) is None
    assert len(tokens) == 0


def test_expired_tokens_are_deleted(tokens, clock):
    for number in range(10):
        tokens.apply([TokenAssigned("alice", f"abc.{number}", "id")])
        clock.now_s += 1
    clock.now_s += TTL_S - 5
    assert tokens.caller("abc.9", 1) is not None
    tokens.apply([TokenAssigned("alice", "abc.10", "id")])
    assert len(tokens) == 5


def test_all_tokens_of_a_user_end_together(tokens):
    tokens.apply(
        [
            TokenAssigned("alice", "a.1", "id"),
            TokenAssigned("bob", "b.2", "id"),
            TokenAssigned("alice", "c.3", "id"),
        ]
    )
    tokens.apply([UserInvalidated("alice"), TokenAssigned("alice", "d.4", "id")])
    known = [token for token in ("a.1", "b.2", "c.3", "d.4") if tokens.caller(token, 1)]
    assert known == ["b.2", "d.4"]


def test_disabling_auth_ends_all_tokens_of_users(tokens):
    tokens.apply([TokenAssigned("alice", "a.1", "id"), AuthDisabled()])
    assert tokens.caller("a.1", 1) is None


def test_a_token_contains_the_index_of_its_entry(tokens):
    assert tokens.index_of("abc.17") == 17
    for token in ("", "abc", "abc.", "abc.x", "abc.-1", "abc.1.2", "abc.²", "abc." + "9" * 40):
        assert tokens.index_of(token) == 0


def test_interleaved_copies_get_each_token_that_lasts_once(tokens: SimpleTokens, clock: Clock) -> None:
    names = [f"{number}.1" for number in range(9)]
    for name in reversed(names):
        tokens.keep(name, f"user of {name}", "", clock.now_s + TTL_S)
    first = tokens.page("", 4)
    tokens.apply([UserInvalidated("user of 5.1")])
    assert len(tokens.page("", 100)) == 8
    second = tokens.page(first[-1][0], 4)
    assert [row[0] for row in first + second] == names[:5] + names[6:]
    assert tokens.page(second[-1][0], 4) == []


@pytest.mark.parametrize(("away_s", "left_s"), [(0, [TTL_S]), (100, [TTL_S - 100]), (200, []), (inf, [])])
def test_a_login_counts_from_when_the_member_was_last_up_to_date(tokens, clock, away_s, left_s):
    tokens.caught_up_s = clock.now_s - away_s
    tokens.apply([TokenAssigned("alice", "abc.7", "id", is_remote=True)])
    assert [row[-1] for row in tokens.page("", 10)] == left_s
    assert tokens.may_lack("abc.7") == (not left_s)


def test_tokens_may_be_missing_after_a_snapshot_but_not_after_auth_was_off(tokens):
    tokens.apply([AuthDisabled()])
    assert not tokens.may_lack("abc.7")
    tokens.clear()
    tokens.apply([TokenAssigned("alice", "def.8", "id")])
    assert [tokens.may_lack(token) for token in ("abc.7", "def.8")] == [True, False]


def test_long_lived_tokens_take_bounded_memory_and_those_in_use_stay(clock):
    tokens = SimpleTokens(TTL_S, lambda: clock.now_s, 70_000)
    for number in range(1000):
        tokens.apply([TokenAssigned("alice", f"abc.{number}", "id")])
        assert tokens.caller("abc.0", 1) is not None
    assert len(tokens) <= 101
    assert (tokens.caller("abc.1", 1), tokens.caller("abc.999", 1)) == (None, Caller("alice", 1))


def log_in(tokens, clock, user, count):
    names = [f"{user}{clock.now_s}.{number}" for number in range(count)]
    for name in names:
        clock.now_s += 0.001
        tokens.apply([TokenAssigned(user, name, "id")])
    return names


def known(tokens, names):
    listed = {row[0] for row in tokens.page("", 10_000)}
    return [name for name in names if name in listed]


@pytest.mark.parametrize("limit", [100, 640])
def test_the_limit_falls_on_the_user_with_the_most_tokens(clock, limit):
    tokens = SimpleTokens(TTL_S, lambda: clock.now_s, limit * 700)
    idle = log_in(tokens, clock, "app", limit // 3)
    flood = log_in(tokens, clock, "script", 2 * limit)
    assert known(tokens, idle) == idle
    assert 0.98 * limit <= len(tokens) <= limit + 1
    assert known(tokens, flood) == flood[len(idle) - len(tokens) :]


def test_among_users_with_equally_many_tokens_the_idlest_token_expires(clock):
    tokens = SimpleTokens(TTL_S, lambda: clock.now_s, 7000)
    names = [log_in(tokens, clock, f"user{number}", 1)[0] for number in range(11)]
    tokens.use(names[0])
    log_in(tokens, clock, "late", 1)
    assert known(tokens, names) == [names[0], *names[2:]]


def test_the_token_of_an_open_stream_outlasts_the_logins_of_its_own_user(clock):
    tokens = SimpleTokens(TTL_S, lambda: clock.now_s, 7000)
    watching, idle = log_in(tokens, clock, "app", 2)
    tokens.in_streams = lambda: [watching]
    log_in(tokens, clock, "app", 50)
    assert known(tokens, [watching, idle]) == [watching]


def test_idle_tokens_from_a_peer_push_out_no_newer_ones(clock):
    tokens = SimpleTokens(TTL_S, lambda: clock.now_s, 7000)
    recent = log_in(tokens, clock, "app", 10)
    for number in range(50):
        tokens.keep(f"copied.{number}", "app", "id", clock.now_s + 10)
    assert known(tokens, recent) == recent
