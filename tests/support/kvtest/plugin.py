"""Runs `kubectl kv` as a user does: through kubectl, which finds the package's programs in PATH."""

import contextlib
import os
import queue
import subprocess
import sys
import threading
import tomllib
from collections.abc import Iterator
from pathlib import Path

from kvtest.commands import Finished
from kvtest.documents import ROOT

__all__ = ["Plugin", "Running"]

_LAUNCHER = """#!{python}
import sys
sys.path[:0] = {sources!r}
sys.modules.update(cachetools=None, kopf=None, kubernetes=None, prometheus_client=None)  # no extra "operator"
from {module} import {function}
{function}()
"""
_LINE_S = 120.0


class Running:
    """A command that goes on, such as a watch."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self.process = process
        self._lines = queue.SimpleQueue[str | None]()
        self.reader = threading.Thread(target=self._read)
        self.reader.start()

    def line(self) -> str:
        line = self._lines.get(timeout=_LINE_S)
        assert line is not None, f"it has ended with {self.process.wait()}"
        return line.rstrip("\n")

    def _read(self) -> None:
        assert self.process.stdout is not None
        for line in self.process.stdout:
            self._lines.put(line)
        self._lines.put(None)


class Plugin:
    def __init__(self, folder: Path, kubeconfig: Path, checkout: Path = ROOT) -> None:
        """Install the programs of the checkout's pyproject.toml in ``folder``, where commands then run."""
        self.folder = folder
        programs = folder / "bin"
        programs.mkdir()
        sources = [str(checkout / "node"), str(checkout / "operator")]
        scripts = tomllib.loads((checkout / "pyproject.toml").read_text())["project"]["scripts"]
        for name, entry in scripts.items():
            module, _, function = entry.partition(":")
            text = _LAUNCHER.format(python=sys.executable, sources=sources, module=module, function=function)
            (programs / name).write_text(text)
            (programs / name).chmod(0o755)
        self.environment = {
            **os.environ,
            "PATH": f"{programs}{os.pathsep}{os.environ['PATH']}",
            "KUBECONFIG": str(kubeconfig),
            "KUBECACHEDIR": str(folder / "cache"),
            **dict.fromkeys(("KVCTL_DIAL_TIMEOUT", "KVCTL_COMMAND_TIMEOUT"), "60s"),  # for a busy machine
        }

    def shell(self, text: str) -> Finished:
        return self._finish("bash", "-eo", "pipefail", "-c", text)

    def run(self, *arguments: str) -> Finished:
        return self._finish("kubectl", "kv", *arguments)

    def __call__(self, *arguments: str) -> str:
        """The output of a command that must succeed."""
        done = self.run(*arguments)
        assert done.code == 0, done.text + done.error_text
        return done.text

    def error(self, *arguments: str) -> str:
        """The message of a command that must fail."""
        done = self.run(*arguments)
        assert done.code != 0, done.text
        assert "Traceback" not in done.error_text, done.error_text
        return done.error_text

    @contextlib.contextmanager
    def running(self, *arguments: str) -> Iterator[Running]:
        with subprocess.Popen(
            ["kubectl", "kv", *arguments],
            env=self.environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            text=True,
        ) as process:
            running = Running(process)
            try:
                yield running
            finally:
                process.kill()
                running.reader.join()

    def _finish(self, *command: str) -> Finished:
        done = subprocess.run(
            command, env=self.environment, cwd=self.folder, input=b"", capture_output=True, timeout=500
        )
        print(f"$ {' '.join(command)}\n{(done.stderr + done.stdout).decode(errors='replace')[-4000:]}")
        return Finished(done.returncode, done.stdout, done.stderr)
