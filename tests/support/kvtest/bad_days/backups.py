"""Runs archivers, and compares what the archive lists and restores with the truth."""

import math
import time
from datetime import datetime
from typing import Any, NamedTuple

from kvtest.bad_days.servers import Server
from kvtest.bad_days.source import Source
from kvtest.bad_days.stage import Command, Stage, time_text
from kvtest.bad_days.supervisor import Supervisor
from kvtest.bad_days.truth import Data, State

__all__ = ["Backups"]

#: The default schedule would take a snapshot in a story that runs at midnight.
_CONTINUOUS = ("--continuous", "--interval=0.3s", "--hash-interval=1s", "--schedule=0 0 29 2 *")


class Restored(NamedTuple):
    state: State
    command: Command
    #: Version 0.2.0 never warns of users.
    is_of_release: bool

    def is_among(self, states: list[State]) -> bool:
        """Users have no revisions, so a restore may warn that it can't place their changes."""
        is_excused = "users" in self.command.warnings or (self.is_of_release and not self.state.users)
        return self.state in states or (is_excused and self.has_keys_of(states))

    def has_keys_of(self, states: list[State]) -> bool:
        return any(self.state.data == each.data for each in states)

    def __str__(self) -> str:
        return f"{self.state} ({self.command})"


class Backups:
    def __init__(self, stage: Stage, source: Source) -> None:
        self._stage, self._source, self._truth = stage, source, stage.truth
        self.folder, self._url = stage.directory / "archive", source.server.public_url
        self.archiver = Supervisor(lambda: stage.start(self._url, "backup", "run", self.folder, *_CONTINUOUS))
        self._trial = Server(stage, "trial")
        self._cluster_id = 0
        self._was_released = stage.checkout is not None
        #: What the archive offered at the last check.
        self._offered: set[Data] = set()
        #: Whether retention has had the right to delete some of that.
        self._was_pruned = False
        #: The archive has followed the source from the first time to the second.
        self._first_s, self._last_s = math.inf, -math.inf

    def back_up(self, clock: str = "") -> None:
        """Run once, as cron would. No backup is a day old, so only a second wrong clock may delete any."""
        self._source.wrong_clocks += bool(clock)
        self._run_once("--keep-days=1", clock=clock)
        self._was_pruned |= self._source.wrong_clocks > 1

    def prune(self) -> None:
        self._run_once("--keep=1", "--verify")
        self._was_pruned, self._first_s = True, math.inf

    def _move_if_refused(self) -> None:
        """An archive may refuse a cluster with another ID. That must not harm it, and a new one must work."""
        server = self._source.server
        former_id, self._cluster_id = self._cluster_id, server.call("Maintenance/Status").header.cluster_id
        if former_id in (0, self._cluster_id):
            return
        if not self._stage.run(server.url, "backup", "run", self.folder).succeeded:
            self.check()
            self.folder, self._offered = self.folder.with_name(f"archive-{self._source.epoch}"), set()
            self.archiver.restart()

    def _run_once(self, *flags: str, clock: str = "") -> None:
        self._move_if_refused()
        rule = "" if clock or self._source.server.clock else "must-back-up"
        url = self._source.server.url
        done = self._stage.run(url, "backup", "run", self.folder, *flags, clock=clock, rule=rule)
        if done.succeeded:
            self._stage.check("backup-is-true", self._has_present(), f"{self._truth.now} is missing ({done})")
            self._offered.add(self._truth.now.data)

    def restore_source(self) -> None:
        """Replace the source with the archive's latest state."""
        server, file = self._source.server, self._stage.directory / "latest"
        if self._kvctl("restore", f"--snapshot-file={file}").succeeded:
            for each in (self._trial, server):
                each.wipe()
                self._stage.run(self._url, "snapshot", "restore", file, *each.identity, rule="must-restore")
            self._source.begin_history(self._truth.path_to(self._read_trial()) or [State()])

    def settle(self) -> None:
        """Wait until the archiver has stored the present state."""
        if self.archiver.command is None or self._source.is_hidden:
            return
        self._move_if_refused()

        def has_caught_up() -> bool:
            self.archiver.revive()
            return self._has_present()

        is_there = self._stage.wait_for(has_caught_up, is_owed=True)
        if self._stage.check("must-archive", is_there, self.archiver.command):
            self._offered.add(self._truth.now.data)
            self._first_s, self._last_s = min(self._first_s, time.time()), self._truth.now.asked_s - 1

    def _has_present(self) -> bool:
        now, windows = self._truth.now, self._windows()
        if not (ends := [each for each in windows if each["last_revision"] == now.data.revision]):
            return False
        found = self._restore(*_generation(ends[-1]))
        if found is None or found.state != now:
            return False
        if self._has_changed_users():
            last = self._restore_revision(ends[-1], now.data.revision)
            self._stage.check("last-revision-has-users", not last or last.state == now, last)
        return True

    def _has_changed_users(self) -> bool:
        """Whether users have changed since the last revision."""
        return self._truth.current.data.count(self._truth.now.data) > 1

    def check(self) -> None:
        windows = self._windows()
        if windows or self._offered:
            self._check_nothing_lost(self._check_windows(windows))
        if not windows:
            return
        # Only the files of a released archiver can be unproven.
        self._kvctl(
            "verify",
            *["--allow-unproven"] * (self._was_released and not self._stage.checkout),
            rule="must-verify",
        )
        if windows[-1].get("generation", 1) > 1:
            self._restore()
        first_s, last_s = map(
            _seconds, map(self._stage.random.choice(windows).get, ("first_time", "last_time"))
        )
        for time_s in (*self._source.quiet_times_s[-2:], self._stage.random.uniform(first_s, last_s)):
            if abs(time_s - time.time()) < 86_400:  # not the time of a wrong clock
                self._check_time(time_s)

    def _check_windows(self, windows: list[Any]) -> set[Data]:
        """Restore the end of each window and a revision within one. Return all that the windows offer."""
        offered: set[Data] = set()
        # Of the windows with the same end, the oldest includes the others.
        widest = {(*_generation(each), each["last_revision"]): each for each in reversed(windows)}
        for window in widest.values():
            first, last = window["first_revision"], window["last_revision"]
            if (end := self._restore_revision(window, last)) is None:
                continue
            path = [each.data for each in self._truth.path_to(end.state) if each.data.revision >= first]
            offered.update(path)
            if first < last and (
                one := self._restore_revision(window, self._stage.random.randrange(first, last))
            ):
                self._stage.check("window-is-one-history", one.state.data in path, f"{one}, and then {end}")
        return offered

    def _check_nothing_lost(self, offered: set[Data]) -> None:
        lost = sorted(self._offered - offered - {Data()}, key=lambda data: data.revision)
        for_good = [old for old in lost if not any(self._truth.leads_to(old, new) for new in offered)]
        if self._stage.check("archive-keeps-last-copy", not for_good, "".join(map(str, for_good[-1:]))):
            revisions = [each.revision for each in lost]
            self._stage.check("archive-keeps-points", self._was_pruned or not lost, f"{revisions} are gone")
        self._offered, self._was_pruned = offered, False

    def _check_time(self, time_s: float) -> None:
        source = self._source
        is_owed = source.knows_history and source.has_whole_past and self._first_s < time_s < self._last_s
        # If users changed before and after the time, the archiver may have missed those in between.
        sides = (self._truth.current.between(*side) for side in ((0, time_s + 1), (time_s - 1, math.inf)))
        is_owed &= any(len({state.users for state in side}) == 1 for side in sides)
        found = self._restore(f"--time={time_text(time_s)}", rule="must-restore-time" if is_owed else "")
        if found is not None:
            late_s = self._stage.lateness_s(time_s)
            right = [state for history in self._truth.histories for state in history.at(time_s, late_s)]
            text = f"{time_text(time_s)} gave {found}, not one of {[each.data.revision for each in right]}"
            if self._stage.check("time-is-true", found.has_keys_of(right), text):
                self._stage.check("users-are-true", found.is_among(right), text)

    def _restore_revision(self, window: Any, revision: int) -> Restored | None:
        found = self._restore(*_generation(window), f"--revision={revision}", rule="must-restore")
        if found is not None:
            self._stage.check("revision-is-true", found.state.data.revision == revision, found)
        return found

    def _restore(self, *point: str, rule: str = "") -> Restored | None:
        """Restore a point, and read it from a member. It must be a state that the source has had."""
        self._trial.wipe()
        if self._stage.checkout is None:
            point += ("--allow-earlier-users",)
        if not (done := self._kvctl("restore", *point, *self._trial.identity, rule=rule)).succeeded:
            return None
        found = Restored(self._read_trial(), done, self._stage.checkout is not None)
        if self._stage.check("restore-is-true", found.has_keys_of(self._truth.states), found):
            self._stage.check("users-are-true", found.is_among(self._truth.states), found)
        return found

    def _read_trial(self) -> State:
        self._trial.checkout = self._stage.checkout
        self._trial.restart()
        state = self._trial.state()
        self._trial.wipe()
        return state

    def _windows(self) -> list[Any]:
        if self.folder.exists() and (listed := self._kvctl("list")).succeeded:
            return listed.result["windows"]
        return []

    def _kvctl(self, command: str, *flags: str, rule: str = "") -> Command:
        return self._stage.run(self._url, "backup", command, self.folder, *flags, rule=rule)


def _generation(window: Any) -> list[str]:
    """Version 0.2.0 has no generations."""
    return [f"--generation={window['generation']}"] if "generation" in window else []


def _seconds(text: str) -> float:
    return datetime.fromisoformat(text).timestamp()
