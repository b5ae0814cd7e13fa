"""An archive in a folder or a bucket. Each restore from it is started, read and used."""

from contextlib import suppress
from datetime import datetime
from typing import Any, NamedTuple

import grpc
from kvtest.bad_days.servers import Server
from kvtest.bad_days.stage import TIMEOUTS, Command, Stage, has_history
from kvtest.bad_days.truth import State
from kvtest.buckets import BUCKET

__all__ = ["Archive", "Restored", "generation_of", "seconds_of"]

_CONTINUOUS = ("--continuous", "--interval=0.3s", "--hash-interval=1s")
#: The default schedule would take a snapshot in a story that runs at midnight.
_NO_SCHEDULE = ("--schedule=0 0 29 2 *",)


class Restored(NamedTuple):
    state: State
    command: Command
    #: Version 0.2.0 never warns of users.
    is_silent: bool

    def is_among(self, states: list[State]) -> bool:
        """Users have no revisions, so a restore may warn that it can't place their changes."""
        is_excused = "users" in self.command.warnings or (self.is_silent and not self.state.users)
        return self.state in states or (is_excused and self.has_keys_of(states))

    def has_keys_of(self, states: list[State]) -> bool:
        return any(self.state.data == each.data for each in states)

    def __str__(self) -> str:
        return f"{self.state} ({self.command})"


class Archive:
    def __init__(self, stage: Stage, name: str) -> None:
        self._stage, self._name = stage, name
        self.trial = Server(stage, f"{name}-trial")
        #: The URL and the options that open it.
        self.place = [str(stage.directory / name)]
        if stage.bucket:
            self.place = [f"s3://{BUCKET}/{name}", f"--store-endpoint={stage.bucket.url}"]
        if "key" in stage.traits:
            self.place.append(f"--encryption-key={stage.key_file}")

    def files(self) -> dict[str, int]:
        """Return the size of each file."""
        stage, sizes = self._stage, {}
        if stage.bucket:
            files = stage.bucket.files.copy()
            return {name: len(files[name]) for name in files if name.startswith(f"{self._name}/")}
        for path in (stage.directory / self._name).rglob("*"):
            with suppress(FileNotFoundError):
                if path.is_file() and path.suffix != ".part":
                    sizes[str(path.relative_to(stage.directory))] = path.stat().st_size
        return sizes

    def delete(self, name: str) -> None:
        self._stage.note(f"  deleted {name}")
        if self._stage.bucket:
            self._stage.bucket.files.pop(name, None)
        else:
            (self._stage.directory / name).unlink(missing_ok=True)

    def start_archiver(self, server: Server, *flags: str) -> Command:
        arguments = *self.place, *_CONTINUOUS, *(flags or _NO_SCHEDULE)
        return self._stage.start(server.public_url, "backup", "run", *arguments)

    def back_up(self, server: Server, *flags: str, clock: str = "", rule: str = "") -> Command:
        return self._stage.run(server.url, "backup", "run", *self.place, *flags, clock=clock, rule=rule)

    def kvctl(self, command: str, *flags: str, rule: str = "") -> Command:
        """Run a command that needs no cluster."""
        return self._stage.run(self.trial.url, "backup", command, *self.place, *flags, rule=rule)

    def windows(self) -> list[Any]:
        if self.files() and (listed := self.kvctl("list")).succeeded:
            return listed.result["windows"]
        return []

    def restore(self, *flags: str, rule: str = "") -> Restored | None:
        self.trial.wipe()
        # The checks compare revisions.  A bump in ``flags`` comes later, and counts.
        if not (
            done := self.kvctl("restore", "--bump-revision=0", *flags, *self.trial.identity(), rule=rule)
        ).succeeded:
            return None
        return Restored(self.read_trial(), done, not has_history(self._stage.checkout))

    def read_trial(self) -> State:
        self.trial.checkout = self._stage.checkout
        self.trial.restart()
        state = self.trial.state()
        try:
            problem = self.trial.use()
        except grpc.RpcError as error:
            if error.code() in TIMEOUTS:
                raise
            problem = f"{error.code().name}: {error.details()}"
        self._stage.check("restore-is-usable", not problem, f"at revision {state.data.revision}, {problem}")
        self.trial.wipe()
        return state


def generation_of(window: Any) -> list[str]:
    """Version 0.2.0 has no generations."""
    return [f"--generation={window['generation']}"] if "generation" in window else []


def seconds_of(text: str) -> float:
    return datetime.fromisoformat(text).timestamp()
