"""Runs or lists the entries of instruments.toml: ``instruments.py hunt sim mutants``."""

import os
import sys
import tomllib
from collections.abc import Mapping
from pathlib import Path

BUILDS = {
    "compiled": "make --no-print-directory compiled",
    "tools": f"make --silent {os.path.relpath(sys.prefix)}/.tools",
    "etcd": "tests/tools/kube/kube build etcd",
    "etcd37": "tests/tools/kube/kube build etcd37",
}


def commands(kind: str, entry: Mapping[str, str]) -> str:
    needs = entry.get("needs", "").split()
    programs = [need for need in needs if need not in BUILDS] + ["go"] * ("etcd" in needs)
    builds = [BUILDS[need] for need in needs if need in BUILDS]
    return "\n".join([f"tests/tools/need {kind} {' '.join(programs)}", *builds, entry["run"]])


def main(kind: str, *names: str) -> None:
    table = tomllib.loads(Path(__file__).with_suffix(".toml").read_text())[kind]
    listing = "\n".join(f"make {kind} NAME={name:14} {entry['about']}" for name, entry in table.items())
    if names == ("list",):
        print(listing)
        return
    if unknown := set(names) - set(table):
        sys.exit(f"NAME={min(unknown)} is none of these:\n{listing}")
    # An interrupt must end the command before this process, so the shell takes its place.
    script = 'trap "exit 130" INT; for each; do bash -ec "$each" || failed=1; done; exit ${failed:-0}'
    scripts = (commands(kind, table[name]) for name in names)
    os.execvpe("bash", ["bash", "-c", script, "-", *scripts], os.environ | {"PY": sys.executable})


if __name__ == "__main__":
    main(*sys.argv[1:])
