"""How a member leaves the client Service before it closes its port."""

from typing import Final

from kvoperator.model.names import GROUP

__all__ = ["CLOSED", "DRAIN_S", "LABEL_SERVING", "SERVING"]

LABEL_SERVING: Final = f"{GROUP}/serving"
"""On a pod: `SERVING`, or the second since 1970 by which it was taken out of the client Service."""
SERVING: Final = "true"
CLOSED: Final = "closed"
"""No pod has this value, so a Service that selects it leads nowhere."""
DRAIN_S: Final = 3
"""A voter serves this long after it has left the Service. By default, kube-proxy syncs within a second."""
