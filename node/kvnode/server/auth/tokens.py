"""Tokens, which clients send instead of their password.

There are two kinds.  A simple token is a random string that every member learns from the log and keeps in
memory.  It expires when it is not used for a while; see also ``server.cluster.token_sharing``.  A signed
token (``server.auth.jwt``) can be checked without being stored.
"""

import heapq
import secrets
from bisect import bisect_right
from collections import OrderedDict
from collections.abc import Callable, Iterable
from math import inf
from typing import Final, Protocol

from kvnode.apply.auth_commands import AuthDisabled, AuthEvent, TokenAssigned, UserInvalidated
from kvnode.auth.caller import Caller
from kvnode.auth.store import AuthStore
from kvnode.config.node import NodeConfig
from kvnode.config.settings import JwtConfig

__all__ = ["SimpleTokens", "Tokens", "make_tokens"]

_LETTERS: Final = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"
_PREFIX_LETTERS: Final = 16
#: The memory of a simple token, with a user name of typical length.
_TOKEN_BYTES: Final = 700
#: An eviction looks at all tokens, so it makes room for one in this many at once.
_EVICTED_PART: Final = 64


class Tokens(Protocol):
    """The tokens of one member."""

    def has_room(self, user: str, share_bytes: int) -> bool:
        """Whether a user may get another token.

        One user's tokens may take up to ``share_bytes`` of memory, and all tokens together twice that.
        """
        ...

    def new_prefix(self) -> str:
        """Return the random prefix for a new token; empty if tokens are not stored."""
        ...

    def issue(self, user: str, auth_revision: int, assigned: str, password_id: str) -> str:
        """Return the token for a user who has given the right password.

        Args:
            user: The user.
            auth_revision: The auth revision at which the password was checked.
            assigned: The token that the log assigned; empty if none.
            password_id: Identifies the checked password; it changes whenever the password is set.

        Raises:
            KvError: This member can't issue tokens.
        """
        ...

    def caller(self, token: str, auth_revision: int) -> Caller | None:
        """Return the caller that a token stands for, or None if it is unknown, forged or expired.

        ``auth_revision`` is the current auth revision, which is used if the token contains none.
        """
        ...

    def is_revoked(self, token: str, auth: AuthStore) -> bool:
        """Whether the token is genuine, but in ``auth`` its user is missing or has another password."""
        ...

    def may_lack(self, token: str) -> bool:
        """Whether the token is unknown here, but may be valid on other members."""
        ...

    def index_of(self, token: str) -> int:
        """Return the index of the log entry that assigned the token; 0 for a signed or malformed token."""
        ...

    def apply(self, events: Iterable[AuthEvent]) -> None:
        """Update the tokens after applied auth changes."""
        ...

    def clear(self) -> None:
        """Forget every token, because what this member knows of them may be out of date."""
        ...


