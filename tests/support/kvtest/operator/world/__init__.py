"""A simulated Kubernetes cluster for the operator: StatefulSet controller, kubelets and members, in memory.

The operator's own code runs against it unchanged. The simulated parts are simple and strict. Members follow
the rules of the real ones: their exit codes depend on what the volume holds, and none starts with a lost
identity. Every request of the operator is checked against the safety rules; breaking one raises
`InvariantError`.

Nothing here waits. Time is a number, and each part acts only when `step` selects it.

`World` inherits from one class for each part, so a test can override any step in a subclass.
"""

from kvtest.operator.world.kubelets import CRASHING_VERSION, HANGING_VERSION, on_lost_node
from kvtest.operator.world.member_api import FakeMembers
from kvtest.operator.world.runner import AlwaysLeading, OperatorCrashError, World
from kvtest.operator.world.state import (
    EPOCH_S,
    NAME,
    NAMESPACE,
    Cluster,
    Disk,
    InvariantError,
    Member,
    Process,
)

__all__ = [
    "CRASHING_VERSION",
    "EPOCH_S",
    "HANGING_VERSION",
    "NAME",
    "NAMESPACE",
    "AlwaysLeading",
    "Cluster",
    "Disk",
    "FakeMembers",
    "InvariantError",
    "Member",
    "OperatorCrashError",
    "Process",
    "World",
    "on_lost_node",
]
