"""Runs set-ups with etcd and with kvnode, and prints those that differ."""

import argparse
import re
import sys

from kvtest.setups import all_setups, compare, programs


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m kvtest.setups", description=__doc__)
    parser.add_argument("--only", default="", metavar="PATTERN", help="a regular expression for the names")
    parser.add_argument("--list", action="store_true", help="print the names and run nothing")
    parser.add_argument("--verbose", action="store_true", help="also print equal outcomes")
    parser.add_argument("--logs", action="store_true", help="print the ends of the logs if a set-up fails")
    options = parser.parse_args()
    setups = [setup for setup in all_setups() if re.search(options.only, setup.name)]
    if not setups:
        parser.error(f"no set-up matches {options.only!r}")
    if options.list:
        print("\n".join(setup.name for setup in setups))
        return 0
    both = programs()
    if both is None:
        parser.error("etcd, etcdctl or etcdutl is missing: `tests/tools/kube/kube build` makes them")
    known = failed = 0
    for setup in setups:
        result = compare(setup, *both)
        if result.problem:
            failed += 1
            print(f"FAIL {result}", *([result.logs] if options.logs else []), sep="\n", flush=True)
        elif setup.known or options.verbose:
            known += bool(setup.known)
            print(f"ok   {result}", flush=True)
    same = len(setups) - known - failed
    print(f"{len(setups)} set-ups tried: {same} the same, {known} known differences, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
