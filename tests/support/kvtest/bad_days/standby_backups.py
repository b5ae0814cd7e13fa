"""Archives a standby, to spare the source. Its restores must be the source's states of their times."""

from kvtest.bad_days.archives import Archive, seconds_of
from kvtest.bad_days.source import Source
from kvtest.bad_days.stage import Stage, has_history, time_text
from kvtest.bad_days.standbys import Standbys
from kvtest.bad_days.supervisor import Supervisor

__all__ = ["StandbyBackups"]

#: A standby records no times, so its archive may place a write this late.
_LATENESS_S = 10.0


class StandbyBackups:
    def __init__(self, stage: Stage, source: Source, standbys: Standbys) -> None:
        self._stage, self._source, self._standbys = stage, source, standbys
        self._archive = Archive(stage, "standby-archive")
        self.archiver = Supervisor(stage, lambda: self._archive.start_archiver(standbys["a"].server))

    def settle(self) -> None:
        if self.archiver.command is None or (data := self._standbys["a"].data()) is None:
            return

        def has_caught_up() -> bool:
            self.archiver.revive()
            return any(each["last_revision"] == data.revision for each in self._archive.windows())

        is_there = self._stage.wait_for(has_caught_up, is_owed=True)
        self._stage.check("must-archive-standby", is_there, self.archiver.command)

    def check(self) -> None:
        stage, truth = self._stage, self._stage.truth
        if not (has_history(stage.checkout) and self._archive.windows()):
            return
        self._archive.kvctl("verify", rule="must-verify-standby")
        if found := self._archive.restore(rule="needs-no-person" * stage.is_ordinary):
            stage.check("restore-is-true", found.has_keys_of(truth.states), found)
        for time_s in () if self._standbys["a"].has_switched else self._source.quiet_times_s[-2:]:
            found = self._archive.restore(f"--time={time_text(time_s)}")
            is_claimed = found is not None and not found.command.warnings
            if is_claimed or self._is_in_hole(time_s):  # there, a refusal is the true answer
                right = [state for each in truth.histories for state in each.at(time_s, _LATENESS_S)]
                text = f"{time_text(time_s)} gave {found}"
                stage.check("standby-time-is-true", not is_claimed or found.has_keys_of(right), text)

    def _is_in_hole(self, time_s: float) -> bool:
        return any(
            seconds_of(hole["from"]) < time_s < seconds_of(hole["to"])
            for window in self._archive.windows()
            for hole in window.get("holes", ())
        )
