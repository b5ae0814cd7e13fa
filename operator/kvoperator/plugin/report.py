"""report: a support bundle. It contains no Secrets, and none of the stored keys or values."""

import io
import json
import os
import tarfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Final

import click
import yaml
from kvnode import __version__
from kvtools.ctl.session import CommandFailedError
from kvtools.output.stdout import write_line

from kvoperator.model import names
from kvoperator.plugin.cluster import Cluster
from kvoperator.plugin.facts import collect
from kvoperator.plugin.kubectl import SNAPSHOTS, USERS, Json, Kubectl, KubectlError, at
from kvoperator.plugin.options import CLUSTER_ARGUMENT
from kvoperator.plugin.redaction import OWN_CONTAINERS, Redactor
from kvoperator.plugin.screen import lines_of
from kvoperator.plugin.session import ClusterSession, plugin_session
from kvoperator.plugin.waiting import note

__all__ = ["report"]

_KINDS: Final = (
    *("pods", "statefulsets", "persistentvolumeclaims", "services"),
    *("poddisruptionbudgets", "networkpolicies", "jobs"),
)
_OUR_PODS: Final = "--selector=app.kubernetes.io/name in (kvcluster,kvcluster-reader,kvcluster-snapshot)"
_OPERATORS: Final = "--selector=app.kubernetes.io/name=kvoperator"
_PARALLEL: Final = 4


@click.command("report")
@CLUSTER_ARGUMENT
@click.option(
    "-f",
    "--file",
    type=click.Path(dir_okay=False, path_type=Path),
    help="The file to create.  [default: CLUSTER-report-TIME.tar.gz]",
)
@click.option(
    "--tail", type=click.IntRange(min=0), default=5000, show_default=True, help="Lines of each log."
)
@click.option(
    "--operator-namespace", metavar="NAME", help="Where the operator runs.  [default: as the status says]"
)
def report(name: str | None, file: Path | None, tail: int, operator_namespace: str | None) -> None:
    """Write a support bundle: the status, the cluster's objects, Events and logs.

    It has no Secrets, keys, values, or values of variables. It does have names and addresses, such as
    those of nodes, images and buckets. Look into it before you share it.
    """
    session = plugin_session()
    cluster = session.choose(name)
    stem = f"{cluster.name}-report-{time.strftime('%Y%m%d-%H%M%S', time.gmtime())}"
    file = file or Path(f"{stem}.tar.gz")
    with open(file, "xb", opener=lambda path, flags: os.open(path, flags, 0o600)) as output:
        try:
            bundle = _Bundle(session, tail, operator_namespace)
            with tarfile.open(fileobj=output, mode="w:gz") as archive:
                for path, text in bundle.files():
                    entry = tarfile.TarInfo(f"{stem}/{path}")
                    content = text.encode(errors="replace")
                    entry.size = len(content)
                    entry.mtime = int(time.time())
                    archive.addfile(entry, io.BytesIO(content))
        except BaseException:
            file.unlink()
            raise
    if bundle.missing:
        note(f"Parts that could not be read: {len(bundle.missing)}. missing.txt in the bundle says why.")
    write_line(f"Wrote {file}")


