"""DNS look-ups that don't delay each other.

If a name server never answers, a look-up takes many seconds, and can't be cancelled.  In the event loop's
small thread pool, look-ups of absent members would block all others.  So each look-up gets its own thread,
and concurrent callers for the same name share its result.

Members must find each other without a name server too, so they fall back on its last answer.
"""

import asyncio
import socket
import threading
from collections.abc import Callable
from concurrent.futures import Future

from kvnode.net.tls.names import address_of

__all__ = ["addresses_of", "last_known_addresses_of", "last_known_lookup"]

#: How long to wait for a name server before its last answer is used.  A handshake between members may take
#: two look-ups, and ends after 2 s.
PATIENCE_S = 0.5
_KEPT_ANSWERS = 256

_answers: dict[tuple[object, str], list[str]] = {}
_answers_lock = threading.Lock()
_pending: dict[tuple[object, str], Future[list[str]]] = {}


async def addresses_of(host: str) -> list[str]:
    """Return a host's IP addresses.  Raises ``OSError``."""
    return [host] if address_of(host) else await _shared_lookup(_addresses, host)


async def last_known_addresses_of(host: str) -> list[str]:
    """Like ``addresses_of``; see ``last_known_lookup``."""
    return [host] if address_of(host) else await last_known_lookup(_addresses, host)


async def last_known_lookup(look_up: Callable[[str], list[str]], name: str) -> list[str]:
    """Return the name server's answer, or its last one if it is slow or down.

    A slow look-up goes on, so the next attempt gets its answer.

    Raises:
        OSError: The name doesn't exist, or there has been no answer yet.
    """
    last = _answers.get((look_up, name))
    try:
        async with asyncio.timeout(PATIENCE_S if last is not None else 3 * PATIENCE_S):
            return await _shared_lookup(look_up, name)
    except OSError as error:
        if not isinstance(error, TimeoutError) and error.errno != socket.EAI_AGAIN:
            raise
        if last is None:
            raise TimeoutError(f"the DNS lookup of {name} got no answer") from None
        return last


async def _shared_lookup(look_up: Callable[[str], list[str]], name: str) -> list[str]:
    answer = _pending.get((look_up, name))
    if answer is None:
        answer = _pending[look_up, name] = Future()
        answer.set_running_or_notify_cancel()  # so that no caller can cancel it
        try:
            threading.Thread(target=_run_lookup, args=(look_up, name, answer), daemon=True).start()
        except RuntimeError as error:  # too many threads
            del _pending[look_up, name]
            raise OSError(f"can't look up {name}: {error}") from error
    return await asyncio.wrap_future(answer)


def _run_lookup(look_up: Callable[[str], list[str]], name: str, answer: Future[list[str]]) -> None:
    try:
        try:
            found = look_up(name)
        finally:
            _pending.pop((look_up, name), None)
    except Exception as error:
        answer.set_exception(error)
    else:
        with _answers_lock:
            _answers.pop((look_up, name), None)
            _answers[look_up, name] = found
            if len(_answers) > _KEPT_ANSWERS:
                del _answers[next(iter(_answers))]
        answer.set_result(found)


def _addresses(host: str) -> list[str]:
    found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    # Unlike ``info[4][0]``, the result of ``getnameinfo`` includes the zone of a link-local address.
    return [
        socket.getnameinfo(info[4][:4], socket.NI_NUMERICHOST | socket.NI_NUMERICSERV)[0] for info in found
    ]
