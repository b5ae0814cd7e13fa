"""Moves a simulated cluster to a slow cloud, and tells how its status would look to an alert."""

from kvoperator.clients.kube import PODS
from kvoperator.model.conditions import overall_severity, parse_conditions
from kvoperator.model.reasons import Severity
from kvtest.operator.pace import BRIEF, SLOW, Pace
from kvtest.operator.world import NAMESPACE, World

__all__ = ["severity", "slow_down"]


def severity(world: World) -> Severity:
    return overall_severity(parse_conditions(world.status().get("conditions", ())))


def slow_down(world: World, seed: int = 0, pace: Pace = SLOW) -> None:
    """From now on, pods and volumes have this pace. The running members' nodes have their images."""
    lifecycle = world.lifecycle
    lifecycle.pace = pace
    lifecycle.random.seed(seed)
    for pod in list(world.kube.all(PODS, NAMESPACE)):
        node = f"node-of-{pod['metadata']['name']}"
        lifecycle.images.add((node, pod["spec"]["containers"][0]["image"]))
        if pace != BRIEF and not world.has_scheduler:
            lifecycle.bind(world, pod, node)
