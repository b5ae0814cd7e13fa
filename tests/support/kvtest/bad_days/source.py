"""What happens to the source: writes and disasters. Each is recorded in the truth."""

import itertools
import subprocess
import time
from dataclasses import replace
from typing import Any

import grpc
from kvtest.bad_days.servers import Server, copy_directory, is_refusal
from kvtest.bad_days.stage import Stage, UndecidedError
from kvtest.bad_days.truth import State
from kvtest.programs import program

__all__ = ["PREFIX", "Source"]

PREFIX = "app/"
#: So small that later writes of another history can reach the same revisions.
_BUMP = 7
#: The middle of such a pause is more than a second from every write, so it has only one right answer.
_PAUSE_S = 2.2


class Source:
    def __init__(self, stage: Stage, *, is_etcd: bool) -> None:
        self._stage, self._truth = stage, stage.truth
        flags = () if is_etcd else ("--feature-level-delay=0s",)
        self.server = Server(stage, "source", *flags, is_etcd=is_etcd)
        self._hidden_url, self._numbers = stage.new_url(), itertools.count(1)
        self._disk, self._snapshot = stage.directory / "disk.data", stage.directory / "snapshot"
        self._on_disk: list[State] = []
        self._in_snapshot: list[State] = []
        #: Counts the events after which an earlier switch no longer holds.
        self.epoch = 0
        self.compactions = self.restarts = self.wrong_clocks = 0
        #: Whether the source has always known its history's identity and times.
        self.knows_history = not is_etcd and stage.checkout is None
        self.quiet_times_s: list[float] = []

    @property
    def is_hidden(self) -> bool:
        return self.server.url == self._hidden_url

    @property
    def has_whole_past(self) -> bool:
        """Whether nothing has happened that may cost old revisions or their times."""
        return not (self.compactions or self.wrong_clocks or self._truth.histories[1:])

    def record(self, state: State, asked_s: float) -> None:
        is_wrong = bool(self.server.clock)
        self._truth.current.states.append(State(state.data, state.users, asked_s, time.time(), is_wrong))
        self._stage.note(f"  the source has {state}")

    # -- ordinary work

    def write(self, count: str = "1") -> None:
        """Change two keys in each revision, and end with a new key. No value occurs twice."""
        for _ in range(int(count) - 1):
            one, other = (PREFIX + name for name in self._stage.random.sample("abcd", 2))
            value = f"v{next(self._numbers)}"
            self._change({one: value, other: self._stage.random.choice([value, None])})
        self._change({f"{PREFIX}{next(self._numbers)}": "new"})

    def delete(self) -> None:
        if keys := self._truth.now.data.values(PREFIX):
            self._change(dict.fromkeys(keys))

    def mimic(self) -> None:
        """Reach the last revision of the previous history, with the same last write, as a script would."""
        last = self._truth.histories[-2:][0].states[-1].data
        if (missing := last.revision - self._truth.now.data.revision) > 1:
            self.write(str(missing - 1))
            changes = {key: pair.value for key, pair in last.pairs if pair.mod_revision == last.revision}
            self._change(changes) if changes else self.delete()

    def lease(self) -> None:
        """Take a lock, or end its lease."""
        now, number = self._truth.now, next(self._numbers)
        if (held := dict(now.data.pairs).get("lock")) and held.lease:
            self._call(replace(now, data=now.data.after({"lock": None})), "Lease/LeaseRevoke", ID=held.lease)
        elif self._call(now, "Lease/LeaseGrant", ID=number, TTL=100_000):
            self._change({"lock": f"v{number}"}, number)

    def add_user(self) -> None:
        now, name = self._truth.now, f"user{next(self._numbers)}"
        if self._may_change_users():
            self._call(replace(now, users=now.users | {name}), "Auth/UserAdd", name=name, password=name)

    def delete_user(self) -> None:
        now = self._truth.now
        if (name := min(now.users, default=None)) and self._may_change_users():
            self._call(replace(now, users=now.users - {name}), "Auth/UserDelete", name=name)

    def _may_change_users(self) -> bool:
        """The alarm that stops etcd or an earlier release doesn't stop changes of users."""
        return self.knows_history or self.server.takes_writes()

    def compact(self) -> None:
        self.compactions += 1
        try:
            self._call(self._truth.now, "KV/Compact", revision=self._truth.now.data.revision, physical=True)
        except grpc.RpcError as error:
            if error.code() is not grpc.StatusCode.OUT_OF_RANGE:  # it was compacted already
                raise

    def pause(self) -> None:
        """Let time pass. The checks ask for the middle of the pause."""
        self.quiet_times_s.append(time.time() + _PAUSE_S / 2)
        time.sleep(_PAUSE_S)

    def _change(self, changes: dict[str, str | None], lease: int = 0) -> None:
        operations = [
            {"request_delete_range": {"key": key.encode()}}
            if value is None
            else {"request_put": {"key": key.encode(), "value": value.encode(), "lease": lease}}
            for key, value in changes.items()
        ]
        now = self._truth.now
        self._call(replace(now, data=now.data.after(changes, lease)), "KV/Txn", success=operations)

    def _call(self, result: State, method: str, **fields: Any) -> bool:
        asked_s = time.time()
        try:
            self.server.call(method, **fields)
        except grpc.RpcError as error:
            if is_refusal(error):
                return False
            raise
        if result != self._truth.now:
            self.record(result, asked_s)
        return True

    # -- outages

    def restart(self) -> None:
        self.restarts += 1
        self.server.restart()
        self.check()

    def hide(self) -> None:
        """Run at an address that the archivers and followers don't know, as behind a broken network."""
        self.server.url = self._hidden_url
        self.restart()

    def reveal(self) -> None:
        if self.is_hidden:
            self.server.url = self.server.public_url
            self.restart()

    def set_clock(self, clock: str = "") -> None:
        if not self.server.is_etcd and clock != self.server.clock:
            self.server.clock = clock
            self.wrong_clocks += bool(clock)
            self.restart()

    def check(self) -> None:
        found, now = self.server.state(), self._truth.now
        if not self._stage.check("source-is-true", found == now, f"it has {found}, not {now}"):
            raise UndecidedError("the source differs from the record")

    # -- disasters

    def wipe(self) -> None:
        self.server.wipe()
        self.begin_history([State(asked_s=time.time())])

    def copy_disk(self) -> None:
        """Take a snapshot of the volume under the running member."""
        self.server.freeze()
        copy_directory(self.server.data_dir, self._disk)
        self.server.thaw()
        self._on_disk = list(self._truth.current.states)

    def roll_disk_back(self) -> None:
        if self._on_disk:
            self.server.kill()
            copy_directory(self._disk, self.server.data_dir)
            self.begin_history(self._on_disk)

    def recover(self) -> None:
        self.server.kill()
        self.begin_history(self._truth.current.states, "--force-new-cluster")

    def save(self) -> None:
        if self.server.is_etcd:  # its snapshot lacks the last 100 ms, unless a hash commits them
            self.server.call("Maintenance/Hash")
        if self._stage.run(self.server.url, "snapshot", "save", self._snapshot, rule="must-save").succeeded:
            self._in_snapshot = list(self._truth.current.states)

    def restore(self, bumped: str = "") -> None:
        if not (states := self._in_snapshot):
            return
        self.server.wipe()
        arguments = ["snapshot", "restore", self._snapshot, *self.server.identity]
        if bumped:
            arguments += [f"--bump-revision={_BUMP}", "--mark-compacted"]
            data = replace(states[-1].data, revision=states[-1].data.revision + _BUMP)
            states = [*states, State(data, states[-1].users, time.time())]
        if self.server.is_etcd:
            subprocess.run([program("etcdutl"), *arguments], check=True, capture_output=True)
        else:
            self._stage.run(self.server.url, *arguments, rule="must-restore")
        self.begin_history(states)

    def begin_history(self, states: list[State], *flags: str) -> None:
        """Start the member on a data directory that has the last of these states."""
        self.epoch += 1
        self.server.restart(*flags)
        self._truth.branch(states, time.time())
        self.check()
