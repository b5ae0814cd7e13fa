"""Makes a story from a seed, and shortens one that breaks a rule.

Most faults need two events. So a story is made of episodes in which one thing goes wrong during another.
"""

import random
import re
from collections.abc import Callable, Sequence

__all__ = ["shrink", "story_of"]

#: A word in capitals stands for one of its choices. A choice that is listed twice is twice as likely.
_COMMON = {
    "WRITE": ["write", "write:2", "write:4"],
    "USERS": ["add-user", "add-user", "delete-user"],
    "WORK": ["WRITE", "WRITE", "WRITE WORK", "WRITE USERS", "USERS WORK", "lease WORK", "delete WRITE"],
    "LATER": ["WORK", "WORK pause WORK", "WORK pause WORK", "WORK WRITE compact", "WORK compact WORK"],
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
    "DOWN": ["kill", "stop"],
    "CLOCK": ["ahead", "behind"],
    "STORY": ["WORK START copy-disk save WORK settle UPGRADE EPISODES"],
    "UPGRADE": [""],
    "EPISODES": ["EPISODE", "EPISODE check EPISODE", "EPISODE copy-disk WORK EPISODE"],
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
    ],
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
    choose = random.Random(seed).choice
    kind = choose(["kvcluster", "kvcluster", "kvcluster", "etcd", "released"])
    kind = kind if kind in sources else "kvcluster"
    theme = _MOVES if kind == "etcd" else choose([_BACKUPS, _BACKUPS, _BACKUPS, _MOVES, _MOVES, _BOTH])
    grammar = _COMMON | theme | (_UPGRADE if kind == "released" else {})

    def expand(text: str) -> str:
        return re.sub("[A-Z]+", lambda word: expand(choose(grammar[word[0]])), text)

    return " ".join([kind, *expand("STORY").split()])


def shrink(story: str, still_fails: Callable[[str], bool]) -> str:
    """Leave out ever shorter runs of events, as long as the story still fails."""
    kind, *events = story.split()
    for size in (4, 2, 1):
        for end in range(len(events), 0, -size):
            rest = events[: max(end - size, 0)] + events[end:]
            if still_fails(" ".join([kind, *rest])):
                events = rest
    return " ".join([kind, *events])
