"""Calls the services of a local member directly, without a network, and records the answers."""

import asyncio
import logging
import time
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from typing import Final, Self, cast

from kvnode.api.port import StreamMethod
from kvnode.api.server import Services
from kvnode.apply.applier import Applier
from kvnode.mvcc.hashing import RevisionHash
from kvnode.server import unexpected
from kvnode.server.unexpected import handle_loop_errors
from kvnode.status import KvError, StatusCode
from kvtest.hunts.request_maker import Request
from kvtest.members.local_member import MEMBER_ID, LocalMember, local_config

__all__ = ["Call", "CalledServices", "Outcome"]

#: If a call still waits after this many turns of the event loop, only another thread or client can end it.
TURNS: Final = 30
#: Time limit for work in threads, such as hashing passwords.
DEADLINE_S: Final = 10.0

#: Unary calls that wait for other clients.
LONG_CALLS: Final = {"/v3lockpb.Lock/Lock", "/v3electionpb.Election/Campaign"}

#: The status with which a call ended, or its answers.
Outcome = tuple[StatusCode, str] | list[bytes]


class Call:
    """One call of any kind, with the methods that a transport would offer."""

    peer = "127.0.0.1:1"
    common_name = None
    deadline_s = None

    def __init__(self, request: Request, metadata: Mapping[str, str]) -> None:
        self.metadata = metadata
        self.is_cancelled = False
        self.answers: list[bytes] = []
        self.status: tuple[StatusCode, str] | None = None
        self.waiter: asyncio.Future[None] | None = None
        self._payloads = request.payloads
        self._cancelled: Callable[[], object] = lambda: None

    # A unary call.

    def reply(self, payload: bytes, rest: Sequence[bytes] = ()) -> None:
        self.answers.append(b"".join((payload, *rest)))
        self.fail(StatusCode.OK, "")

    def fail(self, code: StatusCode, message: str) -> None:
        if self.is_cancelled:
            return
        if self.status is not None:
            raise AssertionError(f"answered twice: {self.status}, {code} {message}")
        self.status = (code, message)
        if self.waiter is not None:
            self.waiter.set_result(None)

    def on_cancel(self, callback: Callable[[], object]) -> None:
        self._cancelled = callback

    def cancel(self) -> None:
        self.is_cancelled = True
        self._cancelled()

    # A stream.

    async def __aiter__(self) -> AsyncIterator[bytes]:
        for payload in self._payloads:
            yield payload

    async def write(self, payload: bytes, shared: bytes = b"") -> None:
        self.answers.append(payload + shared)

    is_local = True

    def try_write(self, payload: bytes, shared: bytes = b"") -> bool:
        self.answers.append(payload + shared)
        return True


class _FaultLog(logging.Handler):
    """Collects exceptions that the member's code caught and logged."""

    def __init__(self, faults: list[BaseException]) -> None:
        super().__init__()
        self._faults = faults

    def emit(self, record: logging.LogRecord) -> None:
        error = record.exc_info and record.exc_info[1]
        self._faults.append(error or AssertionError(record.getMessage()))


class CalledServices:
    """One member with an empty store. ``faults`` has every exception that its code raises or logs.

    Attributes:
        slowest_s: CPU time of the longest turn of the event loop during the last request.
    """

    def __init__(self) -> None:
        self.member = LocalMember(local_config(bcrypt_cost=4))
        self._services = Services(self.member)
        self._methods = {method.path: method for method in self._services.methods}
        self.faults: list[BaseException] = []
        self._log = _FaultLog(self.faults)
        self.slowest_s = 0.0
        self._loop = asyncio.get_running_loop()

    def __enter__(self) -> Self:
        handle_loop_errors(self._loop, self.faults.append)
        unexpected.logger.addHandler(self._log)
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._services.close()
        unexpected.logger.removeHandler(self._log)

    async def ask(self, request: Request, token: str | None = None) -> Outcome:
        """Make a call. Cancel it if it never ends by itself, once it has given all its answers."""
        call = Call(request, {} if token is None else {"token": token})
        method = self._methods[request.path]
        self.slowest_s = 0.0
        begun_s = time.thread_time()
        if isinstance(method, StreamMethod):
            self._loop.create_task(self._serve_stream(method, call))
        else:
            try:
                method.handler(request.payloads[0], call)
            except Exception as error:
                self.faults.append(error)
                call.fail(StatusCode.UNKNOWN, str(error))
        for _ in range(TURNS):
            ended_s = time.thread_time()
            self.slowest_s = max(self.slowest_s, ended_s - begun_s)
            begun_s = ended_s
            is_answered = call.status is not None
            # Take one more turn after the answer: a task that fails after answering is noticed only then.
            await asyncio.sleep(0)
            if is_answered:
                break
        else:
            if call.status is None:
                await self._wait(request, call)
        if self.faults:
            raise self.faults[0]
        return call.answers if call.status is None or not call.status[0] else call.status

    def check_restart(self) -> None:
        """Open the stored state again, as after a restart, and check that it is the same."""
        before = RevisionHash(self.member.applier.store, 0).finish()
        applier = Applier(self.member.applier.engine, is_local=lambda request_id: True, member_id=MEMBER_ID)
        after = RevisionHash(applier.store, 0).finish()
        if (before, self.member.applied_index) != (after, applier.applied_index):
            raise AssertionError("the state differs after a restart")

    async def _serve_stream(self, method: StreamMethod, call: Call) -> None:
        call.on_cancel(cast(asyncio.Task[None], asyncio.current_task()).cancel)
        try:
            await method.handler(call)
        except KvError as error:
            call.fail(error.code, error.message)
        except Exception as error:
            self.faults.append(error)
        else:
            call.fail(StatusCode.OK, "")

    async def _wait(self, request: Request, call: Call) -> None:
        """Wait for work in threads. Cancel calls that would wait for other clients."""
        if request.method.server_streaming or request.path in LONG_CALLS:
            call.cancel()
            await asyncio.sleep(0)
            return
        call.waiter = self._loop.create_future()
        async with asyncio.timeout(DEADLINE_S):
            await call.waiter
