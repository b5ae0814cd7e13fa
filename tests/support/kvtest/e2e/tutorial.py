"""Runs the commands of the README and the tutorial for Kubernetes, and compares what they print."""

import json
import re
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from kvtest.documents import ROOT, blocks
from kvtest.e2e.kubernetes import run
from kvtest.e2e.release import Release
from kvtest.waiting import wait_until

PAGE = "docs/tutorial-kubernetes.md"
_VARYING = {
    "AGE": r"\b(\d+m)?\d+[sm]\b",
    "BYTES": r"\b\d{4}(?= +AGE)",  # a snapshot holds the members' IDs and URLs
    "ID": r"\b[0-9a-f]{10,16}\b",
    "VERSION": r"(?<= )(\d+\.\d+\.\d+|e2e)(?= )",
}


class Step(NamedTuple):
    commands: str
    output: str
    """A line with three dots stands for any lines."""

    def check(self, prelude: str, namespace: str = "default") -> None:
        """Run the commands. Those that only look are repeated, because a status may be late."""

        def compare() -> bool:
            printed = run(("bash", "-ec", f"{prelude}\n{self.commands}"), timeout_s=400)
            printed = printed.replace(namespace, "default")
            assert self.matches(printed), f"{self.commands}printed\n{printed}instead of\n{self.output}"
            return True

        only_looks = self.commands.startswith(("kubectl get", "kubectl events"))
        wait_until(compare, self.commands, ignoring=AssertionError if only_looks else ())

    def matches(self, printed: str) -> bool:
        lines = (r"(.*\n)*" if line == "...\n" else re.escape(line) for line in _lines(self.output))
        return re.fullmatch("".join(lines), "".join(_lines(printed))) is not None


def steps(document: str = PAGE) -> list[Step]:
    found = [block for block in blocks("sh", "text") if block.document == document]
    return [
        Step(block.text, after.text if after and after.language == "text" else "...")
        for block, after in pairwise([*found, None])
        if block.language == "sh"
    ]


def readme_steps() -> tuple[Step, Step, Step]:
    """Install the operator; create the cluster and its user; write and read from a pod."""
    first, query = (step for step in steps("README.md") if step.commands.startswith(("helm", "kubectl")))
    install, _, create = first.commands.partition("\n")
    return (
        Step(install, "...\nSTATUS: deployed\n..."),
        Step(create, "..."),
        Step(query.commands, "...\nOK\nworld"),
    )


def in_namespace(namespace: str) -> str:
    """A prelude for `Step.check`."""
    return f'kubectl() {{ command kubectl -n {namespace} "$@"; }}'


def image_values(release: Release) -> dict[str, dict[str, str]]:
    values = {}
    for field, image in (("image", release.operator_image), ("defaultImage", release.node_image)):
        repository, _, tag = image.rpartition(":")
        values[field] = {"repository": repository, "tag": tag}
    return values


def install_operator(release: Release, folder: Path) -> None:
    """The README's first command. All tests share its operator."""
    (folder / "kvcluster-values.yaml").write_text(json.dumps(image_values(release)))
    (folder / "charts").symlink_to(ROOT / "charts")
    readme_steps()[0].check(f"cd '{folder}'")
    release.wait_rolled_out()


def _lines(text: str) -> list[str]:
    text = text.replace(" deleted from default namespace", " deleted")  # as kubectl says it before 1.34
    for name, pattern in _VARYING.items():
        text = re.sub(pattern, name, text)
    return [" ".join(line.split()) + "\n" for line in text.splitlines()]
