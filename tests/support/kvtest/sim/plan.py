"""Plans of simulated runs, and the schedule that follows from a plan and a seed.

A schedule is a list of acts, such as a client's request or a fault. The time and the random choices of each
act depend only on the seed and on the act itself. So if some acts are left out, all others stay the same. But
what the network does with a message may change, because that also depends on everything before it.
"""

import re
from collections.abc import Iterable
from dataclasses import dataclass
from random import Random
from typing import NamedTuple

__all__ = ["PLANS", "Act", "SimPlan", "decode_acts", "encode_acts", "plan_of", "schedule_of"]


@dataclass(frozen=True)
class SimPlan:
    """The parameters of a run. Rates are per second of simulated time."""

    voters: int = 3
    seconds: float = 20.0
    # Clients.
    writes: float = 40.0
    reads: float = 15.0
    renewals: float = 5.0
    #: Completely random requests.
    requests: float = 0.0
    watchers: int = 6
    watches: float = 15.0
    #: The clients of some backups stop reading.
    backups: float = 0.2
    # The network.
    loss: float = 0.02
    duplicate: float = 0.05
    late: float = 0.05
    partitions: float = 0.2
    #: The leader or another member is cut off for less than an election timeout.
    outages: float = 0.0
    #: The chance that a probe takes a late leader for a silent one.
    false_suspicions: float = 0.2
    #: Each snapshot arrives a second time after this many seconds; 0 for never.
    snapshot_again_s: float = 0.0
    #: Senders of snapshots that fall silent.
    silent_senders: float = 0.03
    # Processes.
    stops: float = 0.05
    crashes: float = 0.25
    repair_s: tuple[float, ...] = (0.01, 0.5, 3.0)
    freezes: float = 0.15
    # Clocks: the largest difference in speed, and how often a clock is set forward.
    drift: float = 0.01
    jumps: float = 0.0
    # Disks.
    slow_disks: float = 0.2
    stalled_disks: float = 0.0
    full_disks: float = 0.0
    failed_syncs: float = 0.0
    bit_flips: float = 0.0
    wiped_disks: float = 0.0
    #: All members lose power while one of them lags, and another loses its disk. They start in any order.
    blackouts: float = 0.0
    #: The founders start in any order, within this time.
    first_starts_s: float = 0.0
    #: A deletion of several keys takes up to this much longer.
    deletion_s: float = 0.0
    # Changes to the cluster.
    transfers: float = 0.1
    conf_changes: float = 0.0
    #: A member compacts its log after this many entries.
    log_entries: int = 100
    #: Changes of users and roles. With 0, authentication is off.
    user_changes: float = 0.0
    alarms: float = 0.0
    max_members: int = 7
    #: Readers are added up to this number, removed, and offered a promotion.
    readers: int = 0
    reader_changes: float = 0.0
    #: Unless this is 0, the cluster follows a source at first, and switches during the run.
    follower_kills: float = 0.0
    #: Rules of quotas are set and deleted, and a client writes under them.
    quota_changes: float = 0.0
    quota_writes: float = 0.0
    #: Writes that fill the memory, and changes of a member's memory limit.
    floods: float = 0.0
    resizes: float = 0.0

    @property
    def loses_disks(self) -> bool:
        """Whether an operator has to replace members."""
        return bool(self.bit_flips or self.wiped_disks or self.blackouts)


