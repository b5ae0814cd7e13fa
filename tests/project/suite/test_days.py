"""The comparison of `make bench NAME=sick` counts what clients got, and excuses only documented trades."""

from kvtest.days.days import CALLS, DAYS, count
from kvtest.days.site import Record
from kvtest.days.verdict import MARGINS, TRADES, findings, is_traded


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


def test_nothing_excuses_a_client_that_never_recovers():
    counts = count({"one": [Record(kind, "k", 31, 32, False) for kind in CALLS]}, 10, 30)
    for day in DAYS:
        [finding] = findings(day, {"ours": counts, "etcd": counts}, "ours")
        assert "hasn't recovered" in finding


def test_the_documents_name_every_trade():
    for trade in TRADES:
        assert set(trade.days.split()) <= set(DAYS)
        assert is_traded(*(words.split()[0] for words in (trade.days, trade.clients, trade.counts)), "etcd")
