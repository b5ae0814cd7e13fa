"""Runs archivers, and compares what the archive lists and restores with the truth."""

import math
from contextlib import nullcontext
from dataclasses import replace
from typing import Any

from kvtest.bad_days.archives import Archive, Restored, generation_of, seconds_of
from kvtest.bad_days.dates import DAY_S, PERIODS_S
from kvtest.bad_days.source import PREFIX, Source
from kvtest.bad_days.stage import Stage, has_history, time_text
from kvtest.bad_days.supervisor import Supervisor
from kvtest.bad_days.truth import Data, History, State

__all__ = ["Backups"]

_NIGHTLY = ("--keep=2", "--verify")
#: After a disaster, the operator raises the revision by this much for each second of the archive's age.
_BUMP_PER_S = 250_000


class Backups:
    def __init__(self, stage: Stage, source: Source) -> None:
        self._stage, self._source, self._truth = stage, source, stage.truth
        self.archive = Archive(stage, "archive")
        #: With these flags the archiver does the nightly job itself.
        self._upkeep = _NIGHTLY * ("scheduled" in stage.traits)
        self.archiver = Supervisor(stage, lambda: self.archive.start_archiver(source.server, *self._upkeep))
        self._begun_s, self._has_lost_files = stage.now(), False
        #: The files that the archive had when time last passed.
        self._old_files: list[str] = []
        self._cluster_id = 0
        #: What the archive offered at the last check.
        self._offered: set[Data] = set()
        #: Whether retention has had the right to delete some of that.
        self._was_pruned = False
        #: The archive has followed the source from the first time to the second.
        self._first_s, self._last_s = math.inf, -math.inf

    def back_up(self, clock: str = "") -> None:
        """Run once, as cron would. On the first day, only a second wrong clock may delete anything."""
        self._source.wrong_clocks += bool(clock)
        self._run_once("--keep-days=1", clock=clock)
        self._was_pruned |= self._source.wrong_clocks > 1 or self._stage.now() > self._begun_s + DAY_S
        self._first_s = max(self._first_s, self._stage.now() - DAY_S)

    def prune(self) -> None:
        self._run_once("--keep=1", "--verify")
        self._was_pruned, self._first_s = True, math.inf

    def nightly_job(self) -> None:
        """A year has too many nights to restore each, so only the job itself verifies."""
        self._run_once(*_NIGHTLY, restores=False)
        self._was_pruned, self._first_s = True, math.inf

    def wait(self, period: str) -> None:
        self._old_files = list(self.archive.files())
        self._source.wait(period)

    def night(self) -> None:
        """Work for a day, compact, and back up."""
        self._source.update()
        self.wait("day")
        self._source.update()
        self._source.compact()
        if not (self._upkeep and self.archiver.command) or self._source.is_hidden:
            self.nightly_job()
            return

        def has_new_snapshot() -> bool:
            self.archiver.revive()
            return any(".snapshot." in name for name in self.archive.files().keys() - self._old_files)

        self._stage.check(
            "must-back-up", self._stage.wait_for(has_new_snapshot, is_owed=True), self.archiver.command
        )

    def drill(self) -> None:
        """Restore the latest state beside the source, with the revision that the operator would give it."""
        if not (windows := self.archive.windows()):
            return
        last, stage = windows[-1], self._stage
        bump = 10**9 + _BUMP_PER_S * max(round(stage.now() - seconds_of(last["last_time"])), 0)
        flags = f"--bump-revision={bump}", "--mark-compacted"
        if found := self.archive.restore(*flags, rule="needs-no-person" * stage.is_ordinary):
            data = replace(found.state.data, revision=found.state.data.revision - bump)
            is_latest = data.revision >= last["last_revision"] or not stage.is_ordinary
            stage.check("restore-is-true", is_latest and self._truth.leads_to(data, data), found)

    def expire(self, folder: str = "") -> None:
        """Delete the files from before the last wait, as a lifecycle rule does: all, or those in a folder."""
        self._lose([name for name in self._old_files if f"{folder}/" in name])

    def lose_file(self) -> None:
        """Delete one file of changes."""
        names = sorted(name for name in self.archive.files() if "/changes/" in name)
        self._lose(self._stage.random.sample(names, min(len(names), 1)))

    def _lose(self, names: list[str]) -> None:
        for name in names:
            self.archive.delete(name)
            self._offered, self._first_s, self._has_lost_files = set(), math.inf, True
        self._stage.calendar.skip(PERIODS_S["minutes"])  # in which the archiver must notice

    def clone(self) -> None:
        """Copy the machine with its backup job. Both take writes, until somebody ends the copy."""
        source, stage = self._source, self._stage
        if source.server.is_etcd or source.is_hidden or not source.server.takes_writes():
            return
        self.settle()
        clone = source.copy("clone")
        history = History(self._truth.path_to(clone.state()))
        self._truth.histories.insert(-1, history)
        archiver = self.archiver.command and self.archive.start_archiver(clone, *self._upkeep)
        for _ in range(2):
            source.update()
            asked_s = stage.now()
            clone.call("KV/Put", key=f"{PREFIX}clone".encode(), value=str(asked_s).encode())
            history.states.append(replace(clone.state(), asked_s=asked_s, answered_s=stage.now()))
            if archiver:
                stage.wait_for(lambda: not archiver.is_running, is_owed=False)
            else:
                self.archive.back_up(source.server)
                self.archive.back_up(clone)
        if (found := self._restore()) and not found.command.warnings:
            stage.check("latest-is-no-clone", found.has_keys_of(self._truth.current.states), found)
        if archiver:
            archiver.kill()
        clone.wipe()
        history.ended_s = stage.now()

    def _move_if_refused(self) -> None:
        """An archive may refuse a cluster with another ID. That must not harm it, and a new one must work."""
        server = self._source.server
        former_id, self._cluster_id = self._cluster_id, server.call("Maintenance/Status").header.cluster_id
        if former_id in (0, self._cluster_id):
            return
        if not self.archive.back_up(server).succeeded:
            self.check()
            self.archive, self._offered = Archive(self._stage, f"archive-{self._source.epoch}"), set()
            self.archiver.restart()

    def _run_once(self, *flags: str, clock: str = "", restores: bool = True) -> None:
        self._move_if_refused()
        may_fail = clock or self._source.server.clock or (self._has_lost_files and "--verify" in flags)
        done = self.archive.back_up(
            self._source.server, *flags, clock=clock, rule="" if may_fail else "must-back-up"
        )
        if done.succeeded and restores:
            self._stage.check("backup-is-true", self._has_present(), f"{self._truth.now} is missing ({done})")
            self._offered.add(self._truth.now.data)

    def restore_source(self) -> None:
        """Replace the source with the archive's latest state."""
        server, file = self._source.server, self._stage.directory / "latest"
        if self.archive.kvctl("restore", f"--snapshot-file={file}").succeeded:
            for each in (self.archive.trial, server):
                each.wipe()
                for identity in map(each.identity, each.members):
                    self._stage.run(server.url, "snapshot", "restore", file, *identity, rule="must-restore")
            self._source.begin_history(self._truth.path_to(self.archive.read_trial()) or [State()])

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
            if self._first_s < self._source.compacted_s or self._upkeep:
                self._first_s = math.inf
            self._first_s, self._last_s = min(self._first_s, self._stage.now()), self._truth.now.asked_s - 1

    def _has_present(self) -> bool:
        now, windows = self._truth.now, self.archive.windows()
        if not (ends := [each for each in windows if each["last_revision"] == now.data.revision]):
            return False
        found = self._restore(*generation_of(ends[-1]))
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
        self._was_pruned |= bool(self._upkeep)
        with self.archiver.paused() if self._upkeep else nullcontext():
            self._check()

    def _check(self) -> None:
        windows = self.archive.windows()
        if windows or self._offered:
            self._check_nothing_lost(self._check_windows(windows))
        if not windows:
            return
        stage = self._stage
        rule = "" if self._has_lost_files else "must-verify"
        self.archive.kvctl("verify", rule=rule)
        if windows[-1].get("generation", 1) > 1:
            self._restore(rule="needs-no-person" * stage.is_ordinary)
        first_s, last_s = map(
            seconds_of, map(self._stage.random.choice(windows).get, ("first_time", "last_time"))
        )
        for time_s in (*self._source.quiet_times_s[-2:], self._stage.random.uniform(first_s, last_s)):
            is_real = self._begun_s < time_s < stage.now()  # not the time of a wrong clock
            if is_real and not stage.calendar.is_near_step(time_s):
                self._check_time(time_s)

    def _check_windows(self, windows: list[Any]) -> set[Data]:
        """Restore the end of each window and a revision within one. Return all that the windows offer."""
        offered: set[Data] = set()
        # Of the windows with the same end, the oldest includes the others.
        widest = {(*generation_of(each), each["last_revision"]): each for each in reversed(windows)}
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
        lost = sorted(
            self._offered - offered - {Data(), self._truth.histories[0].data[0]},
            key=lambda data: data.revision,
        )
        for_good = [old for old in lost if not any(self._truth.leads_to(old, new) for new in offered)]
        if self._stage.check("archive-keeps-last-copy", not for_good, "".join(map(str, for_good[-1:]))):
            revisions = [each.revision for each in lost]
            self._stage.check("archive-keeps-points", self._was_pruned or not lost, f"{revisions} are gone")
        self._offered, self._was_pruned = offered, False

    def _check_time(self, time_s: float) -> None:
        source = self._source
        is_owed = source.has_past(self._first_s) and self._first_s < time_s < self._last_s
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
        found = self._restore(*generation_of(window), f"--revision={revision}", rule="must-restore")
        if found is not None:
            self._stage.check("revision-is-true", found.state.data.revision == revision, found)
        return found

    def _restore(self, *point: str, rule: str = "") -> Restored | None:
        """Restore a point, and read it from a member. It must be a state that the source has had."""
        if has_history(self._stage.checkout):
            point += ("--allow-earlier-users",)
        if (found := self.archive.restore(*point, rule=rule)) is None:
            return None
        if self._stage.check("restore-is-true", found.has_keys_of(self._truth.states), found):
            self._stage.check("users-are-true", found.is_among(self._truth.states), found)
        return found
