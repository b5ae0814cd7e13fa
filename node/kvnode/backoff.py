"""Exponential backoff.  Clients use it too, so it can't be in ``base``, which their wheel lacks."""

__all__ = ["Backoff"]


class Backoff:
    """A pause that grows by ``factor``, from ``first_s`` up to ``max_s``.  The caller does the waiting."""

    def __init__(self, first_s: float, max_s: float, *, factor: float = 2) -> None:
        self._first_s = first_s
        self._max_s = max_s
        self._factor = factor
        self.pause_s = first_s

    def take_s(self) -> float:
        """Return the pause, and make the next one longer."""
        pause_s = self.pause_s
        self.grow()
        return pause_s

    def grow(self) -> None:
        self.pause_s = min(self._factor * self.pause_s, self._max_s)

    def reset(self) -> None:
        self.pause_s = self._first_s
