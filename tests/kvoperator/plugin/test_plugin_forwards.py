"""Which addresses go through a port-forward."""

from contextlib import closing

from kvoperator.model.readers import reader_host
from kvoperator.plugin.forwards import Forwards
from kvoperator.plugin.kubectl import Kubectl


def test_only_the_clusters_own_readers_get_a_forward() -> None:
    hosts = [reader_host("demo", namespace, ordinal) for namespace in ("apps", "other") for ordinal in (0, 1)]
    with closing(Forwards(Kubectl(), "demo", "apps")) as forwards:
        first, second, *foreign = (forwards.local_address(f"{host}:2379") for host in hosts)
    assert len({first, second, None}) == 3
    assert foreign == [None, None]