class _Bundle:
    def __init__(self, session: ClusterSession, tail: int, operator_namespace: str | None) -> None:
        self._session = session
        self._cluster = session.cluster
        self._tail = tail
        self._operator_namespace = operator_namespace
        self.missing: list[str] = []
        self._users = self._read("kvusers", partial(self._cluster.own, USERS))
        self._redactor = Redactor([self._cluster.live, *self._users])

    def files(self) -> Iterator[tuple[str, str]]:
        cluster, redactor = self._cluster, self._redactor
        facts = redactor.data(collect(self._session))
        yield "status.txt", "\n".join(lines_of(facts, time.time())) + "\n"
        yield "status.json", json.dumps(facts, indent=2) + "\n"
        yield (
            "versions.txt",
            f"kubectl kv: {__version__}\n{self._text('versions', cluster.kubectl, 'version')}",
        )
        with ThreadPoolExecutor(_PARALLEL) as threads:
            objects = dict(zip(_KINDS, threads.map(self._own_objects, _KINDS), strict=True))
            objects |= {"kvcluster": [cluster.live], "kvusers": self._users}
            objects["kvsnapshots"] = self._read("kvsnapshots", partial(cluster.own, SNAPSHOTS))
            objects["events"] = self._events([obj for of_kind in objects.values() for obj in of_kind])
            objects["operator"] = self._operators()
            for kind, of_kind in objects.items():
                if of_kind:
                    yield f"objects/{kind}.yaml", yaml.safe_dump_all(redactor.data(of_kind), sort_keys=False)
            for logs in threads.map(
                self._logs, [*objects["pods"], *objects["operator"]] if self._tail else ()
            ):
                yield from logs
        if self.missing:
            yield "missing.txt", redactor.text("\n".join(sorted(self.missing))) + "\n"

    def _read(self, what: str, read: Callable[[], list[Json]]) -> list[Json]:
        try:
            return read()
        except KubectlError as error:
            self.missing.append(f"{what}: {error}")
            return []

    def _text(self, what: str, kubectl: Kubectl, *arguments: str) -> str:
        try:
            return kubectl.run(*arguments)
        except CommandFailedError as error:
            self.missing.append(f"{what}: {error}")
            return ""

    def _own_objects(self, kind: str) -> list[Json]:
        objects = self._read(kind, partial(self._cluster.kubectl.all, kind, _OUR_PODS))
        return [obj for obj in objects if _belongs_to(self._cluster, obj)]

    def _events(self, objects: list[Json]) -> list[Json]:
        """The objects' Events. They are matched by name, not uid, to include earlier pods of that name."""
        wanted = {(obj["kind"], obj["metadata"]["name"]) for obj in objects}
        wanted |= {("Pod", name) for name in (*self._cluster.members, *self._cluster.readers)}
        events = self._read("events", partial(self._cluster.kubectl.all, "events"))
        return [
            event
            for event in events
            if (at(event, "involvedObject", "kind"), at(event, "involvedObject", "name")) in wanted
        ]

    def _operators(self) -> list[Json]:
        """Any team can put the operator's label on a pod, but only the operator writes the status."""
        namespace = (
            self._operator_namespace or (self._cluster.status("operatorLease") or "").partition("/")[0]
        )
        if not namespace:
            self.missing.append(
                "operator: none has checked this cluster yet; name it with --operator-namespace"
            )
            return []
        where = f"--namespace={namespace}"
        return self._read("operator", partial(self._cluster.kubectl.all, "pods", _OPERATORS, where))

    def _logs(self, pod: Json) -> list[tuple[str, str]]:
        namespace, name = pod["metadata"]["namespace"], pod["metadata"]["name"]
        is_operator = at(pod, "metadata", "labels", "app.kubernetes.io/name") == "kvoperator"
        kubectl = Kubectl({**self._cluster.kubectl.options, "namespace": (namespace,)})
        kubectl.options.setdefault("request-timeout", ("20s",))  # the pod's node may be lost
        logs = []
        for status in (
            entry
            for kind in ("initContainerStatuses", "containerStatuses")
            for entry in at(pod, "status", kind) or ()
        ):
            container = status["name"]
            if container not in OWN_CONTAINERS:
                continue
            for suffix in ("", "-previous") if status.get("restartCount") else ("",):
                path = f"logs/{f'{namespace}-' if is_operator else ''}{name}-{container}{suffix}.log"
                options = (f"--container={container}", f"--tail={self._tail}", f"--previous={bool(suffix)}")
                if text := self._text(path, kubectl, "logs", name, *options):
                    logs.append(
                        (path, self._redactor.log(text, about=str(self._cluster) if is_operator else ""))
                    )
        return logs


def _belongs_to(cluster: Cluster, live: Json) -> bool:
    """Whether the object's labels name this cluster.

    The archiver's and the follower's pods use the labels `backup-of` and `follower-of` for that.
    """
    labels = at(live, "metadata", "labels") or {}
    return any(
        value == cluster.name and (label == names.LABEL_CLUSTER or label.endswith("-of"))
        for label, value in labels.items()
        if label.startswith(f"{names.GROUP}/")
    )
