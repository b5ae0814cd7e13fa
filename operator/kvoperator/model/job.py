"""The observed state of a snapshot's Job."""

from dataclasses import dataclass

__all__ = ["ObservedJob"]


@dataclass(frozen=True, slots=True, kw_only=True)
class ObservedJob:
    """The Job, and the termination message of its agent."""

    name: str
    target: str
    """Where the agent writes the snapshot, from its arguments."""
    key_secret: str = ""
    uid: str = ""
    is_owned: bool = True
    has_succeeded: bool = False
    has_failed: bool = False
    failure: str = ""
    """Why the Job controller gave up, such as DeadlineExceeded."""
    is_running: bool = False
    agent_message: str = ""
    """Termination message of the agent's container that ended last: one JSON object."""
    pod_message: str = ""
    """Why the agent has not started, such as a missing image or volume."""
    lingering_pod: tuple[str, str] | None = None
    """The name and uid of a pod whose agent has exited, but which a sidecar keeps running."""

    @property
    def has_ended(self) -> bool:
        return self.has_succeeded or self.has_failed
