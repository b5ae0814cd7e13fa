"""Makes the environment name a test's cluster, and nothing of any other cluster."""

import gc
import os

import pytest
from kvclient._base.secret import FOLDER_VARIABLE
from kvclient._base.secret_entries import PREFIX_ENTRY, RECEIPTS_ENTRY
from kvclient._transport.environment import endpoints_in_use

from kvtools.local import LocalCluster

__all__ = ["point_at", "refuse_other_clients"]


def point_at(cluster: LocalCluster, patch: pytest.MonkeyPatch) -> None:
    """Set variables, so that child processes find the cluster too."""
    for name in list(os.environ):
        if name.startswith(("KVCTL_", "ETCDCTL_")) or name == RECEIPTS_ENTRY:
            patch.delenv(name)
    # An empty folder hides a Secret that is mounted at the default path.
    no_secret = cluster.directory / "no-secret"
    no_secret.mkdir(exist_ok=True)
    patch.setenv(FOLDER_VARIABLE, str(no_secret))
    patch.setenv(PREFIX_ENTRY, "")
    for name in ("KVCTL_ENDPOINTS", "ETCDCTL_ENDPOINTS"):
        patch.setenv(name, ",".join(cluster.endpoints))


def refuse_other_clients(cluster: LocalCluster) -> None:
    """Fail if the program already has a client of another cluster, because the test would write there."""
    __tracebackhide__ = True
    if endpoints_in_use() - set(cluster.endpoints):
        gc.collect()  # An earlier test's client may only be waiting for this.
    if others := endpoints_in_use() - set(cluster.endpoints):
        pytest.fail(
            f"Client.from_env() was called before the fixture kvcluster_env, and that client uses"
            f" {', '.join(sorted(others))} instead of this test's cluster. Import the program inside the"
            " test, or put `usefixtures = kvcluster_env` into pytest.ini. If the program makes its client at"
            " import, all its tests need the same cluster fixture",
            pytrace=False,
        )
