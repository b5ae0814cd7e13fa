"""Tells open streams when users or roles have changed, so that they can check their permissions again."""

from collections.abc import Callable, Container, Iterable, Sequence

from kvnode.apply.auth_commands import AuthEvent, UserInvalidated
from kvnode.auth.store import AuthStore
from kvnode.base.steps import RECORDS_PER_STEP, Step, Steps

__all__ = ["AuthChanges"]


class AuthChanges:
    """Remembers the last state of auth that the streams were told about."""

    def __init__(self, auth: AuthStore) -> None:
        self._revision = auth.revision
        self._is_enabled = auth.is_enabled
        #: Each listener gets the names of the deleted users, and yields after every permission check.
        self.listeners: set[Callable[[Container[str]], Iterable[None]]] = set()

    def tell(self, auth: AuthStore, events: Sequence[AuthEvent] = ()) -> Iterable[Step]:
        """Return steps that call the listeners if auth has changed.  The caller must run the steps.

        Call this before watchers get the events of the same log entries.
        """
        if auth.revision == self._revision and auth.is_enabled == self._is_enabled:
            return ()
        self._revision = auth.revision
        self._is_enabled = auth.is_enabled
        # One batch of entries may delete a user and create another with the same name.  ``auth`` would not
        # show that deletion, so the deleted users are taken from the events.
        return self._call_listeners(
            {event.user for event in events if type(event) is UserInvalidated and event.is_deleted}
        )

    def _call_listeners(self, deleted: set[str]) -> Steps[None]:
        checks = (check for listener in list(self.listeners) for check in listener(deleted))
        for count, _ in enumerate(checks, 1):
            if count % RECORDS_PER_STEP == 0:
                yield None
