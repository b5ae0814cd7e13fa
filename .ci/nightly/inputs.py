"""What a step's result depends on, as a hash.

Unless a step declares its inputs, it depends on the whole checkout, except for the parts that it doesn't use:
other tests, their harnesses in ``kvtest``, the benchmarks and the documents. It uses those that its test file
or its command names, and those that these name in turn.
"""

import functools
import hashlib
import re
import subprocess
import sys
import tomllib
from collections import defaultdict
from collections.abc import Iterable
from fnmatch import fnmatch
from pathlib import Path

from nightly.jobs import TABLE, Step

_INSTRUMENTS = "tests/tools/instruments.toml"
#: The group that matches a file's path is the name of its part. `surface` is apart from its package, which
#: all tests use, because it reads the changelog. The folders' READMEs are apart from the one at the top.
_PART = re.compile(
    r".*(/README\.md)$|(?:.*/)?([^/]+\.md)$|tests/.*/released/(surface)\.|tests/support/kvtest/(\w+)"
    r"|tests/system/(compat)/(?:go|java|node|python|probes)/"
    r"|tests/tools/(bench)/.*\.py$|tests/.*/(test_\w+)\.py$"
    rf"|(tests/(?:.*/)?conftest\.py|\.github/|{TABLE}|{_INSTRUMENTS})"
)
#: How code names a part.
_MENTION = re.compile(
    r"""([\w-]+\.md)["'#:]|kvtest[./](\w+)|from kvtest import (\([^)]*|.*)|(?:tools/|")(bench)[/"]"""
    r"|from \.(test_\w+)|(?:\.|import )(surface)\b"
)
_README_IN_FOLDER = re.compile(r"""/( ["'])?README\.md["'#:]""")


class Checkout:
    """The files that git doesn't ignore, as they were when this object was made.

    A file that was written after ``since`` counts as changed, even if it has its earlier content again.
    """

    def __init__(self, root: Path, since: "Checkout | None" = None) -> None:
        listed = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
        names = subprocess.check_output(listed, cwd=root, text=True).split("\0")
        self._times = {name: (root / name).stat().st_mtime_ns for name in names if (root / name).is_file()}
        self._contents = {name: (root / name).read_bytes() for name in self._times}
        for name, written_ns in self._times.items():
            if since and since._times.get(name) != written_ns:
                self._contents[name] += b"\n"
        #: The files of each part. All steps depend on those under "".
        self._parts: defaultdict[str, list[str]] = defaultdict(list)
        for name in self._contents:
            found = _PART.match(name)
            self._parts[found[found.lastindex] if found else ""].append(name)
        self._instruments = tomllib.loads(self._text(_INSTRUMENTS))
        self._part_hash = functools.cache(lambda part: self._hash_files(self._parts[part]))
        self._named_by = functools.cache(lambda part: _mentions(map(self._text, self._code_of(part))))
        self._declared_hash = functools.cache(lambda pattern: self._hash_files(self.matching(pattern)))

    def matching(self, pattern: str) -> list[str]:
        return [name for name in self._contents if fnmatch(name, pattern)]

    def key(self, step: Step, file: str = "") -> str:
        """The hash of all that decides the outcome of a step's test file, or of its command."""
        called = re.findall(r"make (hunt|bench) NAME=([\w-]+)", step.run)
        own = [step.name, step.run, *step.groups, *step.prepare, file, self._text(file)]
        own += [str(self._instruments[kind][name]) for kind, name in called]
        if step.inputs:
            hashes = map(self._declared_hash, step.inputs)
        else:
            hashes = map(self._part_hash, self._used_parts(file, _mentions(own)))
        return hashlib.sha256(repr([sys.version, *own, *hashes]).encode()).hexdigest()

    def _used_parts(self, file: str, named: set[str]) -> list[str]:
        left, used = {"", *named, *(f"{folder}/conftest.py" for folder in Path(file).parents)}, set()
        if file.startswith("tests/project/documents/"):
            left |= {part for part in self._parts if part.endswith(".md")}
        while left:
            used |= left
            left = set().union(*map(self._named_by, left)) - used
        return sorted(part for part in used if self._parts[part])

    def _code_of(self, part: str) -> list[str]:
        """Only the tests' own code can use a part."""
        return [name for name in self._parts[part] if name.startswith("tests/") and not name.endswith(".md")]

    def _text(self, name: str) -> str:
        return self._contents.get(name, b"").decode(errors="replace")

    def _hash_files(self, names: Iterable[str]) -> str:
        hashes = sorted((name, hashlib.sha256(self._contents[name]).hexdigest()) for name in names)
        return hashlib.sha256(repr(hashes).encode()).hexdigest()


def _mentions(texts: Iterable[str]) -> set[str]:
    texts = list(texts)
    found = (" ".join(groups) for text in texts for groups in _MENTION.findall(text))
    parts = set(re.findall(r"[\w.-]+", " ".join(found)))
    return parts | {"/README.md"} if any(map(_README_IN_FOLDER.search, texts)) else parts
