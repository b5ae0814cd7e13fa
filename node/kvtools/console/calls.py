"""The calls that a page may make over its WebSocket.

The page sends ``{"id": 1, "call": "folder", "args": {...}}``, and gets ``{"id": 1, "answer": {...}}`` any
number of times.  A call ends with ``{"id": 1, "end": true}`` or ``{"id": 1, "error": "..."}``.  The page
stops a call by sending only its ``id``.  An error has ``"is_maybe_applied": true`` if the result of a write
is unknown.
"""

import asyncio
import inspect
import json
import logging
import re
from collections.abc import Callable, Sequence
from contextlib import aclosing, suppress
from functools import partial
from typing import Any, Final

from aiohttp import WSCloseCode, WSMsgType, web
from kvclient.errors import CompactedError, KvClientError, PermissionDeniedError

from kvtools.console import access, drafts, edits, exports, leases, load, records, scans, tree
from kvtools.console.messages import Answers, Json, RefusedError, exact, from_wire, to_wire
from kvtools.console.monitor import Monitor
from kvtools.console.permissions import Permissions
from kvtools.console.store import Store

__all__ = ["Calls"]

logger = logging.getLogger(__name__)

_READS: Final[tuple[Callable[..., Answers], ...]] = (
    *(tree.folder, tree.changes, scans.search, scans.usage, load.load, exports.export),
    *(records.record, records.value, records.raw, records.history, records.earlier_deletion),
    records.difference,
    *(leases.leases, leases.time_left, leases.locks, access.access),
    *(edits.count_keys, drafts.check, drafts.review),
)
_WRITES: Final[tuple[Callable[..., Answers], ...]] = (edits.put, edits.delete, edits.copy, edits.set_ttl)
#: How long a refused call waits for the user's present permissions.
_REFRESH_S: Final = 10.0
_TOO_LARGE: Final = "etcdserver: request is too large"


class Calls:
    """Runs the calls of all pages."""

    def __init__(
        self,
        store: Store,
        monitor: Monitor,
        permissions: Permissions,
        *,
        can_write: bool,
        cluster_name: str = "",
    ) -> None:
        self._permissions = permissions
        self._cluster_name = cluster_name or _default_name(store.client.endpoints)
        self._store = store
        self._can_write = can_write
        self._table: dict[str, Callable[..., Answers]] = {
            "hello": self._hello,
            "cluster": self._cluster,
            "overview": monitor.overview,
        }
        self._table |= {call.__name__: partial(call, store) for call in (*_READS, *_WRITES)}

    async def serve(self, socket: web.WebSocketResponse) -> None:
        """Run a page's calls concurrently, and cancel them when it disconnects."""
        running: dict[int, asyncio.Task[None]] = {}
        try:
            async for message in socket:
                request = None
                if message.type is WSMsgType.TEXT:
                    with suppress(ValueError, RecursionError):
                        request = json.loads(message.data)
                if not isinstance(request, dict) or not isinstance(request.get("id"), int):
                    await socket.close(code=WSCloseCode.UNSUPPORTED_DATA, message=b"expected JSON with an id")
                    break
                running = {number: task for number, task in running.items() if not task.done()}
                if request["id"] in running:
                    running[request["id"]].cancel()
                elif "call" in request:
                    running[request["id"]] = asyncio.create_task(self._answer(socket, request))
        finally:
            for task in running.values():
                task.cancel()
            await asyncio.gather(*running.values(), return_exceptions=True)

    async def _hello(self) -> Answers:
        store = self._store
        await self._permissions.require()
        writable = store.writable if self._can_write else ()
        yield {
            "user": store.user,
            "can_write": bool(writable),
            "is_confined": not store.sees_all(b""),
            "readable": [(to_wire(keys.key), to_wire(keys.range_end)) for keys in store.readable],
            "writable": [(to_wire(keys.key), to_wire(keys.range_end)) for keys in writable],
        }

    async def _cluster(self) -> Answers:
        """Answer with the cluster's name.  Unlike `_hello`, this doesn't wait for a quorum."""
        yield {"name": self._cluster_name}

    async def _answer(self, socket: web.WebSocketResponse, request: Json) -> None:
        last: Json = {"end": True}
        try:
            async with aclosing(self._run(str(request["call"]), request.get("args", {}))) as answers:
                async for answer in answers:
                    await socket.send_json({"id": request["id"], "answer": exact(answer)})
        except ConnectionError:
            return  # The page has disconnected.
        except RefusedError as error:
            last = {"error": str(error)}
        except CompactedError:
            last = {"error": "this revision was compacted in the meantime, so the cluster no longer has it"}
        except KvClientError as error:
            last = {"error": _explained(error), "is_maybe_applied": error.is_maybe_applied}
        except Exception as error:
            logger.exception("the call %s failed", request["call"])
            last = {"error": f"the console failed: {error!r}"}
        with suppress(ConnectionError):
            await socket.send_json({"id": request["id"], **last})

    async def _run(self, name: str, arguments: Any) -> Answers:
        """Yield a call's answers.  A failed read is repeated after a change of permissions or quorum."""
        store, has_answered = self._store, False
        while True:
            assumed = store.user, list(store.readable), store.has_quorum
            try:
                async with aclosing(self._start(name, arguments)) as answers:
                    async for answer in answers:
                        has_answered = True
                        yield answer
                return
            except KvClientError as error:
                if isinstance(error, PermissionDeniedError):
                    await self._permissions.refresh(_REFRESH_S)
                # The page adds up the answers of other calls, but `changes` begins by reporting a gap.
                may_repeat = name == tree.changes.__name__ or not (has_answered or _is_write(name))
                if not may_repeat or (store.user, list(store.readable), store.has_quorum) == assumed:
                    raise

    def _start(self, name: str, arguments: Any) -> Answers:
        call = self._table.get(name)
        if call is None:
            raise RefusedError(f"there is no call {name!r}")
        if not self._can_write and _is_write(name):
            raise RefusedError("the console is read-only; start it with --write")
        signature = inspect.signature(call)
        try:
            given = signature.bind(**arguments).arguments
        except TypeError as error:
            raise RefusedError(f"{name}: {error}") from None
        return call(
            **{argument: _checked(signature.parameters[argument], value) for argument, value in given.items()}
        )


def _is_write(name: str) -> bool:
    return any(write.__name__ == name for write in _WRITES)


def _explained(error: KvClientError) -> str:
    if error.text == _TOO_LARGE:  # Members don't tell their limit.
        return (
            f"{error.text}. A key and its value may have 1.5 MiB, unless the members have another"
            " --max-request-bytes (in a KVCluster, config.maxRequestSize)"
        )
    is_advised = isinstance(error, PermissionDeniedError) and error.advice
    return f"{error.text}. {error.advice}" if is_advised else error.text


def _default_name(endpoints: Sequence[str]) -> str:
    return min(endpoints).rpartition("://")[2]


def _checked(parameter: inspect.Parameter, value: Any) -> Any:
    """Return an argument in the type that its parameter is annotated with."""
    kind = parameter.annotation
    # The page sends numbers from 2^53 on (16 digits or more) as strings, because JavaScript would round them.
    if kind is int and isinstance(value, str) and re.fullmatch("[0-9]{16,19}", value):
        value = int(value)
    if kind is bytes and isinstance(value, str):
        with suppress(UnicodeEncodeError):
            return from_wire(value)
    elif type(value) is kind and (kind is not int or 0 <= value < 2**63):
        return value
    raise RefusedError(f"the argument {parameter.name} is not a valid {kind.__name__}")
