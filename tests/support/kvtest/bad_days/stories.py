"""Makes a story from a seed, and shortens one that breaks a rule.

Most faults need two events. So a story is made of episodes in which one thing goes wrong during another.
"""

import random
import re
from collections.abc import Callable, Sequence

__all__ = ["NAMED", "shrink", "story_of"]

_MONTH = "15*night step-clock:-2 renew-certificate {} 15*night drill"


def _year(start: str, monthly: str) -> str:
    month = _MONTH.format(monthly)
    return " ".join([start, month, "measure", *[month] * 11, "measure"])


NAMED = {
    # No process restarts, so that a leak adds up.
    "year": _year("kvcluster+auth+tls+bucket+key+scheduled write:4 start-archiver settle", "lease"),
    "year-of-restarts": _year("kvcluster+bucket+level1 write:4", "reboot"),
}

#: A word in capitals stands for one of its choices. A choice that is listed twice is twice as likely.
_COMMON = {
    "WRITE": ["write", "write:2", "write:4"],
    "USERS": ["add-user", "add-user", "delete-user"],
    "WORK": ["WRITE", "WRITE", "WRITE WORK", "WRITE USERS", "USERS WORK", "lease WORK", "delete WRITE"],
    "LATER": ["WORK", "WORK pause WORK", "WORK WAIT WORK", "WORK WRITE compact", "WORK compact WORK"],
    "DISASTER": ["wipe", "wipe", "roll-disk-back", "roll-disk-back", "restore", "restore:bumped", "recover"],
    # What makes another history look like the old one.
    "COVER": [
        "",
        "WORK",
        "mimic",
        "mimic WORK",
        "mimic compact",
        "mimic write:4 compact",
        "write:20 compact",
    ],
    "TROUBLE": ["LATER", "restart LATER", "DISASTER COVER", "DISASTER COVER", "WORK pause DISASTER COVER"],
    "OUTAGE": [
        "TROUBLE",
        "DISASTER settle COVER",
        "hide TROUBLE reveal",
        "hide TROUBLE check reveal",
        "DOWN-TOOL TROUBLE start-TOOL",
        "DOWN-TOOL TROUBLE start-TOOL",
        "freeze-TOOL TROUBLE thaw-TOOL",
        "copy-disk USERS pause DOWN-TOOL roll-disk-back USERS start-TOOL",
        "freeze-TOOL restart start-TOOL WORK settle WORK check TROUBLE thaw-TOOL pause",
    ],
    "WAIT": ["wait:hour", "wait:day", "wait:week", "wait:month"],
    "DOWN": ["kill", "stop"],
    "CLOCK": ["ahead", "behind"],
    "STORY": ["WORK START copy-disk save WORK settle UPGRADE EPISODES"],
    "UPGRADE": [""],
    "EPISODES": ["EPISODE", "EPISODE check WAIT EPISODE", "EPISODE copy-disk WORK EPISODE"],
}
_BACKUPS = {
    "TOOL": ["archiver"],
    "START": ["start-archiver settle", "start-archiver settle", "back-up"],
    "CRON": ["back-up", "prune", "prune", "back-up:CLOCK"],
    "REPAIR": ["undelete", "roll-back", "roll-back:archive"],
    "EPISODE": [
        *["OUTAGE"] * 3,
        "OUTAGE settle CRON",
        "OUTAGE delete settle REPAIR",
        "WORK pause delete WORK settle REPAIR",
        "DOWN-archiver CRON TROUBLE CRON WORK CRON",
        "DOWN-archiver WORK restore-source COVER START",
        "set-clock:CLOCK LATER CRON set-clock WORK pause WORK",
        "WORK settle WAIT WORK settle LOSS WORK settle back-up",
        "WORK settle WORK settle lose-file WORK",
        "WORK clone WORK settle CRON",
        "DOWN-archiver wait:year drill restore-source WORK START",
    ],
    "LOSS": ["expire", "expire:changes", "expire:snapshots"],
}
_MOVES = {
    "TOOL": ["follower"],
    "START": ["start-follower settle"],
    "SWITCH": ["switch", "switch", "force-switch"],
    "BREAK": ["break-switch", "stall-switch"],
    "RETURN": ["start-follower", "thaw-follower start-follower", "start-follower settle thaw-follower"],
    "MEANWHILE": ["", "restart", "restart-standby", "TROUBLE"],
    "EPISODE": [
        *["OUTAGE"] * 2,
        "OUTAGE SWITCH",
        "OUTAGE settle restart-standby COVER",
        "OUTAGE settle replace-copy",
        "hide WORK MEANWHILE pause force-switch reveal",
        "WORK switch MEANWHILE go-back WORK AGAIN switch",
        "BREAK MEANWHILE RETURN",
        "start-follower:b settle RIVALS",
        "start-follower:b settle RIVALS",
    ],
    "AGAIN": ["stop-follower start-follower", "renew-standby start-follower"],
    "RIVALS": ["switch-all", "switch-all", "BREAK switch:b RETURN", "switch:b MEANWHILE switch"],
}
_BOTH = _BACKUPS | _MOVES
_BOTH["START"] = ["start-archiver start-follower settle"]
_BOTH["EPISODE"] = _BACKUPS["EPISODE"] + _MOVES["EPISODE"]
#: No disaster at all.
_LIFE = {
    "START": ["start-archiver settle", "back-up"],
    "EPISODES": ["DAY DAY DAY check DAY DAY", "DAY DAY STANDBY", "DAY 3*night measure 8*night,CHORE measure"],
    "CHORE": ["update", "reboot", "restart", "step-clock:-2", "renew-certificate"],
    "DAY": [
        *("2*night", "night CHORE night", "WORK WAIT CHORE WORK", "WORK WAIT drill", "replace-member WORK"),
        "WORK WAIT STEP WAIT WORK reboot",
        "renew-key WORK night",
        "stop-archiver WORK WAIT CHORE LATER START",
        "WORK settle delete CHORE LATER undelete",
        "WORK WAIT delete WORK roll-back",
    ],
    "STEP": ["step-clock:-2", "step-clock:-30", "step-clock:3"],
    "STANDBY": ["start-follower settle start-standby-archiver settle WORK LAG WORK check switch pause"],
    "LAG": ["WAIT", "reboot", "restart-standby", "settle stop-follower WORK WAIT start-follower settle"],
}
#: The share of the stories that have each trait.
_TRAITS = {"three": 0.15, "auth": 0.25, "tls": 0.2, "bucket": 0.3, "key": 0.25, "level1": 0.2}
#: Where 32 bits, a packed revision, a float and 64 bits end.
_BITS = (31, 32, 37, 53, 63)
#: Nothing goes wrong before the tools are upgraded, because the release's own faults are known.
_UPGRADE = {
    "STORY": ["WRITE START copy-disk save WRITE settle UPGRADE EPISODES"],
    "UPGRADE": [
        "upgrade-tools upgrade-standby",
        "upgrade-standby upgrade-tools WORK settle upgrade-source",
        "upgrade-source upgrade-standby upgrade-tools",
    ],
}


