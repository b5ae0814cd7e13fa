"""The days, and what each kind of client counts on one."""

import time
from collections import Counter
from collections.abc import Callable
from math import inf
from typing import NamedTuple

from kvtest.days import waiters
from kvtest.days.site import Site
from kvtest.waiting import wait_until

CALLS = ("put", "get", "stale", "lock")
#: Calls of each kind in a second. Each client sends a member one.
RATES = {"all": 3, "one": 1, "loopback": 1}
CLIENTS = tuple(RATES)
#: Members open their control connections after a second, and vouch for each other after three.
WARM_UP_S = 4
TIMEOUT_S = 5
#: A client that hasn't recovered after this time counts with this time.
RECOVERY_S = 15
#: A watch sees a write a little after it has landed.
WATCH_DELAY_S = 0.25
#: All are shorter than an election timeout.
SHORT_OUTAGES_S = (0.3, 0.4, 0.5, 0.6, 0.8)
TO_PEER_PORT, LARGE = "-p tcp --dport 2380", "-m length --length 1401:65535"


class Day(NamedTuple):
    title: str
    hurt: Callable[[Site], object]
    seconds: int = 25
    #: The position of the member that the clients with one endpoint use.
    used: int = 1
    has_slow_disks: bool = False
    #: The timeout of a lock. By default it is shorter than an election.
    patience: str = "500ms"
    #: Whether calls hang until the repair. If a leader's process just ends, the others serve without it.
    repair_saves_calls: bool = True


def _dropping(links, packets=""):
    return lambda site: site.drop(links, packets)


def _import(site, megabytes):
    return site.client("import", [0], work="bulk", workers=4, total=10 * megabytes)


def _late_link(site):
    site.narrow(1, inbound=True)
    _import(site, 30)


def _bulk(site):
    site.narrow(1, inbound=False)
    site.client("bulk", [1], work="bulk", total=250)


def _slow_leader(site):
    site.slow_syncs(0, 2.85)
    # 0.11.0 notices this fault only if a write arrives between the start of a sync and its check of itself.
    # Without more writes, chance would decide whether it steps aside, and so what its clients lose.
    site.write_often(0, 1)


def _catch_up(site):
    site.members[1].kill()
    site.narrow(1, inbound=True)
    _import(site, 18).wait()
    site.start()


def _vanish(site):
    site.unplug(0)
    site.members[0].kill()


def _lose_quorum(site):
    site.members[2].kill()
    site.members[0].kill()


def _short_outages(site):
    # An election takes milliseconds, so only frequent calls meet it.
    site.client("strict", range(3), work="strict", rate=10)
    wait_until(lambda: site.records("strict"), "the client works")
    for seconds in SHORT_OUTAGES_S:
        for choose in (
            lambda leader: [leader],
            lambda leader: [next(each for each in site.members if each is not leader)],
            lambda _: site.members,
        ):
            time.sleep(2)
            site.interrupt(choose(site.leader()), seconds)
    time.sleep(TIMEOUT_S)


DAYS = {
    "cut": Day("the leader and a follower can't reach each other", _dropping("01 10")),
    "closed": Day("a follower's peer port is closed", _dropping("01 21", TO_PEER_PORT)),
    "mute": Day("a follower can't connect to its peers", _dropping("10 12", TO_PEER_PORT)),
    "mtu": Day("a follower loses large packets", _dropping("01 10 21 12", LARGE)),
    "leader-mtu": Day("the leader's large packets get lost", _dropping("01 02", LARGE)),
    "isolated": Day("a follower is cut off from both peers", _dropping("01 10 21 12")),
    "late-link": Day("an import leaves a follower with a thin link late", _late_link),
    "late-disk": Day("a follower's disk hangs", lambda site: site.slow_syncs(1, inf), has_slow_disks=True),
    "bulk": Day("a bulk load fills a follower's link", _bulk, patience="5s"),
    "slow-leader": Day("the leader's syncs take 2.85 s", _slow_leader, used=0, has_slow_disks=True),
    "catch-up": Day("a follower restarts, and catches up for 20 s", _catch_up, 32),
    "stopped": Day(
        "the leader is stopped", lambda site: site.members[0].terminate(), 8, repair_saves_calls=False
    ),
    "killed": Day("the leader is killed", lambda site: site.members[0].kill(), 8, repair_saves_calls=False),
    "vanished": Day("the leader's host vanishes", _vanish, 15),
    "short": Day(
        "the leader, a follower or all are cut off for 0.3 to 0.8 s",
        _short_outages,
        50,
        repair_saves_calls=False,
    ),
    "no-quorum": Day("two members are down for 7 s", _lose_quorum, 7),
}


