"""Runs standbys and their switches, and compares their data and their status with the truth."""

import time
from collections.abc import Set
from dataclasses import replace
from typing import Any

import grpc
from kvtest.bad_days.servers import Server
from kvtest.bad_days.source import Source
from kvtest.bad_days.stage import TIMEOUT_S, Command, Stage
from kvtest.bad_days.supervisor import Supervisor
from kvtest.bad_days.truth import Data, History

__all__ = ["Standby", "Standbys"]

_SWITCH = ("migrate", "switch", f"--timeout={TIMEOUT_S:g}s")
#: A follower looks for a request to switch twice a second.
_NOTICE_S = 0.8
#: A follower still reports an answer of the source that is this old.
_REPORT_S = 2.0


class Standby:
    """A cluster that follows the source, and its follower."""

    def __init__(self, stage: Stage, source: Source, name: str) -> None:
        self._stage, self._source, self._truth = stage, source, stage.truth
        self.server = Server(stage, name, "--wait-for-fill", "--feature-level-delay=0s")
        self.follower = Supervisor(stage, self._launch)
        self.renew()

    def renew(self) -> None:
        """Begin with an empty disk."""
        self.follower.kill()
        self.server.wipe()
        self.server.restart()
        self._held = Data()
        self._history: History | None = self._truth.current
        self._compactions, self._restarts = self._source.compactions, self._source.restarts
        #: The source's epoch when the follower started, and when a switch was last asked for.
        self._launched_in = self.asked_in = -1
        self.has_switched = self._was_forced = self._may_be_replaced = False

    def _launch(self, *flags: str) -> Command:
        self._launched_in = self._source.epoch if self.has_switched else -1
        flags += (f"--from={self._source.server.public_url}", "--no-pass-on", f"--max-pause={TIMEOUT_S:g}s")
        flags += tuple(f"--from-{each}" for each in self._stage.access)
        return self._stage.start(self.server.url, "migrate", *flags)

    @property
    def is_in_charge(self) -> bool:
        """Whether it has stopped the source, and nobody has undone that."""
        return self.has_switched and not self._was_forced and self.asked_in == self._source.epoch

    @property
    def must_follow(self) -> bool:
        """Whether the follower can prove that the source continues the copy."""
        source = self._source
        # A follower notes the source's new term only some time after a restart.
        knows_term = source.knows_history and (source.restarts == self._restarts or self._stage.is_ordinary)
        has_proof = knows_term or source.compactions == self._compactions
        is_connected = self.follower.command is not None and not source.is_hidden
        return is_connected and has_proof and self._history is self._truth.current and not self.has_switched

    def replace_copy(self) -> None:
        """Give a person's word that the copy may go."""
        status = self._status()
        if status.get("other_history"):
            self.follower.kill()
            self._may_be_replaced, self._history = True, None
            self.follower.command = self._launch(f"--replace-copy-at={status['revision']}")

    def settle(self) -> None:
        """Wait until the copy is up to date, or the follower has ended for a reason."""
        if self.follower.command is None or self._source.is_hidden:
            return
        is_owed = self.must_follow
        self.follower.revive()

        def has_settled() -> bool:
            if is_owed:
                self.follower.revive()
            if not self.follower.command.is_running:
                return self.follower.command.succeeded or not is_owed
            if self.has_switched or self.data() != self._truth.now.data:
                return False
            status = self._status()
            is_ready = status["has_follower"] and not status["problem"]
            return not status["is_switching"] and (is_ready or not self._source.server.takes_writes())

        is_settled = self._stage.wait_for(has_settled, is_owed=is_owed)
        if is_owed:
            self._stage.check("must-follow", is_settled, self.follower.command)

    def check(self) -> Any:
        """Return the status."""
        asked_s, status, check = time.time(), self._status(), self._stage.check
        self.has_switched, self._was_forced = status["phase"] == "switched", status["was_forced"]
        if (data := self.data()) is None:
            return status
        if check("copy-is-true", self._truth.leads_to(data, data), data):
            if self._may_be_replaced:
                self._may_be_replaced = data == self._held
            else:
                check(
                    "standby-keeps-copy",
                    self._held == Data() or self._truth.leads_to(self._held, data),
                    f"{self._held} became {data}",
                )
            self._held = data
        if status["phase"] == "following":
            self._check_lag(status, asked_s, data)
        if self.is_in_charge:
            self._check_has_taken_over("switch-is-true", self._source.deleted_late)
        elif (
            self._launched_in == self._source.epoch
            and (command := self.follower.command)
            and command.succeeded
        ):
            self._check_has_taken_over("second-move-is-true", self._source.deleted_late)
        return status

    def _check_lag(self, status: Any, asked_s: float, data: Data) -> None:
        """The copy has all that the source had ``lag_s`` ago."""
        if status.get("is_lag_known", True) and "lag_s" in status:
            # A report may be under way while the calendar skips or steps.
            first_s = self._stage.calendar.shown_at(asked_s - status["lag_s"] - _REPORT_S)
            first_s, now_s = sorted((first_s, self._stage.now()))
            since = [state.data for each in self._truth.histories for state in each.between(first_s, now_s)]
            self._stage.check("lag-is-true", data in since, f"{status}, with the source at {self._truth.now}")

    def _check_has_taken_over(self, rule: str, deleted_since: Set[str] = frozenset()) -> None:
        found, now = self.server.state(), self._truth.now
        found = replace(found, users=found.users - deleted_since)
        self._stage.check(rule, found == now, f"the standby has {found}, the source {now}")
        self._stage.check(rule, not self._source.server.takes_writes(), "the source takes writes")
        self._stage.check(rule, self.server.takes_writes(), "the standby takes no writes")

    def begin_switch(self) -> Command:
        if not self.has_switched:
            self.asked_in = self._source.epoch
        return self._stage.start(self.server.url, *_SWITCH)

    def end_switch(self, command: Command, *, is_owed: bool) -> bool:
        """Wait for the command, and return whether it has succeeded. An impatient person kills it."""
        self._stage.wait_for(lambda: not command.is_running, is_owed=is_owed)
        command.kill()
        if command.succeeded:
            self._check_has_taken_over("second-move-is-true" if self.has_switched else "switch-is-true")
        self.check()
        return command.succeeded

    def force(self, *, is_owed: bool) -> None:
        self.check()
        rule = "must-take-over" if is_owed and self._held != Data() and not self.has_switched else ""
        asked_s, done = time.time(), self._stage.run(self.server.url, *_SWITCH, "--force", rule=rule)
        if done.succeeded:
            self._stage.check("switch-is-true", self.server.takes_writes(), "the standby takes no writes")
            self._check_lag(done.result, asked_s, self.server.data())
        self.check()

    def _status(self) -> Any:
        return self._stage.run(self.server.url, "migrate", "status", rule="must-show-status").result

    def data(self) -> Data | None:
        try:
            return self.server.data(serializable=True)
        except grpc.RpcError as error:
            if error.code() is grpc.StatusCode.UNAVAILABLE:  # it is being filled
                return None
            raise


