"""Plays a story: the kind of its source with its traits, and then events such as ``wipe`` or ``write:3``.

Every event is allowed at every point, so a story stays valid when some are left out.
"""

import re
import subprocess
from collections import Counter
from collections.abc import Callable
from functools import partial
from operator import attrgetter
from pathlib import Path

import grpc
from kvtest.bad_days.backups import Backups
from kvtest.bad_days.growth import Growth
from kvtest.bad_days.past import Past
from kvtest.bad_days.source import Source
from kvtest.bad_days.stage import TIMEOUTS, Outcome, Settings, Stage, UndecidedError
from kvtest.bad_days.standby_backups import StandbyBackups
from kvtest.bad_days.standbys import Standbys

__all__ = ["RELEASES", "SOURCES", "play"]

#: With one of these as the source, everything runs that release until the story upgrades it.
RELEASES = {"0.10.0": "ef515926"}
SOURCES = ("kvcluster", "etcd", *RELEASES)
_TRAITS = r"three|auth|tls|bucket|key|level1|scheduled|2\^\d+"
#: After these events, no alarm and no refusal is justified.
_ORDINARY = re.compile(
    r"write|update|delete|lease|(add|delete)-user|compact|pause|wait:.*|night|step-clock:.*|restart|reboot"
    r"|replace-member|copy-disk|save|back-up|prune|drill|undelete|roll-back.*|switch|restart-standby|write:.*"
    r"|(start|stop|upgrade)-.*|renew-(key|certificate)|settle|check|measure"
)


def play(story: str, directory: Path, settings: Settings) -> Outcome:
    """Play a story in a new directory, which gets all logs. It ends at the first broken rule."""
    source, *words = story.split()
    (kind, *traits), events = source.split("+"), []
    if kind not in SOURCES:
        raise ValueError(f"a story begins with one of {', '.join(SOURCES)}, not with {kind}")
    if unknown := [each for each in traits if not re.fullmatch(_TRAITS, each)]:
        raise ValueError(f"{unknown[0]} is not one of the traits {_TRAITS}")
    for word in words:  # such as 7*night,restart
        count, _, repeated = word.rpartition("*")
        events += repeated.split(",") * int(count or 1)
    directory.mkdir(parents=True)
    stage = Stage(directory, settings.released.get(kind, settings.former), settings.patience_s, traits)
    stage.note(story)
    try:
        _World(stage, settings.former, is_etcd=kind == "etcd").play(
            [*events, "check"], goes_on=settings.former is not None
        )
    except (UndecidedError, TimeoutError, subprocess.TimeoutExpired) as error:
        stage.outcome.undecided = str(error)
    except grpc.RpcError as error:
        stage.outcome.undecided = f"{error.code().name}: {error.details()}"
        stage.check("must-answer", error.code() in TIMEOUTS, stage.outcome.undecided)
    except ChildProcessError as error:
        stage.check("no-crash", False, error)
    finally:
        stage.close()
    return stage.outcome


class _World:
    def __init__(self, stage: Stage, upgraded: Path | None, *, is_etcd: bool) -> None:
        self._stage, self._upgraded = stage, upgraded
        source = self._source = Source(stage, is_etcd=is_etcd)
        backups = self._backups = Backups(stage, source)
        standbys = self._standbys = Standbys(stage, source)
        past = self._past = Past(stage, source, backups)
        self._standby_backups = StandbyBackups(stage, source, standbys)
        methods = (
            *(source.update, source.step_clock, source.reboot, source.server.replace_member),
            *(backups.wait, backups.night, backups.drill, backups.expire, backups.lose_file, backups.clone),
            *(stage.renew_certificate, self.renew_key, Growth(stage, source, backups).measure),
            *(source.write, source.delete, source.mimic, source.lease, source.add_user, source.delete_user),
            *(source.compact, source.pause, source.restart, source.hide, source.reveal, source.set_clock),
            *(
                source.wipe,
                source.copy_disk,
                source.roll_disk_back,
                source.recover,
                source.save,
                source.restore,
            ),
            *(backups.back_up, backups.prune, backups.restore_source, past.undelete, past.roll_back),
            *(standbys.switch, standbys.switch_all, standbys.break_switch, standbys.go_back),
            *(self.settle, self.check, self.upgrade_tools, self.upgrade_source, self.upgrade_standby),
        )
        self._events: dict[str, Callable[..., None]] = {
            **{method.__name__.replace("_", "-"): method for method in methods},
            "stall-switch": partial(standbys.break_switch, freezes=True),
            "force-switch": standbys.force_switch,
            "replace-copy": partial(self._on_standby, "replace_copy"),
            "renew-standby": partial(self._on_standby, "renew"),
            "restart-standby": partial(self._on_standby, "server.restart"),
        }
        for verb in ("start", "stop", "kill", "freeze", "thaw"):
            self._events[f"{verb}-archiver"] = getattr(backups.archiver, verb)
            self._events[f"{verb}-standby-archiver"] = getattr(self._standby_backups.archiver, verb)
            self._events[f"{verb}-follower"] = partial(self._on_standby, f"follower.{verb}")

    def play(self, events: list[str], *, goes_on: bool) -> None:
        """With ``goes_on``, play to the end. An old release's common faults would hide its rare ones."""
        if unknown := {event.partition(":")[0] for event in events} - self._events.keys():
            raise ValueError(f"{min(unknown)} is not one of the events {', '.join(sorted(self._events))}")
        self._source.found()
        seen = Counter[str]()
        for event in events:
            name, *arguments = event.split(":")
            seen[name] += 1
            # An event makes the same choices after events of other kinds were left out.
            self._stage.random.seed(f"{event} {seen[name]}")
            self._stage.note(event)
            self._stage.is_ordinary &= bool(_ORDINARY.fullmatch(event))
            self._events[name](*arguments)
            if self._stage.outcome.findings and not goes_on:
                return

    def _on_standby(self, method: str, name: str = "a") -> None:
        attrgetter(method)(self._standbys[name])()

    def settle(self) -> None:
        self._backups.settle()
        for standby in self._standbys.values():
            standby.settle()
        self._standbys.check()
        self._standby_backups.settle()

    def check(self) -> None:
        self.settle()
        self._backups.check()
        self._standby_backups.check()
        self._past.check()
        self._source.check_alarms()

    def renew_key(self) -> None:
        self._stage.add_key()
        self._backups.archiver.restart()
        self._standby_backups.archiver.restart()

    def upgrade_tools(self) -> None:
        self._stage.checkout = self._upgraded
        self._stage.upgraded_s = self._stage.upgraded_s and self._stage.now()
        self._standby_backups.archiver.restart()
        for tool in (self._backups.archiver, *(each.follower for each in self._standbys.values())):
            tool.restart()

    def upgrade_source(self) -> None:
        self._source.server.checkout = self._upgraded
        self._source.reboot()

    def upgrade_standby(self) -> None:
        for standby in self._standbys.values():
            standby.server.checkout = self._upgraded
            standby.server.restart()