def with_slow_failover(day, seconds):
    """Plant a fault that the comparison must find: for this long, no survivor can store a vote."""

    def hurt(site):
        for position in 1, 2:
            site.slow_syncs(position, inf)
        day.hurt(site)
        time.sleep(seconds)
        for position in 1, 2:
            site.slow_syncs(position, 0)

    return day._replace(hurt=hurt, has_slow_disks=True)


def live(day, site, together):
    """Return the counts of each client. All servers wait at the barrier ``together`` before the fault."""
    site.settle()
    together.wait()
    work = ",".join([*CALLS, "hold", "wait"])
    positions = {name: range(3) if name == "all" else [day.used] for name in CLIENTS}
    clients = [
        site.client(
            name,
            positions[name],
            is_local=name == "loopback",
            work=work,
            rate=RATES[name],
            patience=day.patience,
            prefix=f"seen/{name}/",
        )
        for name in CLIENTS
    ]

    def have_all_worked(since_s):
        return all(_recovery_s(site.records(name), since_s) < inf for name in CLIENTS)

    wait_until(lambda: have_all_worked(0), "the clients work")
    waiter_count = sum(map(len, positions.values()))
    wait_until(lambda: waiters.are_queued(site, CLIENTS, waiter_count), "the waiters have their keys")
    time.sleep(WARM_UP_S)
    together.wait()
    hurt_s = time.time()
    day.hurt(site)
    time.sleep(max(hurt_s + day.seconds - time.time(), 0))
    repaired_s = time.time()
    site.repair()
    time.sleep(TIMEOUT_S + 0.5)
    while time.time() < repaired_s + RECOVERY_S and not have_all_worked(repaired_s):
        time.sleep(1)
    records = {name: site.records(name) for name in CLIENTS}
    records["one"] += site.records("bulk") + site.records("strict")
    for name, losses in waiters.release(site, CLIENTS, TIMEOUT_S).items():
        # The waiters take longer on some servers, so other calls from that time don't count.
        others = [each for each in records[name] if each.kind != "wait"]
        records[name] = others + [each for each in site.records(name) if each.kind == "wait"] + losses
    assert all(client.poll() is None for client in clients), "a client has crashed"
    assert all(member.is_running for member in site.members), "a member has ended"
    return count(records, hurt_s, repaired_s, repair_saves_calls=day.repair_saves_calls)


def count(records, hurt_s, repaired_s, *, repair_saves_calls=False):
    seen_s = {}
    for event in (each for own in records.values() for each in own if each.kind == "event"):
        key = "/".join(event.key.split("/")[:3])  # without the lease that a lock's key ends with
        seen_s[key] = min(seen_s.get(key, inf), event.ended_s)
    counts = {}
    for client, own in records.items():
        failed = [each for each in own if not each.is_good and each.ended_s > hurt_s]
        recovery_s = min(_recovery_s(own, repaired_s), RECOVERY_S)
        # Whether the repair saves a call depends on the time to recover, which has its own count.
        counted = [
            each
            for each in failed
            if not (
                repair_saves_calls
                and each.kind in CALLS
                and -TIMEOUT_S < each.begun_s - repaired_s < recovery_s
            )
        ]
        kinds = Counter(each.kind for each in counted)
        puts_s = [each.begun_s for each in counted if each.kind == "put"]
        counts[client] = {
            **{kind: kinds[kind] for kind in (*CALLS, "bulk", "strict", "lease", "watch", "wait", "orphan")},
            "late": sum(seen_s.get(each.key, 0) > each.ended_s + WATCH_DELAY_S for each in failed),
            "recovery_s": round(recovery_s, 1),
            "until_s": round(max([hurt_s, *puts_s]) - hurt_s, 1),
        }
    return counts


def _recovery_s(records, since_s):
    """Return how long it took until each kind of call had succeeded, and a watch had an event."""
    good = [each for each in records if each.is_good and each.ended_s > since_s]
    firsts_s = [
        min((each.ended_s for each in good if each.kind == kind), default=inf) for kind in (*CALLS, "event")
    ]
    return max(firsts_s) - since_s
