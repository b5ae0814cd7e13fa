"""Divides the CPU time of a member's main thread into stages, with `perf`.

A profile by function is flat, so a sample counts for the innermost compiled module that belongs to a stage.
Interpreted code has no symbols of its own, and counts for its caller.
"""

import re
import signal
import subprocess
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

__all__ = ["Profile"]

SAMPLES_PER_S = 500


def _modules(names: str) -> re.Pattern[str]:
    """mypyc names a function after its module, and after its package if that is not enough."""
    return re.compile(rf"CPyDef_(\w+___)?({'|'.join(names.split())})___")


#: These own all that they call.
_OUTER = {
    "compaction, saving the index": re.compile(r"Compactor___|index_copy|copied_keys|free_values"),
    "Raft, log": _modules("log_compaction"),
}
_INNER = {
    "TLS and sockets": re.compile(r"uv__(try_)?write|uv_try_write|uv__read|tls_+stream___"),
    "admission, accounting": _modules(
        "admission fair_queue window cost flow key_sample usage stopwatch counting stats held data"
        " unapplied turn"
    ),
    "HTTP/2": _modules(
        "http2 calls receiver sender header_blocks requests per_message deadlines exchanges stream"
    ),
    "events": _modules("watch watch_batches watchers events catch_up"),
    "services, reads": _modules("kv reading writing gate range_read dispatch token_wait"),
    "LevelDB's write": re.compile("LevelDbEngine___write"),
    "applying": _modules("applier key_commands updates applying long_deletions"),
    "peer framing": _modules("transport codec link listener peers"),
    "Raft, log": _modules("consensus raw_node replica proposals reads peer_side storage_thread"),
}
_REST = "event loop, jobs"


def stage_of(functions: list[str]) -> str:
    """Return the stage of a stack, whose innermost function comes first."""
    for stage, pattern in _OUTER.items():
        if any(map(pattern.search, functions)):
            return stage
    found = (stage for name in functions for stage, pattern in _INNER.items() if pattern.search(name))
    return next(found, _REST)


class Profile:
    """The samples of several phases."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._files: dict[str, Path] = {}

    @contextmanager
    def recording(self, phase: str, pid: int) -> Iterator[None]:
        file = self._files[phase] = self._directory / f"{phase}.perf"
        options = f"--quiet --event=cpu-clock --freq={SAMPLES_PER_S} --call-graph=dwarf,16384 --tid={pid}"
        with subprocess.Popen(
            ["perf", "record", "--no-buildid", f"--output={file}", *options.split()]
        ) as perf:
            try:
                yield
            finally:
                perf.send_signal(signal.SIGINT)

    def markdown(self, out: Path) -> str:
        """Return each stage's percentage in each phase.  Write the stacks for flame graphs to ``out``."""
        counts: dict[str, Counter[str]] = {}
        for phase, file in self._files.items():
            stacks = _stacks(file)
            (out / f"{phase}.stacks").write_text("".join(f"{';'.join(each[::-1])} 1\n" for each in stacks))
            counts[phase] = Counter(map(stage_of, stacks))
        lines = [
            f"| % of the leader's main thread | {' | '.join(counts)} |",
            "|---" * (len(counts) + 1) + "|",
        ]
        for stage, _ in sum(counts.values(), Counter[str]()).most_common():
            cells = (f"{100 * each[stage] / max(each.total(), 1):.0f}" for each in counts.values())
            lines.append(f"| {stage} | {' | '.join(cells)} |")
        lines.append(f"| samples | {' | '.join(f'{each.total():,}' for each in counts.values())} |")
        return "\n".join(lines)


def _stacks(file: Path) -> list[list[str]]:
    command = ["perf", "script", f"--input={file}", "--no-inline", "--fields=ip,sym"]
    text = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    samples = (sample.splitlines() for sample in text.split("\n\n") if sample.strip())
    return [[line.split(maxsplit=1)[-1] for line in lines if line] for lines in samples]
