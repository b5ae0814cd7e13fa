"""Gives the same log entries to the state machines of this checkout and of others, and compares them.

    python tests/tools/bench/replay.py [--checkout DIR ...] [--loads kubernetes ...] [--batch N] [--parts]

Each checkout applies the entries in a process of its own, with LevelDB, watchers and compactions, but without
Raft and sockets. The processes take short turns, so a busy machine slows all of them alike. The exit status
is 1 if their answers, events, hashes or records differ.

kubernetes  guarded writes of 5,000 Leases, 2,000 pods of 10 kB, 200 nodes, and Events
once        keys that are written only once
many        updates of far more keys than a member keeps in memory
"""

import argparse
import gc
import hashlib
import json
import os
import random
import struct
import subprocess
import sys
import tempfile
import time
from collections import Counter, deque
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any, NamedTuple

from kvnode.apply.applier import Applier
from kvnode.apply.genesis import write_genesis
from kvnode.apply.membership import MemberRecord
from kvnode.apply.written import as_message
from kvnode.cli.allocator import keep_freed_memory
from kvnode.compiled import is_compiled
from kvnode.mvcc.watch import WatchHub, WatchSpec
from kvnode.raft.types import Entry, EntryKind

try:
    from kvnode.storage.leveldb.engine import LevelDbEngine
    from kvnode.storage.values.files import Location
except ModuleNotFoundError:  # the other checkout is 0.5.0 or older
    from kvnode.storage.leveldb import LevelDbEngine
    from kvnode.storage.values import Location

STAGES = ("apply", "events", "compaction")
#: What `--parts` turns off, one at a time. The journal is a part of the cache.
PARTS = ("batches of events", "the journal", "the cache")
#: The writes of one turn, and the turns from one compaction to the next.
TURN_WRITES = 800
PERIOD_TURNS = 25
SEGMENT_BYTES = 64 << 20
_TXN, _COMPACT = 3, 4


class Kind(NamedTuple):
    """One kind of object."""

    name: bytes
    value_bytes: int
    #: How many exist at a time; 0 if each is written only once.
    objects: int
    weight: int
    #: An object is deleted after this many writes; 0 for never.
    life: int = 0


LOADS = {
    "kubernetes": (
        Kind(b"leases/kube-node-lease", 870, 5000, 500),
        Kind(b"pods", 10_000, 2000, 350, life=6),
        Kind(b"minions", 12_000, 200, 17),
        Kind(b"events", 700, 0, 250),
    ),
    "once": (Kind(b"events", 700, 0, 1),),
    "many": (Kind(b"configmaps", 1000, 60_000, 1),),
}


def field(tag: int, content: bytes | int) -> bytes:
    """Return a field of a protobuf message."""
    number, head = content if isinstance(content, int) else len(content), [tag]
    while number > 0x7F:
        head.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes((*head, number)) + (b"" if isinstance(content, int) else content)