class Standbys(dict[str, Standby]):
    """The standbys by their names. Each starts when the story first names it."""

    def __init__(self, stage: Stage, source: Source) -> None:
        self._stage, self._source = stage, source

    def __missing__(self, name: str) -> Standby:
        self[name] = Standby(self._stage, self._source, f"standby-{name}")
        return self[name]

    def check(self) -> None:
        for standby in self.values():
            standby.check()
        in_charge = [name for name, standby in self.items() if standby.is_in_charge]
        if in_charge:
            self._stage.check("one-takes-over", len(in_charge) == 1, f"{in_charge} have taken over")

    def _is_first_switch(self) -> bool:
        return all(each.asked_in < 0 for each in self.values()) and self._source.server.takes_writes()

    def force_switch(self, name: str = "a") -> None:
        self[name].force(is_owed=self._is_first_switch())

    def switch(self, name: str = "a") -> None:
        standby = self[name]
        is_owed = standby.must_follow and self._is_first_switch()

        def switches() -> bool:
            standby.settle()
            return standby.end_switch(standby.begin_switch(), is_owed=is_owed) or standby.has_switched

        if not is_owed:
            switches()
            return
        self._stage.check(
            "must-switch", self._stage.wait_for(switches, is_owed=True), standby.follower.command
        )

    def switch_all(self) -> None:
        """Ask all standbys while the source stalls, so that their followers reach it together."""
        with self._source.server.frozen():
            commands = [standby.begin_switch() for standby in self.values()]
            time.sleep(_NOTICE_S)
        for standby, command in zip(self.values(), commands, strict=True):
            standby.end_switch(command, is_owed=False)

    def break_switch(self, name: str = "a", *, freezes: bool = False) -> None:
        """Kill or freeze the follower as soon as it has stopped the source."""
        standby, source = self[name], self._source.server
        if not (standby.must_follow and source.takes_writes()):
            return
        command, deadline_s = standby.begin_switch(), time.monotonic() + 5 * _NOTICE_S
        while source.takes_writes() and command.is_running and time.monotonic() < deadline_s:
            time.sleep(0.003)
        standby.follower.freeze() if freezes else standby.follower.kill()
        command.kill()
        if not source.takes_writes():
            statuses = [each.check() for each in self.values()]
            is_told = any(
                each["phase"] == "switched" or each.get("source_may_be_stopped") for each in statuses
            )
            self._stage.check("stop-is-shown", is_told or source.takes_writes(), statuses)

    def go_back(self) -> None:
        """Take the guide's way back after a switch."""
        self.check()
        if any(standby.is_in_charge for standby in self.values()):
            self._source.epoch += 1
            fence = [] if self._stage.checkout else ["--fence"]  # A release's kvctl lacks it.
            self._stage.run(self._source.server.url, "alarm", "disarm", *fence, rule="must-go-back")
            if all(each.has_switched or each.asked_in < 0 for each in self.values()):
                self._stage.check("must-go-back", self._source.server.takes_writes(), "writes are refused")
