"""Commands for the tests in tests/system/containers."""

import shlex
import subprocess
import time
from collections.abc import Callable
from typing import TypeVar

from kvtest.documents import ROOT

ETCD_IMAGE = "localhost/kvcluster/etcd:0.12.0"
"""kubeadm needs the name etcd."""
PATIENT = "--dial-timeout=60s --command-timeout=60s"

T = TypeVar("T")


def sh(command: str, *, status: int | None = 0, stdin: str = "") -> str:
    """Run a command in the checkout, and return all of its output. With ``status=None`` it may fail."""
    done = subprocess.run(
        shlex.split(command),
        cwd=ROOT,
        input=stdin,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
    assert status in (None, done.returncode), f"{command}: status {done.returncode}\n{done.stdout[-6000:]}"
    return done.stdout.strip()


def eventually(attempt: Callable[[], T], timeout_s: float = 300) -> T:
    """Repeat ``attempt`` until no assertion in it fails, and return its result."""
    deadline = time.monotonic() + timeout_s
    while True:
        try:
            return attempt()
        except AssertionError:
            if time.monotonic() > deadline:
                raise
        time.sleep(2)


def wait_for(command: str, text: str = "") -> str:
    """Repeat a command until it succeeds and prints ``text``; return its output."""

    def attempt() -> str:
        output = sh(command)
        assert text in output, f"{command} did not print {text!r}:\n{output[-6000:]}"
        return output

    return eventually(attempt)