class Writes:
    """The commands of a load, as an API server would send them. They are the same in each process."""

    def __init__(self, kinds: tuple[Kind, ...]) -> None:
        self._kinds = kinds
        self._chance = random.Random(1)
        self._filler = self._chance.randbytes(1 << 20)
        self._objects: dict[Kind, deque[tuple[bytes, int, int]]] = {kind: deque() for kind in kinds}
        self.revision = 1

    def fill(self) -> list[Kind]:
        return [kind for kind in self._kinds for _ in range(kind.objects)]

    def choose(self, count: int) -> list[Kind]:
        return self._chance.choices(self._kinds, [kind.weight for kind in self._kinds], k=count)

    def command(self, kind: int, payload: bytes) -> bytes:
        return struct.pack(">BQI", kind, 2**63 + self.revision, len(payload)) + payload

    def write(self, kind: Kind) -> bytes:
        chance, objects = self._chance, self._objects[kind]
        self.revision += 1
        if 0 < kind.objects <= len(objects):
            key, revision, age = objects.popleft()
        else:
            key, revision = b"/registry/%b/worker-%016x" % (kind.name, chance.getrandbits(64)), 0
            age = chance.randrange(kind.life or 1)
        if revision and 0 < kind.life <= age:
            operation = field(0x1A, field(0x0A, key))
        else:
            at = chance.getrandbits(19)
            value = self._filler[at : at + kind.value_bytes * 3 // 4 + at % (kind.value_bytes // 2)]
            operation = field(0x12, field(0x0A, key) + field(0x12, value))
            if kind.objects:
                objects.append((key, self.revision, age + 1))
        compare = field(0x0A, field(0x10, 2) + field(0x1A, key) + field(0x30, revision))
        otherwise = field(0x1A, field(0x0A, field(0x0A, key))) if revision else b""
        return self.command(_TXN, compare + field(0x12, operation) + otherwise)


class Log:
    """Files with the entries, in which the state leaves its large values."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._number = self._end = 0

    def append(self, data: bytes) -> None:
        if self._end > SEGMENT_BYTES:
            self._number += 1
        with open(self.segment_path(self._number), "ab") as file:
            file.write(data)
            self._end = file.tell()

    def locate(self, key: bytes) -> Location:
        return Location(self.segment_path(self._number), self._number, self._end)

    def segment_path(self, number: int) -> str:
        return f"{self._directory}/{number}.log"


class Sink:
    """The client of one watch."""

    def __init__(self) -> None:
        self.received: list[bytes] = []
        self.digest = hashlib.sha256()

    def deliver(self, watcher: object, revision: int, batch: Any) -> bool:
        self.received.append(batch.encoded)
        return True


class Machine:
    """A checkout's state machine. This uses only names that release 0.4.0 has too."""

    def __init__(self, directory: Path, load: str, batch_writes: int, without: str) -> None:
        self._without = without
        self._batch_writes = batch_writes
        self._writes, self._log = Writes(LOADS[load]), Log(directory)
        self._engine = LevelDbEngine(directory / "state", create=True, log=self._log)
        self._index = write_genesis(self._engine, 1, [MemberRecord(1, "a", ("http://a:1",), (), False)]).index
        self._applier = Applier(self._engine, is_local=(0).__lt__)
        if without == "the journal":
            self._applier.store.cache.journal.resize(0)
        elif without == "the cache":
            self._applier.store.resize_cache(0)
        self._hub = WatchHub(self._applier.store)
        names = [kind.name for kind in LOADS[load] if kind.objects]
        self._sinks = [Sink() for _ in names]
        # An API server also watches some dozen quiet kinds.
        quiet = [(b"kind%d" % number, Sink()) for number in range(60)]
        for name, sink in [*zip(names, self._sinks, strict=True), *quiet]:
            self._hub.create(WatchSpec(b"/registry/%b/" % name, b"/registry/%b0" % name, prev_kv=True), sink)
        self._answers = hashlib.sha256()
        self._spent_s: Counter[str] = Counter()
        self._mark = 1

    def fill(self) -> None:
        self._write(self._writes.fill(), 40)

    def turn(self) -> None:
        self._write(self._writes.choose(TURN_WRITES), self._batch_writes)

    def compact(self) -> None:
        """Compact up to the revision of the previous call, as an API server does."""
        self._apply(self._writes.command(_COMPACT, field(0x08, self._mark)))
        self._mark = self._writes.revision
        while self._timed("compaction", self._applier.store.compact_step, 500):
            pass

    def spent(self) -> dict[str, float]:
        """Return the CPU time of each stage since the last call."""
        spent_s, self._spent_s = self._spent_s, Counter()
        return spent_s

    def memory(self) -> float:
        _, resident, mapped, *_ = Path("/proc/self/statm").read_text().split()
        return (int(resident) - int(mapped)) * os.sysconf("SC_PAGE_SIZE") / 2**20

    def results(self) -> dict[str, object]:
        store, records = self._applier.store, hashlib.sha256()
        for key, record in self._engine.iterate(b"r", b"s"):
            records.update(key + record)
        return {
            "answers": self._answers.hexdigest(),
            "events": [sink.digest.hexdigest() for sink in self._sinks],
            "hashes": store.rolling.value,
            "records": [records.hexdigest(), store.retained_bytes],
        }

    def is_compiled(self) -> bool:
        return is_compiled()

    def _write(self, kinds: list[Kind], together: int) -> None:
        for at in range(0, len(kinds), together):
            self._apply(b"".join(map(self._writes.write, kinds[at : at + together])))
        assert self._applier.store.current_revision == self._writes.revision, "a write has failed"

    def _apply(self, data: bytes) -> None:
        self._index += 1
        self._log.append(data)
        batch = self._timed("apply", self._applier.apply, [Entry(1, self._index, EntryKind.NORMAL, data)])
        self._timed("events", self._notify, batch.changes)
        for _, answer in batch.results:
            self._answers.update(as_message(answer).SerializeToString())
        for sink in self._sinks:
            for events in sink.received:
                sink.digest.update(events)
            sink.received.clear()

    def _notify(self, revisions: list[Any]) -> None:
        if self._without == "batches of events":
            for each in revisions:
                for _ in self._hub.notify_batch([each]):
                    pass
        elif hasattr(self._hub, "notify_batch"):
            deque(self._hub.notify_batch(revisions), 0)
        else:  # up to 0.4.0
            for revision, changes in revisions:
                for _ in self._hub.notify(revision, changes):
                    pass

    def _timed(self, stage: str, work: Callable[[Any], Any], argument: object) -> Any:
        begun_s = time.thread_time()
        result = work(argument)
        self._spent_s[stage] += time.thread_time() - begun_s
        return result


def serve(directory: str, load: str, batch_writes: str, without: str) -> None:
    """Call the methods of a machine that the standard input names."""
    keep_freed_memory()
    gc.disable()
    machine = Machine(Path(directory), load, int(batch_writes), without)
    for line in sys.stdin:
        print(json.dumps(getattr(machine, line.strip())()), flush=True)


def ask(workers: list[subprocess.Popen[str]], method: str) -> list[Any]:
    """Let one worker after the other call a method."""
    answers = []
    for worker in workers:
        assert worker.stdin is not None
        assert worker.stdout is not None
        print(method, file=worker.stdin, flush=True)
        answers.append(json.loads(worker.stdout.readline() or sys.exit(f"{worker.args!r} has ended")))
    return answers


def compare(load: str, pythons: list[str], given: argparse.Namespace) -> list[str]:
    """Print the rows of a load. Return what differs between the checkouts."""
    with ExitStack() as stack:
        workers = []
        for python, without in [*((each, "") for each in pythons), *((pythons[0], p) for p in given.parts)]:
            directory = stack.enter_context(tempfile.TemporaryDirectory(dir=given.directory))
            # -E ignores PYTHONPATH, which may name this checkout.
            command = [python, "-E", __file__, "--serve", directory, load, str(given.batch), without]
            worker = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            workers.append(stack.enter_context(worker))
        if len(set(ask(workers, "is_compiled"))) > 1:
            sys.exit("only some checkouts have compiled modules: run `make compiled` in each")
        ask(workers, "fill")
        # Only from the third period on does each compaction find the history of a whole period.
        for period in range(2 + given.periods):
            if period == 2:
                ask(workers, "spent")
            for turn in range(PERIOD_TURNS):
                ask(workers[:: 1 if turn % 2 else -1], "turn")
            ask(workers, "compact")
        writes = given.periods * PERIOD_TURNS * TURN_WRITES
        spent = ask(workers, "spent")
        rows = {f"{stage}, µs a write": [each[stage] / writes * 1e6 for each in spent] for stage in STAGES}
        rows["all three"] = [sum(each.values()) / writes * 1e6 for each in spent]
        rows["anonymous memory, MiB"] = ask(workers, "memory")
        ours, *others = ask(workers, "results")
    for row, (own, *figures) in rows.items():
        cells = "".join(f" {figure:.1f} | {own / figure:.2f} |" for figure in figures)
        print(f"| {load}: {row} | {own:.1f} |{cells}", flush=True)
    return [f"{load}: {name}" for name in ours if any(other[name] != ours[name] for other in others)]


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--checkout", type=Path, action="append", help="without one, compare with itself")
    parser.add_argument("--loads", nargs="+", choices=LOADS, default=list(LOADS))
    parser.add_argument("--batch", type=int, default=40, help="writes in each entry")
    parser.add_argument("--periods", type=int, default=3, help="measured periods of 20,000 writes")
    parser.add_argument("--directory", type=Path, default=Path("/var/tmp"))
    parser.add_argument(
        "--parts", action="store_const", const=PARTS, default=(), help="also run without each part"
    )
    given = parser.parse_args()
    if min(given.batch, given.periods) < 1:
        parser.error("all numbers must be positive")
    checkouts = given.checkout or [Path(__file__).parents[3]]
    pythons = [str(checkout.absolute() / ".venv/bin/python") for checkout in checkouts]
    if missing := [python for python in pythons if not Path(python).exists()]:
        parser.error(f"{missing[0]} doesn't exist: run `make compiled` in that checkout")
    columns = [*checkouts, *(f"without {part}" for part in given.parts)]
    print(f"| | kvcluster |{''.join(f' {column} | ratio |' for column in columns)}")
    print("|---" * (2 + 2 * len(columns)) + "|")
    differences = [each for load in given.loads for each in compare(load, [sys.executable, *pythons], given)]
    print(f"\nDifferent: {'; '.join(differences)}." if differences else "\nAll results are the same.")
    return int(bool(differences))


if __name__ == "__main__":
    sys.exit(serve(*sys.argv[2:]) if sys.argv[1:2] == ["--serve"] else main())
