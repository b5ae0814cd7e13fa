"""The fenced code blocks of the project's documents, for tests that run what a reader would run."""

import os
import re
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import yaml

__all__ = ["ROOT", "Block", "blocks", "called_targets", "documents", "make_targets", "manifests"]

ROOT = Path(__file__).resolve().parents[3]
_FENCED = re.compile(r"^```(\w*)\n(.*?)^```$", re.M | re.S)
_HERE_DOCUMENT = re.compile(r"<<-?'?(\w+)'?.*?\n(.*?)^\1$", re.M | re.S)


class Block(NamedTuple):
    document: str
    line: int
    language: str
    text: str

    def __str__(self) -> str:
        return f"{self.document}:{self.line}"


def documents() -> list[Path]:
    """All documents of the checkout, except those of installed packages and build results."""
    hidden = {".git", ".venv", "build", "node_modules"}
    found: list[Path] = []
    for folder, folders, files in os.walk(ROOT):
        folders[:] = set(folders) - hidden  # they hold most files of a checkout
        found += [Path(folder, name) for name in files if name.endswith(".md")]
    return sorted(found)


def blocks(*languages: str) -> list[Block]:
    """The fenced blocks of these languages, in document order."""
    return [
        Block(str(path.relative_to(ROOT)), text.count("\n", 0, match.start()) + 1, match[1], match[2])
        for path in documents()
        for text in [path.read_text()]
        for match in _FENCED.finditer(text)
        if match[1] in languages
    ]


def manifests() -> Iterator[tuple[str, dict[str, Any]]]:
    """Our resources in the examples and in YAML and shell blocks, each with a name that says where it is.

    A block with only a `spec` is an addition to a new cluster.
    """
    for path in sorted(ROOT.glob("docs/examples/*.yaml")):
        yield from ((f"{path.name}-{one['kind']}", one) for one in yaml.safe_load_all(path.read_text()))
    for block in blocks("yaml", "sh"):
        texts = (
            [block.text] if block.language == "yaml" else [m[2] for m in _HERE_DOCUMENT.finditer(block.text)]
        )
        for text in texts:
            for resource in yaml.safe_load_all(text):
                if str(resource.get("apiVersion", "")).startswith("kvcluster.dev/"):
                    yield f"{block}-{resource['kind']}", resource
                elif resource.keys() == {"spec"}:
                    spec = {"tls": {"managed": True}, "auth": {"managed": True}}
                    spec |= {name: spec.get(name, {}) | resource["spec"].get(name, {}) for name in spec}
                    cluster = {"apiVersion": "kvcluster.dev/v1beta1", "kind": "KVCluster"}
                    cluster |= {"metadata": {"name": "patched"}, "spec": resource["spec"] | spec}
                    yield f"{block}-patch", cluster


def make_targets() -> set[str]:
    """What documents and scripts may call, named as by `called_targets`."""
    table = tomllib.loads((ROOT / "tests/tools/instruments.toml").read_text())
    named = {f"{kind} {name}" for kind in table for name in [*table[kind], "list"]}
    return named | set(re.findall(r"^([a-z0-9-]+):", (ROOT / "Makefile").read_text(), re.M))


def called_targets(commands: str) -> set[str]:
    """The first target of each call of make. ``make hunt NAME=sim`` calls ``hunt sim``."""
    calls = re.findall(r"\bmake\s(?:(hunt|bench)\sNAME=([a-z-]+)|([a-z][a-z0-9-]*))", commands)
    return {target or f"{kind} {name}" for kind, name, target in calls}
