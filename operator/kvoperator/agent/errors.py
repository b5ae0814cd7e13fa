"""The agent's error. Its text is for the user, and is shown in a resource's status."""

from kvoperator.model.restore import Failure

__all__ = ["AgentError"]


class AgentError(Exception):
    """The snapshot can't be taken or restored; the text says why."""

    def __init__(self, text: str, code: Failure | None = None) -> None:
        super().__init__(text)
        self.code = code
