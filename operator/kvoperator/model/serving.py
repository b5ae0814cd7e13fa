"""How a member leaves the client Service before it closes its port."""

from typing import Final

__all__ = ["CLOSED", "DRAIN_S", "SERVING"]

SERVING: Final = "true"
"""The value of the pod label `kvcluster.dev/serving` that the client Service normally selects."""
CLOSED: Final = "closed"
"""No pod has this label value, so a Service that selects it has no endpoints."""
DRAIN_S: Final = 3
"""A voter serves this long after it has left the Service. By default, kube-proxy syncs within a second."""