def story_of(seed: int, sources: Sequence[str]) -> str:
    chance = random.Random(seed)
    choose = chance.choice
    kind = choose([*["kvcluster"] * 5, "etcd", "0.10.0", "0.10.0"])
    kind = kind if kind in sources else "kvcluster"
    theme = _MOVES if kind == "etcd" else choose([*[_BACKUPS, _LIFE] * 3, _MOVES, _MOVES, _BOTH])
    grammar = _COMMON | theme | (_UPGRADE if kind[0].isdigit() else {})
    traits = [name for name, share in _TRAITS.items() if chance.random() < share and kind != "etcd"]
    if theme is _LIFE and chance.random() < 0.4:
        traits.append("scheduled")
    if kind == "kvcluster" and chance.random() < 0.4:
        traits.append(f"2^{choose(_BITS)}")

    def expand(text: str) -> str:
        return re.sub("[A-Z]+", lambda word: expand(choose(grammar[word[0]])), text)

    return " ".join(["+".join([kind, *traits]), *expand("STORY").split()])


def shrink(story: str, still_fails: Callable[[str], bool]) -> str:
    """Leave out ever shorter runs of events, as long as the story still fails."""
    kind, *events = story.split()
    for size in (4, 2, 1):
        for end in range(len(events), 0, -size):
            rest = events[: max(end - size, 0)] + events[end:]
            if still_fails(" ".join([kind, *rest])):
                events = rest
    return " ".join([kind, *events])
