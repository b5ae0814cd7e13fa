"""kvctl's session, with endpoints and credentials that come from a KVCluster."""

from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import TYPE_CHECKING

import click
from kvtools.ctl.session import CommandFailedError, Session

from kvoperator.manifests.tls import transport_in
from kvoperator.model import names
from kvoperator.model.serving import SERVING
from kvoperator.model.transport import PortTls
from kvoperator.model.users import tenant_of
from kvoperator.plugin.cluster import TEAM_ADVICE, Cluster, find_cluster, is_pod_ready
from kvoperator.plugin.commands import with_context
from kvoperator.plugin.forwards import Forwards, OnlyMembers
from kvoperator.plugin.kubectl import USERS, Json, Kubectl, at
from kvoperator.plugin.logins import login_of_user, operators_login
from kvoperator.plugin.private_files import private_file

if TYPE_CHECKING:
    from kvclient._services.client import Client
    from kvclient._transport.connection import ConnectionOptions

__all__ = ["ClusterSession", "plugin_session"]


@dataclass(kw_only=True, repr=False)
class ClusterSession(Session):
    """A session that asks Kubernetes only when needed, so commands that read files work without it."""

    kubectl: Kubectl = field(default_factory=Kubectl)
    kvcluster: str | None = None
    kvuser: str | None = None
    dial_timeout_s: float = 5.0
    """Longer than kvctl's: a connection may have to wait for a new port-forward."""
    stack: ExitStack = field(default_factory=ExitStack)
    _forwards: Forwards | None = None
    _only_members: OnlyMembers | None = None

    def choose(self, name: str | None) -> Cluster:
        """Select the cluster by a command's CLUSTER argument, which must agree with -c."""
        if name and self.kvcluster not in (None, name):
            raise click.UsageError(f"two clusters are named: {name} and {self.kvcluster}")
        self.kvcluster = name or self.kvcluster
        return self.cluster

    @cached_property
    def cluster(self) -> Cluster:
        name = self.kvcluster or at(self._user, "spec", "clusterRef", "name")
        return find_cluster(self.kubectl, name)

    @property
    def cluster_name(self) -> str:
        # Production and staging often differ only in their context.
        return ": ".join([*self.cluster.kubectl.options.get("context", ())[-1:], str(self.cluster)])

    @cached_property
    def pods(self) -> dict[str, Json]:
        return self.cluster.pods()

    @cached_property
    def _user(self) -> Json | None:
        if not self.kvuser:
            return None
        self.kubectl.pin_context()
        user = self.kubectl.find(USERS, self.kvuser)
        if user is None:
            raise CommandFailedError(
                f"there is no KVUser {self.kvuser}. To see all: {with_context('kubectl get kvusers -A')}"
            )
        if tenant_of(user):
            raise CommandFailedError(
                f"the cluster of KVUser {self.kvuser} is in another namespace, so {TEAM_ADVICE}"
            )
        return user

    def client(self) -> "Client":
        return self.client_of(*self.endpoint_list)

    def client_of(self, *endpoints: str) -> "Client":
        self._connect()
        return super().client_of(*endpoints)

    @property
    def endpoint_list(self) -> list[str]:
        self._connect()
        return list(self.endpoints)

    def connecting(self) -> "ConnectionOptions":
        self._connect()
        return replace(super().connecting(), tunnel=self._forwards)

    def connecting_to_members(self) -> "ConnectionOptions":
        return replace(self.connecting(), tunnel=self._only_members)

    def _connect(self) -> None:
        if self._forwards is not None:
            return
        if self.kvuser and self.user:
            raise click.UsageError("give either --kvuser or --user")
        self.refuse_login_in_endpoints()
        cluster, pods = self.cluster, self.pods
        selected = self._selected_members()
        running = [name for name in selected if at(pods.get(name), "status", "phase") == "Running"]
        if not running:
            raise CommandFailedError(_why_none_runs(cluster, selected))
        # Take the TLS settings from the pods: during a TLS change, they differ from the spec.
        tls_by_pod = {
            name: transport.client for name, pod in pods.items() if (transport := transport_in(pod))
        }
        default_tls = next(
            (tls_by_pod[name] for name in running if name in tls_by_pod and tls_by_pod[name].serves_tls),
            PortTls(),
        )
        self._log_in(default_tls)
        forwards = Forwards(self.kubectl, cluster.name, cluster.namespace)
        self.stack.callback(forwards.close)
        failures = forwards.start(running)
        if all(failures.values()):
            raise CommandFailedError(f"can't reach {running[0]}: {failures[running[0]]}")
        # Put reachable members that serve first: clients use the first endpoint until it fails.
        selected.sort(key=lambda name: bool(failures.get(name, True)) or not _takes_clients(pods[name]))
        self.endpoints = tuple(
            names.client_url(
                cluster.name,
                cluster.namespace,
                names.ordinal_of(cluster.name, name) or 0,
                has_tls=tls_by_pod.get(name, default_tls).serves_tls,
            )
            for name in selected
        )
        self._forwards, self._only_members = forwards, OnlyMembers(forwards, self.stack)

    def _selected_members(self) -> list[str]:
        """All members, or those that --endpoints names. Credentials must not go to any other address."""
        cluster = self.cluster
        member_names = [
            name
            for name in {**cluster.members, **self.pods}
            if names.ordinal_of(cluster.name, name) is not None
        ]
        selected = []
        for text in filter(
            None, (part.strip() for endpoint in self.endpoints for part in endpoint.split(","))
        ):
            ordinal = names.ordinal_of_url(
                cluster.name, cluster.namespace, text if "://" in text else f"//{text}"
            )
            if ordinal is None or names.pod_name(cluster.name, ordinal) not in member_names:
                raise click.UsageError(
                    f"--endpoints: {text} is not a member; the members are {', '.join(member_names)}"
                )
            selected.append(names.pod_name(cluster.name, ordinal))
        return selected or [name for name in member_names if name in cluster.members] or member_names

    def _log_in(self, client_tls: PortTls) -> None:
        has_own_user = bool(self.user or self.cert_file)
        if self._user is not None:
            login = login_of_user(self.cluster, self._user)
        elif has_own_user and self.ca_file:
            return  # the user may not be allowed to read Secrets
        else:
            login = operators_login(self.cluster, client_tls, has_own_user=has_own_user)
        if login.password:
            self.user, self.password = login.user, login.password
        if login.authority and not self.ca_file:
            self.ca_file = private_file(self.stack, login.authority)
        if login.certificate and login.key and not self.cert_file:
            self.cert_file = private_file(self.stack, login.certificate)
            self.key_file = private_file(self.stack, login.key)


def _why_none_runs(cluster: Cluster, selected: list[str]) -> str:
    if cluster.spec.get("hibernated"):
        return f"{cluster} is hibernated. To wake it: {cluster.command(f'wake {cluster.name}')}"
    problem = f"{selected[0]} doesn't run" if len(selected) == 1 else f"no member of {cluster} runs"
    return f"{problem}. To see why: {cluster.command(f'status {cluster.name}')}"


def plugin_session() -> ClusterSession:
    """The session of the running command."""
    session = click.get_current_context().find_object(ClusterSession)
    if session is None:
        raise RuntimeError("no command of the plugin runs")
    return session


def _takes_clients(pod: Json) -> bool:
    return is_pod_ready(pod) and at(pod, "metadata", "labels", names.LABEL_SERVING) in (None, SERVING)
