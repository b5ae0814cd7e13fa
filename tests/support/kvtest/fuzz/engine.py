"""Runs one target: changes inputs, looks for new coverage, and stops when an input breaks a rule."""

import ast
import os
import random
import resource
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager, redirect_stderr
from io import StringIO
from pathlib import Path
from typing import TYPE_CHECKING

from kvtest.effort import effort
from kvtest.fuzz.formats import Format

if TYPE_CHECKING:
    from kvtest.fuzz.targets import Target

try:
    import atheris
except ImportError:  # there is no wheel for this platform
    atheris = None

__all__ = ["CORPUS", "fuzz", "instrumented", "read_corpus"]

#: Packages that read untrusted bytes. Instrumenting all packages would take some seconds more.
READERS = [
    f"kvnode.{name}" for name in ("cli", "config", "etcd_files", "mvcc", "rpc", "storage", "transport")
]

#: Exit status after an input that broke a rule.
FOUND_STATUS = 77

#: CPU time that an input may cost. Readers take less than 1 us per byte. Counting coverage and reading each
#: input several times makes it about 20 us. A quadratic reader exceeds this limit at about 20 kB.
BASE_CPU_S = 0.5
CPU_S_PER_BYTE = 100e-6
#: How much one input may raise the process's peak memory.
ADDED_MEMORY_BYTES = 64 << 20
#: Seconds to search for a smaller input that breaks the same rule.
SHRINK_S = 20
#: Limit for the process's memory, so that a reader that never ends gets a MemoryError.
MEMORY_LIMIT_BYTES = 4 << 30

CORPUS = Path(__file__).parents[3] / "system/fuzz" / "corpus"


@contextmanager
def instrumented(*, is_timed: bool) -> Iterator[None]:
    """Measure the coverage of readers that are imported during the block, unless the run is only a sample."""
    if atheris is None or not is_timed:
        yield
        return
    # Hide stderr, because atheris prints the name of each module.
    with redirect_stderr(StringIO()), atheris.instrument_imports(include=READERS):
        yield


def read_corpus(name: str) -> list[bytes]:
    """Return a target's inputs. The file has one Python literal per line."""
    lines = (CORPUS / f"{name}.txt").read_text().splitlines()
    return [ast.literal_eval(line) for line in lines if not line.startswith("#")]


def fuzz(target: "Target", *, seed: int, seconds: int = 0, kept: Path | None = None) -> None:
    """Run ``target`` on many inputs. This ends the process if atheris runs it, or if an input breaks a rule.

    Args:
        target: The reader to test.
        seed: Seed for the mutations.
        seconds: Duration. With 0, the target's own number of inputs is run, or a sample of them.
        kept: Folder that keeps inputs with new coverage for the next run.
    """
    runs = 0 if seconds else effort(target.runs)
    resource.setrlimit(resource.RLIMIT_AS, (MEMORY_LIMIT_BYTES, MEMORY_LIMIT_BYTES))
    corpus = read_corpus(target.name)
    if not seconds:
        guide = "unguided: the run is too short to learn from coverage"
    elif atheris is None:
        guide = "unguided: atheris has no wheel for this platform"
    else:
        guide = "guided by coverage"
    print(f"fuzzing {target.name}, seed {seed}, {guide}", flush=True)
    if atheris is None or not seconds:
        _fuzz_by_chance(target, corpus, seed, runs, seconds)
        return
    with tempfile.TemporaryDirectory() as scratch:
        folder = kept or Path(scratch)
        folder.mkdir(parents=True, exist_ok=True)
        for number, data in enumerate(corpus):
            (folder / f"corpus-{number}").write_bytes(data)
        # Don't pass atheris.Mutate itself: atheris replaces this function when it starts.
        mutator = Mutator(
            target.format, corpus, target.max_bytes, lambda data, limit: atheris.Mutate(data, limit)
        )
        atheris.Setup(
            [
                sys.argv[0],
                f"-seed={seed % 2**32 or 1}",
                f"-max_total_time={seconds}",
                f"-max_len={target.max_bytes}",
                # Disable atheris' own limits: `check` finds slow and large inputs too, and reports more.
                "-timeout=600",
                "-rss_limit_mb=0",
                "-len_control=0",
                f"-artifact_prefix={scratch}/",
                str(folder),
            ],
            lambda data: check(target, data),
            custom_mutator=lambda data, max_bytes, number: mutator.mutated(data, number),
        )
        atheris.Fuzz()


