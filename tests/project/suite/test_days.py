"""The comparison of `make bench NAME=sick` counts what clients got, and excuses only documented losses."""

import pytest
from kvtest.days.days import CALLS, CLIENTS, DAYS, RATES, TIMEOUT_S, count
from kvtest.days.site import Record
from kvtest.days.verdict import KNOWN_DEFECTS, MARGINS, TRADES, findings, is_allowed
from kvtest.days.waiters import losses


def test_a_write_is_late_only_if_nobody_saw_it_before_its_client_gave_up():
    calls = [Record("lock", f"seen/one/{number}", 11, 12, False) for number in range(3)]
    calls += [Record(kind, "k", 30, 32, True) for kind in CALLS]
    calls += [Record("event", f"seen/one/{number}/lease", 31, 31, True) for number in range(2)]
    counts = count({"one": calls, "all": [Record("event", "seen/one/0/lease", 11.5, 11.5, True)]}, 10, 30)
    assert [counts["one"][name] for name in ("lock", "late", "recovery_s")] == [3, 1, 2]


def is_found(day, client, name, beside="etcd"):
    well = dict.fromkeys(MARGINS, 0)
    return bool(findings(day, {"ours": {client: well | {name: 10}}, beside: {client: well}}, "ours"))


def test_a_trade_excuses_only_its_own_day_client_and_count():
    assert not is_found("late-link", "one", "stale")
    assert is_found("late-link", "one", "lease")
    assert is_found("late-link", "loopback", "stale")
    assert is_found("bulk", "one", "stale")


def test_a_difference_from_etcd_excuses_no_loss_against_a_release():
    for loss in ("closed", "loopback", "put"), ("mute", "one", "lease"), ("no-quorum", "all", "recovery_s"):
        assert not is_found(*loss)
        assert is_found(*loss, beside="release")


def counts_of(day, fails):
    """Count a day on which the calls fail for which ``fails(kind, begun_s)`` holds. The fault comes at 0."""
    repaired_s, records = DAYS[day].seconds, {}
    for client, rate in RATES.items():
        times_s = [tick / rate for tick in range(1, (repaired_s + 10) * rate)]
        records[client] = [
            Record(kind, "k", at_s, at_s + 0.01, kind == "event" or not fails(kind, at_s))
            for at_s in times_s
            for kind in (*CALLS, "event")
        ]
    return count(records, 0, repaired_s, repair_saves_calls=DAYS[day].repair_saves_calls)


def failover(day, seconds):
    """Calls wait for the new leader as long as their timeouts allow. A serializable read needs none."""
    timeouts_s = {"put": TIMEOUT_S, "get": TIMEOUT_S, "lock": 0.5, "stale": seconds}
    return counts_of(day, lambda kind, begun_s: begun_s + timeouts_s[kind] < seconds)


@pytest.mark.parametrize("day", ["stopped", "killed"])
def test_a_failover_of_five_seconds_fails_even_beside_etcds_slowest(day):
    etcd = failover(day, 1.9)
    assert findings(day, {"ours": failover(day, 5), "etcd": etcd}, "ours")
    assert not findings(day, {"ours": failover(day, 1.3), "etcd": etcd, "release": failover(day, 0)}, "ours")


@pytest.mark.parametrize("day", ["stopped", "killed"])
@pytest.mark.parametrize("since_s", range(0, 10, 2))
def test_no_time_goes_uncounted_after_the_leader_has_ended(day, since_s):
    ours = counts_of(day, lambda _, begun_s: since_s < begun_s <= since_s + 3)
    found = findings(day, {"ours": ours, "etcd": failover(day, 0)}, "ours")
    for client in CLIENTS:
        assert any(f"client {client}: calls is" in line for line in found)


def test_calls_that_a_repair_might_save_count_only_as_the_time_to_recover():
    counts = counts_of("cut", lambda _, begun_s: begun_s <= DAYS["cut"].seconds + 1)["one"]
    assert (counts["put"], counts["recovery_s"]) == (DAYS["cut"].seconds - TIMEOUT_S, 2)


def test_a_waiter_gets_the_lock_or_leaves_no_key():
    records = [Record("waiter", key, 1, 1, True) for key in ("granted", "left", "orphaned", "silent")]
    records += [Record("wait", key, 1, 15, key == "granted") for key in ("granted", "left", "orphaned")]
    records += losses(records, {"granted", "orphaned", "silent"}, 40)
    counts = count({"all": records}, 10, 35, repair_saves_calls=True)["all"]
    assert (counts["wait"], counts["orphan"]) == (3, 1)
    assert not is_found("cut", "all", "wait")
    assert is_found("cut", "loopback", "wait")
    assert is_found("cut", "all", "wait", beside="release")
    assert all(is_found(day, client, "orphan") for day in DAYS for client in CLIENTS)


def test_nothing_excuses_a_client_that_never_recovers():
    counts = count({"one": [Record(kind, "k", 31, 32, False) for kind in CALLS]}, 10, 30)
    for day in DAYS:
        [finding] = findings(day, {"ours": counts, "etcd": counts}, "ours")
        assert "hasn't recovered" in finding


def test_the_documents_name_every_trade_and_known_defect():
    for loss in (*TRADES, *KNOWN_DEFECTS):
        assert set(loss.days.split()) <= set(DAYS)
        assert is_allowed(*(words.split()[0] for words in (loss.days, loss.clients, loss.counts)), "etcd")
