"""Flux's own controllers, and a Git server for them. All run beside the test cluster's API server."""

import os
import shutil
import subprocess
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import yaml
from kvtest.e2e.kubernetes import JsonObject, Kubernetes, condition, eventually, run
from kvtest.ports import free_port

__all__ = ["CONTROLLERS", "FLUX", "Repository", "is_ready", "running_flux", "serving_git"]

FLUX = Kubernetes(namespace="flux-system")
CONTROLLERS = ("source-controller", "kustomize-controller", "helm-controller")


@dataclass(frozen=True, slots=True)
class Repository:
    folder: Path
    url: str

    def commit(self, files: Mapping[str, Sequence[JsonObject]]) -> str:
        """Write these files of manifests, and commit the whole folder. Return the commit's hash."""
        for name, objects in files.items():
            (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
            (self.folder / name).write_text(yaml.safe_dump_all(objects))
        self._git("init", "--initial-branch=main")
        self._git("add", "--all")
        self._git("commit", "--allow-empty", "--no-gpg-sign", "--message=Change")
        return self._git("rev-parse", "HEAD").strip()

    def _git(self, *arguments: str) -> str:
        author = ("-c", "user.name=Test", "-c", "user.email=test@example.com")
        return run(("git", "-C", str(self.folder), *author, *arguments), timeout_s=60)


@contextmanager
def serving_git(root: Path) -> Iterator[str]:
    """Serve the repositories below ``root`` on loopback. Flux needs Git's smart protocol."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            path, _, query = self.path.partition("?")
            variables = {
                "PATH": os.environ["PATH"],
                "GIT_PROJECT_ROOT": str(root),
                "GIT_HTTP_EXPORT_ALL": "1",
                "REQUEST_METHOD": self.command,
                "PATH_INFO": path,
                "QUERY_STRING": query,
                "CONTENT_TYPE": self.headers.get("Content-Type", ""),
            }
            request = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            backend = ("git", "http-backend")
            answer = subprocess.run(backend, input=request, env=variables, capture_output=True, check=False)
            status = b"500 Failed" if answer.returncode or answer.stdout.startswith(b"Status") else b"200 OK"
            self.wfile.write(b"HTTP/1.0 %s\r\n%s" % (status, answer.stdout))

        def do_POST(self) -> None:
            self.do_GET()

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


@contextmanager
def running_flux(folder: Path, appliers_flags: Sequence[str]) -> Iterator[None]:
    """Install Flux's CRDs and run its controllers, with their logs in ``folder``."""
    programs = [Path(shutil.which(name) or name) for name in CONTROLLERS]
    crds = [f"--filename={program}-crds.yaml" for program in programs]
    FLUX.apply({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": FLUX.namespace}})
    FLUX.kubectl("apply", "--server-side", *crds)
    FLUX.kubectl("wait", "--for=condition=Established", *crds)
    (folder / "artifacts").mkdir()
    address = f"127.0.0.1:{free_port()}"
    storage = [
        f"--storage-path={folder}/artifacts",
        f"--storage-addr={address}",
        f"--storage-adv-addr={address}",
    ]
    environment = {**os.environ, "RUNTIME_NAMESPACE": FLUX.namespace}
    with ExitStack() as stack:
        stack.callback(_remove_objects, crds)
        for program in programs:
            flags = ["--metrics-addr=0", f"--health-addr=127.0.0.1:{free_port()}", "--requeue-dependency=3s"]
            flags += storage if program.name == "source-controller" else appliers_flags
            log = stack.enter_context((folder / f"{program.name}.log").open("w"))
            process = subprocess.Popen([program, *flags], env=environment, stdout=log, stderr=log)
            stack.callback(process.wait)
            stack.callback(process.kill)
        yield


def _remove_objects(crds: Sequence[str]) -> None:
    """Delete Flux's objects. Its controllers have stopped, so nobody else would remove their finalizers."""
    kinds = "kustomizations,helmreleases,helmcharts,gitrepositories"
    columns = "--output=custom-columns=:.metadata.namespace,:.kind,:.metadata.name"
    for line in FLUX.kubectl("get", kinds, "--all-namespaces", "--no-headers", columns).splitlines():
        namespace, kind, name = line.split()
        Kubernetes(namespace=namespace).patch(kind, name, {"metadata": {"finalizers": None}})
    FLUX.kubectl("delete", *crds)
    eventually("Flux's CRDs are gone", lambda: "fluxcd.io" not in FLUX.kubectl("get", "crds"), 60)


def is_ready(obj: JsonObject | None) -> bool:
    """Whether an object of Flux is Ready with its present spec."""
    ready = condition(obj or {}, "Ready")
    return bool(
        obj and ready.get("status") == "True" and ready["observedGeneration"] == obj["metadata"]["generation"]
    )