def _fuzz_by_chance(target: "Target", corpus: list[bytes], seed: int, runs: int, seconds: int) -> None:
    chance = random.Random(seed)
    mutator = Mutator(target.format, corpus, target.max_bytes, lambda data, _: _changed(chance, data))
    begun_s = time.monotonic()
    for data in corpus:
        check(target, data)
    number = len(corpus)
    while (not runs or number < runs) and (not seconds or time.monotonic() - begun_s < seconds):
        data = chance.choice(corpus)
        for _ in range(chance.choice((1, 1, 2, 5))):
            data = mutator.mutated(data, chance.getrandbits(32))
        check(target, data)
        number += 1
    print(f"Done {number} runs in {time.monotonic() - begun_s:.0f} second(s)")


def check(target: "Target", data: bytes) -> None:
    """Run the target on an input. If it breaks a rule, print a smaller such input and end the process."""
    try:
        _check_cost(target.check, data)
    except BaseException as error:
        smaller = _smaller(target, data, type(error))
        try:
            _check_cost(target.check, smaller)
        except BaseException:
            traceback.print_exc()
        else:
            # The first failure depended on time or chance.
            traceback.print_exception(error)
            smaller = data
        print(
            f"\n{target.name} broke a rule. To repeat it, add this line to {CORPUS / target.name}.txt:"
            f"\n{smaller!r}",
            file=sys.stderr,
            flush=True,
        )
        # Exit at once, so that neither atheris nor one of the target's threads can prevent it.
        os._exit(FOUND_STATUS)


def _smaller(target: "Target", data: bytes, kind: type[BaseException]) -> bytes:
    """Remove parts of the input that aren't needed to break the same rule, until the time is up."""
    deadline_s = time.monotonic() + SHRINK_S
    size = len(data)
    while size and time.monotonic() < deadline_s:
        size //= 2
        at = 0
        while at < len(data) and time.monotonic() < deadline_s:
            candidate = data[:at] + data[at + max(size, 1) :]
            try:
                _check_cost(target.check, candidate)
            except kind:
                data = candidate
            except BaseException:
                at += max(size, 1)
            else:
                at += max(size, 1)
    return data


def _check_cost(reads: Callable[[bytes], None], data: bytes) -> None:
    memory_bytes = _most_memory_bytes()
    allowed_s = BASE_CPU_S + CPU_S_PER_BYTE * len(data)
    for tries_left in (2, 1, 0):
        begun_s = time.process_time()
        reads(data)
        spent_s = time.process_time() - begun_s
        if spent_s <= allowed_s:
            break
        # A single slow run may be due to an import or to garbage collection, so try again.
        assert tries_left, f"{len(data)} bytes took {spent_s:.2f} s, more than {allowed_s:.2f}"
    added_bytes = _most_memory_bytes() - memory_bytes
    assert added_bytes <= ADDED_MEMORY_BYTES, f"{len(data)} bytes took {added_bytes >> 20} MiB of memory"


def _most_memory_bytes() -> int:
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1024


class Mutator:
    """Mutates the pieces that ``Format.split`` returns. One input in ten is mutated as raw bytes."""

    def __init__(
        self, pieces: Format, corpus: list[bytes], max_bytes: int, change: Callable[[bytes, int], bytes]
    ) -> None:
        self._format = pieces
        #: Pieces to insert into other inputs.
        self._known = [piece for data in corpus for piece in pieces.split(data)]
        self._max_bytes = max_bytes
        self._change = change

    def mutated(self, data: bytes, seed: int) -> bytes:
        """Return a changed input."""
        chance = random.Random(seed)
        limit = self._max_bytes
        if chance.random() < 0.1:
            return bytes(self._change(data, limit))[:limit]
        pieces = self._format.split(data)
        for _ in range(chance.choice((1, 1, 1, 2, 4))):
            at = chance.randrange(len(pieces) + 1)
            match chance.randrange(8) if at < len(pieces) else 0:
                case 0:
                    pieces.insert(at, chance.choice(self._known or [b"\0"]))
                case 1:
                    del pieces[at]
                case 2:
                    pieces.insert(chance.randrange(len(pieces)), pieces[at])
                case 3:
                    # Repeat a piece many times, to find readers with quadratic cost.
                    count = min(chance.choice((3, 30, 3000)), limit // (len(pieces[at]) + 1))
                    pieces[at:at] = [pieces[at]] * count
                case _:
                    pieces[at] = bytes(self._change(pieces[at], limit))
        return self._format.join(pieces)[:limit]


def _changed(chance: random.Random, data: bytes) -> bytes:
    """A simple replacement for atheris' own mutator."""
    at = chance.randrange(len(data) + 1)
    size = chance.choice((1, 1, 2, 4, 8))
    put: Iterator[bytes] | tuple[bytes, ...] = (
        b"",
        chance.randbytes(size),
        bytes(size),
        b"\xff" * size,
        data[at : at + size] * 2,
        b"%d" % chance.choice((0, 1, -1, 2**31, 2**63, 2**64, 10**30)),
    )
    kept = at + (size if chance.random() < 0.7 else 0)
    return data[:at] + chance.choice(put) + data[kept:]
