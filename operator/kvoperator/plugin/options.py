"""The options and arguments that say which cluster is meant, and their completions."""

from collections.abc import Callable
from typing import Any, Final

import click
from kvtools.ctl.session import CommandFailedError

from kvoperator.plugin.cluster import Cluster, find_cluster
from kvoperator.plugin.commands import KUBE_OPTIONS_KEY
from kvoperator.plugin.kubectl import CLUSTERS, USERS
from kvoperator.plugin.session import ClusterSession

__all__ = [
    "CLUSTER_ARGUMENT",
    "MEMBER_COMPLETION",
    "MEMBER_OR_READER_COMPLETION",
    "cluster_options",
    "completing_names",
]

Completer = Callable[[click.Context, click.Parameter, str], list[str]]

_COMPLETION_TIMEOUT: Final = "3s"


def _completer(list_names: Callable[[ClusterSession], list[str]]) -> Completer:
    def complete(ctx: click.Context, _: click.Parameter, incomplete: str) -> list[str]:
        session = ctx.ensure_object(ClusterSession)
        session.kubectl.is_quiet = True
        session.kubectl.options.setdefault("request-timeout", (_COMPLETION_TIMEOUT,))
        try:
            return [name for name in list_names(session) if name.startswith(incomplete)]
        except CommandFailedError:
            return []

    return complete


def completing_names(kind: str) -> Completer:
    return _completer(lambda session: [obj["metadata"]["name"] for obj in session.kubectl.all(kind)])


def _clusters(session: ClusterSession) -> list[Cluster]:
    if session.kvcluster:
        return [find_cluster(session.kubectl, session.kvcluster)]
    return [Cluster(session.kubectl, live) for live in session.kubectl.all(CLUSTERS)]


def _members(session: ClusterSession) -> list[str]:
    return [name for cluster in _clusters(session) for name in cluster.members]


def _members_and_readers(session: ClusterSession) -> list[str]:
    return [name for cluster in _clusters(session) for name in (*cluster.members, *cluster.readers)]


def _contexts(session: ClusterSession) -> list[str]:
    return session.kubectl.run("config", "get-contexts", "--output=name").splitlines()


MEMBER_COMPLETION: Final = _completer(_members)
MEMBER_OR_READER_COMPLETION: Final = _completer(_members_and_readers)
CLUSTER_ARGUMENT: Final = click.argument(
    "name", metavar="[CLUSTER]", required=False, shell_complete=completing_names(CLUSTERS)
)


def _set_kubectl_option(
    ctx: click.Context, param: click.Parameter, value: str | tuple[str, ...] | None
) -> None:
    if value:
        values = (value,) if isinstance(value, str) else value
        ctx.ensure_object(ClusterSession).kubectl.options[param.opts[-1].removeprefix("--")] = values
    if value and param.name in ("context", "kubeconfig"):
        ctx.meta.setdefault(KUBE_OPTIONS_KEY, {})[param.opts[-1]] = value


def _set_session_option(ctx: click.Context, param: click.Parameter, value: str | None) -> None:
    if value == "":
        # A script's variable may be unset. Using the default could pick another cluster, or log in as root.
        raise click.BadParameter("the name is empty")
    if value:
        setattr(ctx.ensure_object(ClusterSession), param.name or "", value)


def cluster_options() -> list[click.Option]:
    """The options that choose the cluster and the login. They work before and after a command's name."""

    def option(*names: str, text: str, callback: Any = _set_kubectl_option, **settings: Any) -> click.Option:
        settings.setdefault("metavar", "NAME")
        return click.Option(list(names), expose_value=False, callback=callback, help=text, **settings)

    return [
        option(
            "-c",
            "--kvcluster",
            text="The KVCluster.  [default: the only one in the namespace]",
            callback=_set_session_option,
            shell_complete=completing_names(CLUSTERS),
        ),
        option(
            "--kvuser",
            text="Log in with the Secret of this KVUser.  [default: as the operator does]",
            callback=_set_session_option,
            shell_complete=completing_names(USERS),
        ),
        option("-n", "--namespace", text="As in kubectl.", shell_complete=completing_names("namespaces")),
        option("--context", text="As in kubectl.", shell_complete=_completer(_contexts)),
        option("--kubeconfig", text="As in kubectl.", metavar="FILE", type=click.Path()),
        option("--as", "impersonated", text="As in kubectl."),
        option("--as-group", text="As in kubectl.", multiple=True),
        option("--request-timeout", text="As in kubectl.", metavar="DURATION"),
    ]