class SimpleTokens:
    """Tokens that are random strings, kept in memory.

    All have the same TTL, counted from their last use.  So in LRU order the expired tokens are at the front,
    and no timer is needed.  A copy from a peer may stay in memory for up to a TTL after it has expired.

    Above ``max_bytes``, the user with the most tokens loses those that have been idle longest, and their
    clients log in again.
    """

    def __init__(self, ttl_s: float, now_s: Callable[[], float], max_bytes: int) -> None:
        self.ttl_s = ttl_s
        self._max_tokens = max_bytes // _TOKEN_BYTES
        self._now_s = now_s
        #: Every login that was committed before this time has been applied.
        self.caught_up_s = -inf
        #: How often tokens were dropped that may be valid, and that no copy has brought back yet.
        self.gaps = 0
        #: Returns the tokens of the open streams, which are in use although they bring no calls.
        self.in_streams: Callable[[], Iterable[str]] = tuple
        #: Token to user, password ID and expiry, least recently used first.
        self._tokens: OrderedDict[str, tuple[str, str, float]] = OrderedDict()
        #: How many tokens each user has.
        self._counts: dict[str, int] = {}
        #: The sorted tokens, from the first page of a copy to its last.
        self._listed: list[str] = []

    def __len__(self) -> int:
        return len(self._tokens)

    def has_room(self, user: str, share_bytes: int) -> bool:
        self._drop_expired()
        # The user's own tokens count twice, so one user alone can fill only half of the total.
        return (len(self._tokens) + self._counts.get(user, 0)) * _TOKEN_BYTES < 2 * share_bytes

    def new_prefix(self) -> str:
        return "".join(secrets.choice(_LETTERS) for _ in range(_PREFIX_LETTERS))

    def issue(self, user: str, auth_revision: int, assigned: str, password_id: str) -> str:
        return assigned

    def caller(self, token: str, auth_revision: int) -> Caller | None:
        user = self.use(token)
        return None if user is None else Caller(user, auth_revision)

    def use(self, token: str) -> str | None:
        """Start a token's TTL again, and return its user; None if it is unknown or has expired."""
        found = self._tokens.get(token)
        if found is None:
            return None
        user, password_id, expires_s = found
        now_s = self._now_s()
        if expires_s <= now_s:
            self._drop(token)
            return None
        self._tokens[token] = (user, password_id, now_s + self.ttl_s)
        self._tokens.move_to_end(token)
        return user

    def use_those_of_streams(self) -> None:
        for token in set(self.in_streams()):
            self.use(token)

    def keep(self, token: str, user: str, password_id: str, expires_s: float) -> None:
        """Make a token valid at least until ``expires_s``."""
        self._drop_expired()
        if len(self._tokens) > self._max_tokens:
            self._evict()
        found = self._tokens.get(token)
        if found is None:
            self._counts[user] = self._counts.get(user, 0) + 1
        elif found[2] >= expires_s:
            return
        self._tokens[token] = (user, password_id, expires_s)
        self._tokens.move_to_end(token)

    def page(self, last: str, limit: int) -> list[tuple[str, str, str, float]]:
        """Return the tokens that sort after ``last``, with user, password ID and remaining seconds."""
        now_s = self._now_s()
        if not last or not self._listed:
            self._listed = sorted(self._tokens)
        rows: list[tuple[str, str, str, float]] = []
        for at in range(bisect_right(self._listed, last), len(self._listed)):
            token = self._listed[at]
            if (found := self._tokens.get(token)) is not None and found[2] > now_s:
                rows.append((token, found[0], found[1], found[2] - now_s))
                if len(rows) == limit:
                    return rows
        self._listed = []
        return rows

    def is_revoked(self, token: str, auth: AuthStore) -> bool:
        # ``apply`` drops a revoked token only once a whole batch is applied, and calls may arrive before
        # that.
        found = self._tokens.get(token)
        return found is not None and found[1] != auth.password_id(found[0])

    def may_lack(self, token: str) -> bool:
        return self.gaps > 0 and token not in self._tokens

    def index_of(self, token: str) -> int:
        _, dot, index = token.partition(".")
        # Limit the digits, because the token comes from outside; no log index has more.
        return int(index) if dot and index.isascii() and index.isdigit() and len(index) < 20 else 0

    def apply(self, events: Iterable[AuthEvent]) -> None:
        for event in events:
            match event:
                case TokenAssigned(user, token, password_id, is_remote):
                    # A member that was away applies old logins, whose tokens may have expired on the others.
                    # So assume the highest possible age.  The next copy corrects it, if the token lasts.
                    now_s = self._now_s()
                    issued_s = self.caught_up_s if is_remote else now_s
                    if now_s - issued_s < self.ttl_s / 2:
                        self.keep(token, user, password_id, issued_s + self.ttl_s)
                    else:
                        self.gaps += 1
                case UserInvalidated(user):
                    for token in [token for token, (owner, _, _) in self._tokens.items() if owner == user]:
                        self._drop(token)
                case AuthDisabled():
                    self._drop_all()

    def clear(self) -> None:
        self.gaps += 1
        self._drop_all()

    def _drop_all(self) -> None:
        self._tokens.clear()
        self._counts.clear()

    def _drop(self, token: str) -> None:
        user = self._tokens.pop(token)[0]
        if count := self._counts.pop(user) - 1:
            self._counts[user] = count

    def _drop_expired(self) -> None:
        now_s = self._now_s()
        while self._tokens:
            token, (_, _, expires_s) = next(iter(self._tokens.items()))
            if expires_s > now_s:
                return
            self._drop(token)

    def _evict(self) -> None:
        """Drop the tokens whose users have the most newer ones.  Among equals, the idlest goes first."""
        self.use_those_of_streams()
        tokens, newer = self._tokens, self._counts.copy()
        ranks: dict[str, int] = {}
        # By expiry, because a copy from a peer puts idle tokens at the end of the LRU order.
        for token in sorted(tokens, key=lambda each: tokens[each][2]):
            user = tokens[token][0]
            ranks[token] = newer[user] = newer[user] - 1
        excess = len(tokens) - self._max_tokens + self._max_tokens // _EVICTED_PART
        for token in heapq.nlargest(excess, ranks, key=lambda each: ranks[each]):
            self._drop(token)


def make_tokens(config: NodeConfig, now_s: Callable[[], float], share_bytes: int) -> Tokens:
    """Return the kind of tokens that ``--auth-token`` asks for; ``share_bytes`` is as in ``has_room``.

    Raises:
        StartError: The keys for signed tokens can't be used.
    """
    if isinstance(config.auth_token, JwtConfig):
        # Imported only when needed, because cryptography takes long to load.
        from kvnode.server.auth.jwt import JwtTokens

        return JwtTokens(config.auth_token)
    return SimpleTokens(config.auth_token_ttl_s, now_s, 4 * share_bytes)
