"""Alerts, charts and messages of released versions send people to these pages."""

import pytest
from kvtest.documents import ROOT


@pytest.mark.parametrize(
    ("page", "heading"),
    [
        ("differences.md", "Differences from etcd"),
        ("security.md", "Consent"),
        ("guides/chart-for-a-cluster.md", "Move a release that has data"),
        ("guides/monitor.md", "Monitor"),
        ("guides/runbook.md", "KVClusterUnavailable"),  # tests/project/charts checks every alert's heading
    ],
)
def test_a_released_address_still_works(page: str, heading: str) -> None:
    assert f"# {heading}\n" in (ROOT / "docs" / page).read_text()
