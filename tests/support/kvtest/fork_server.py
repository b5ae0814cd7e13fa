"""A program that imports a member's modules once, and forks a member for each line of its input.

`kvtest.forks` starts it. It prints each member's process ID, and ends with its input.
"""

import gc
import importlib
import json
import os
import runpy
import sys
from typing import Any

#: What every member imports. None of these modules may start a thread or draw a random number.
MODULES = ("uvloop", *(f"kvnode.cli.{name}" for name in ("command", "deadline", "node", "self_signed")))


def serve() -> dict[str, Any]:
    """Return a request, but only in the process that was forked for it."""
    for line in sys.stdin:
        # The member's parent ends at once, so the test's process adopts the member.
        reader, writer = os.pipe()
        if not (parent := os.fork()):
            if not (member := os.fork()):
                os.close(reader)
                os.close(writer)
                return json.loads(line)
            os.write(writer, b"%d\n" % member)
            os._exit(0)
        os.close(writer)
        os.waitpid(parent, 0)
        os.write(1, os.read(reader, 100) or b"cannot fork\n")
        os.close(reader)
    os._exit(0)


def become_member(request: dict[str, Any]) -> None:
    """Do what ``python -m kvnode`` does, with the arguments, environment and output of the request."""
    with open(os.devnull, "rb") as nothing, open(request["log"], "ab") as log:
        for number, file in enumerate((nothing, log, log)):
            os.dup2(file.fileno(), number)
    os.chdir(request["directory"])
    os.environ.clear()
    os.environ.update(request["environment"])
    sys.argv[1:] = request["arguments"]
    runpy.run_module("kvnode", run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    gc.disable()  # as a member does during its imports
    for module in MODULES:
        importlib.import_module(module)
    become_member(serve())