PLANS = {
    "three-members": SimPlan(),
    "five-members": SimPlan(voters=5, seconds=15.0),
    "changing-members": SimPlan(conf_changes=1.5),
    "one-member-grows": SimPlan(voters=1, conf_changes=1.5, crashes=0.15),
    "unrest": SimPlan(crashes=1.0, repair_s=(0.01, 0.3), partitions=0.4, slow_disks=0.3, transfers=1.0),
    "divided": SimPlan(
        voters=5, seconds=15.0, partitions=1.5, crashes=0.3, repair_s=(0.01, 0.3), freezes=0.3, loss=0.05
    ),
    "many-elections": SimPlan(
        seconds=60.0,
        writes=4.0,
        reads=2.0,
        watches=2.0,
        partitions=0.4,
        late=0.5,
        loss=0.15,
        log_entries=1000,
    ),
    "frozen-leaders": SimPlan(freezes=1.0, crashes=0.05, partitions=0.05, reads=40.0),
    "changes-of-leader": SimPlan(transfers=3.0, late=0.3, loss=0.05, crashes=0.1, repair_s=(0.01, 0.3)),
    "leases": SimPlan(
        seconds=40.0, writes=15.0, renewals=15.0, transfers=0.12, freezes=0.05, crashes=0.05, partitions=0.05
    ),
    "frozen-leases": SimPlan(
        seconds=30.0,
        writes=15.0,
        reads=2.0,
        watches=2.0,
        renewals=30.0,
        freezes=0.5,
        partitions=0.05,
        crashes=0.05,
        log_entries=2000,
    ),
    "bad-network": SimPlan(loss=0.15, duplicate=0.2, late=0.3, crashes=0.1, partitions=0.1),
    "changing-users": SimPlan(user_changes=4.0, backups=0.0, transfers=0.5, log_entries=40, conf_changes=0.5),
    "lagging-members": SimPlan(log_entries=15, partitions=0.5, crashes=0.5, slow_disks=0.6, watches=30.0),
    "late-snapshots": SimPlan(log_entries=15, partitions=0.5, snapshot_again_s=3.0),
    "broken-streams": SimPlan(log_entries=15, partitions=0.5, silent_senders=0.4, backups=1.0, stops=0.2),
    "bad-disks": SimPlan(
        seconds=30.0,
        writes=30.0,
        bit_flips=0.3,
        wiped_disks=0.15,
        full_disks=0.15,
        failed_syncs=0.15,
        slow_disks=0.3,
        crashes=0.1,
        freezes=0.05,
        log_entries=60,
    ),
    "bad-clocks": SimPlan(drift=0.2, jumps=0.5, freezes=0.5, transfers=0.3, renewals=15.0, alarms=0.5),
    "stalled-disks": SimPlan(
        seconds=30.0, stalled_disks=0.3, slow_disks=0.1, crashes=0.05, partitions=0.05, freezes=0.05
    ),
    "any-requests": SimPlan(requests=60.0, writes=10.0, conf_changes=0.5, log_entries=40),
    "following": SimPlan(
        follower_kills=0.3, writes=25.0, renewals=20.0, crashes=0.12, log_entries=30, repair_s=(0.01, 0.5)
    ),
    "readers": SimPlan(
        readers=3, reader_changes=1.5, reads=40.0, transfers=0.3, full_disks=0.3, log_entries=60, seconds=15.0
    ),
    "readers-of-changing-members": SimPlan(
        voters=1,
        readers=2,
        reader_changes=1.5,
        conf_changes=0.7,
        user_changes=1.0,
        backups=0.0,
        max_members=4,
    ),
    "quotas": SimPlan(
        quota_changes=1.5, quota_writes=25.0, writes=20.0, crashes=0.5, repair_s=(0.01, 0.5), log_entries=30
    ),
    "long-deletions": SimPlan(
        seconds=10.0,
        deletion_s=0.8,
        writes=25.0,
        reads=60.0,
        readers=1,
        reader_changes=0.5,
        conf_changes=0.2,
        repair_s=(0.01, 0.3),
    ),
    "short-memory": SimPlan(
        floods=40.0, resizes=0.5, writes=8.0, reads=3.0, watches=3.0, backups=0.0, log_entries=300
    ),
    "short-outages": SimPlan(
        outages=1.0, false_suspicions=0.8, loss=0.1, writes=15.0, watches=5.0, partitions=0.05, crashes=0.05
    ),
    "short-outages-of-five": SimPlan(
        voters=5, seconds=15.0, outages=1.0, false_suspicions=0.8, loss=0.1, writes=15.0, conf_changes=0.3
    ),
    "emptied-disks": SimPlan(
        seconds=30.0, blackouts=0.5, first_starts_s=4.0, writes=15.0, watches=5.0, crashes=0.1, freezes=0.05
    ),
    "emptied-disks-of-five": SimPlan(
        voters=5, blackouts=0.5, first_starts_s=4.0, writes=10.0, watches=5.0, crashes=0.1, freezes=0.05
    ),
}


class Act(NamedTuple):
    """One request, fault or change during a run."""

    at_s: float
    kind: str
    number: int

    @property
    def chance(self) -> str:
        """Together with the run's seed, this seeds all random choices of the act."""
        return f"{self.kind} {self.number}"


#: For each rate of the plan, the letter that stands for its acts in replays.
_RATES = {
    "writes": "w",
    "reads": "r",
    "renewals": "n",
    "watches": "e",
    "requests": "q",
    "crashes": "c",
    "partitions": "p",
    "freezes": "z",
    "jumps": "j",
    "slow_disks": "s",
    "stalled_disks": "k",
    "full_disks": "f",
    "failed_syncs": "y",
    "bit_flips": "b",
    "wiped_disks": "d",
    "transfers": "t",
    "conf_changes": "m",
    "stops": "x",
    "silent_senders": "i",
    "backups": "o",
    "user_changes": "u",
    "alarms": "a",
    "follower_kills": "g",
    "reader_changes": "h",
    "quota_changes": "l",
    "quota_writes": "v",
    "floods": "F",
    "resizes": "R",
    "outages": "O",
    "blackouts": "B",
}
_KINDS = {letter: kind for kind, letter in _RATES.items()}


def plan_of(seed: int) -> tuple[str, SimPlan]:
    """Return the default plan for a seed."""
    names = list(PLANS)
    name = names[seed % len(names)]
    return name, PLANS[name]


def schedule_of(seed: int, plan: SimPlan) -> list[Act]:
    """Return all acts of a run, in order."""
    acts: list[Act] = []
    for kind in _RATES:
        rate: float = getattr(plan, kind)
        rng = Random(f"{seed} {kind}")
        at_s = rng.expovariate(rate) if rate else plan.seconds
        number = 0
        while at_s < plan.seconds:
            acts.append(Act(at_s, kind, number))
            number += 1
            at_s += rng.expovariate(rate)
    return sorted(acts)


def encode_acts(acts: Iterable[Act]) -> str:
    """Return acts as text: ``w3-9,12 c0`` means writes 3 to 9 and 12, and the first crash."""
    numbers: dict[str, list[int]] = {}
    for act in acts:
        numbers.setdefault(act.kind, []).append(act.number)
    words = []
    for kind, letter in _RATES.items():
        ranges: list[list[int]] = []
        for number in sorted(numbers.get(kind, ())):
            if ranges and ranges[-1][1] == number - 1:
                ranges[-1][1] = number
            else:
                ranges.append([number, number])
        if ranges:
            words.append(letter + ",".join(f"{a}-{b}" if a < b else f"{a}" for a, b in ranges))
    return " ".join(words)


def decode_acts(text: str, schedule: Iterable[Act]) -> list[Act]:
    """Return the acts that a text from ``encode_acts`` names."""
    kept: set[tuple[str, int]] = set()
    for word in text.split():
        kind = _KINDS[word[0]]
        for first, last in re.findall(r"(\d+)(?:-(\d+))?", word[1:]):
            kept.update((kind, number) for number in range(int(first), int(last or first) + 1))
    return [act for act in schedule if (act.kind, act.number) in kept]
