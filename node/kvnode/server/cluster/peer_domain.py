"""``--peer-domain``: keeps a copy of a member from connecting to the cluster that it was copied from.

A member reads its peers' addresses from its data directory.  If a volume is cloned into another namespace,
for example, the clone would connect to the original cluster.  So a member refuses to start if its own peer
URLs are outside the given DNS domain, or if its data lists several members and all are outside it.  In
Kubernetes, that domain comes from the namespace in which the pod really runs.
"""

from collections.abc import Iterable, Sequence
from urllib.parse import urlsplit

from kvnode.apply.membership import Membership
from kvnode.server.cluster.forced import membership_at_log_end
from kvnode.server.errors import ExitCode, StartError
from kvnode.status import ReasonCode
from kvnode.storage.directory.data_dir import OpenData

__all__ = ["check_members", "check_own_urls"]


def check_own_urls(domain: str, urls: Sequence[str]) -> None:
    """Refuse flags that were made for another domain.

    Raises:
        StartError: No peer URL of this member is in ``domain``.
    """
    if domain and not _any_in(domain, urls):
        raise _copied_member_error(domain, f"--initial-advertise-peer-urls is {','.join(urls)}")


def check_members(domain: str, opened: OpenData) -> None:
    """Refuse data whose members are all in other domains, unless it lists no peer to connect to.

    Raises:
        StartError: The data has several members, and none of them is in ``domain``.
    """
    if not domain or _any_in(domain, _urls(Membership.open(opened.state_engine))):
        return
    membership = membership_at_log_end(opened)
    urls = _urls(membership)
    if len(membership.members) > 1 and not _any_in(domain, urls):
        raise _copied_member_error(domain, f"its data has the members {', '.join(urls)}")


def _urls(membership: Membership) -> list[str]:
    return sorted(url for member in membership.members.values() for url in member.peer_urls)


def _any_in(domain: str, urls: Iterable[str]) -> bool:
    """Whether any URL's host is in ``domain``.  A further suffix, like ``cluster.local``, is allowed."""
    return any(f".{domain.lower().strip('.')}." in f".{urlsplit(url).hostname}." for url in urls)


def _copied_member_error(domain: str, evidence: str) -> StartError:
    return StartError(
        f"this member is a copy, and would disturb its original: --peer-domain is {domain}, but {evidence}"
        f" {ReasonCode.COPIED_DATA.tag()}",
        exit_code=ExitCode.FOREIGN,
    )
