"""The Quotas service: limits for prefixes, and their usage."""

from collections.abc import Sequence
from functools import partial
from typing import Final

from google.protobuf.message import Message

from kvnode.api.gate import Gate
from kvnode.api.policy import Access, Policy, Rpc, Token
from kvnode.api.port import Call, RpcError
from kvnode.api.slots import slot_in
from kvnode.apply.commands import CommandKind
from kvnode.apply.errors import InvalidQuotaError
from kvnode.apply.levels import COMMAND_LEVELS, LevelTooLowError
from kvnode.apply.quotas.report import fullest
from kvnode.apply.quotas.rules import Rule, check_rule
from kvnode.auth.caller import Caller
from kvnode.auth.errors import PermissionDeniedError
from kvnode.base.scheduler import Priority, this_scheduler
from kvnode.pb import quota_pb2 as pb
from kvnode.read.ranges import FROM_KEY
from kvnode.status import StatusCode
from kvnode.storage.keyspace import prefix_end

__all__ = ["QuotaService"]

#: More than the maximum number of rules.  An answer with this many usages has at most 6 MB.
MAX_USAGES: Final = 5000
_PATH: Final = "/kvcluster.Quotas/"


class QuotaService:
    """kvcluster.Quotas."""

    def __init__(self, gate: Gate) -> None:
        self._gate = gate
        self._member = gate.member

    def rpcs(self) -> Sequence[Rpc]:
        unary = self._gate.unary
        root = partial(Policy, Access.ROOT, Token.CONFIRMED)
        rule = "rule prefix max_keys max_bytes max_bytes_per_second report_only"
        return (
            unary(f"{_PATH}Set", self.set, root(audit=rule)),
            unary(f"{_PATH}Delete", self.delete, root(audit="prefix")),
            unary(f"{_PATH}List", self.list, root(audit="")),
            unary(
                f"{_PATH}Usage",
                self.usage,
                Policy(Access.ANY_USER, Token.LOCAL, audit="prefix"),
                is_cancellable=True,
            ),
        )

    async def set(self, request: pb.QuotaSetRequest, call: Call) -> Message:
        if not request.HasField("rule"):
            raise InvalidQuotaError("the request has no rule")
        check_rule(request.rule)
        return await self._propose(CommandKind.QUOTA_SET, request, call)

    async def delete(self, request: pb.QuotaDeleteRequest, call: Call) -> Message:
        check_rule(pb.QuotaRule(prefix=request.prefix))
        return await self._propose(CommandKind.QUOTA_DELETE, request, call)

    async def list(self, request: pb.QuotaListRequest, call: Call) -> pb.QuotaListResponse:
        await self._catch_up()
        self._gate.admit(call, Access.ROOT)
        return pb.QuotaListResponse(quotas=self._member.applier.quotas.stored_rules)

    async def usage(self, request: pb.QuotaUsageRequest, call: Call) -> pb.QuotaUsageResponse:
        if not 0 <= request.limit <= MAX_USAGES:
            raise RpcError(StatusCode.INVALID_ARGUMENT, f"limit must be between 0 and {MAX_USAGES}")
        await self._member.consensus.confirm_linearizable()
        async with slot_in(self._gate.admission.reports, self._gate.flow(call)):
            await self._member.state.written()
            return await self._usage(request, call)

    async def _usage(self, request: pb.QuotaUsageRequest, call: Call) -> pb.QuotaUsageResponse:
        caller = self._gate.read_caller(call)
        is_wanted = partial(self._is_wanted, request.prefix, call, caller)
        steps = fullest(self._member.applier.quotas.table, request.limit or MAX_USAGES, is_wanted)
        try:
            # Run the first step without yielding, so that a short list matches the header's revision exactly.
            next(steps)
        except StopIteration as done:
            response: pb.QuotaUsageResponse = done.value
        else:
            response = await this_scheduler().run(steps, Priority.CLIENT)
        if caller is not None and not self._member.applier.auth.is_root(caller):
            for usage in response.usages:
                usage.rule.owner = ""  # it may name another user
        return response

    def _is_wanted(
        self, requested_prefix: bytes, call: Call, caller: Caller | None, rule: Rule, prefix: bytes
    ) -> bool:
        if requested_prefix != rule.pattern and not prefix.startswith(requested_prefix):
            return False
        try:
            if (caller := self._gate.renewed(call, caller)) is not None:
                self._member.applier.auth.check_read(caller, prefix or b"\0", prefix_end(prefix) or FROM_KEY)
        except PermissionDeniedError:
            return False
        return True

    async def _catch_up(self) -> None:
        await self._member.consensus.confirm_linearizable()
        await self._member.state.written()

    async def _propose(self, kind: CommandKind, request: Message, call: Call) -> Message:
        self._gate.check_data_complete()
        member = self._member
        level = COMMAND_LEVELS[kind]
        if member.applier.features.level < level and (obstacle := await member.leveling.obstacle(level)):
            raise LevelTooLowError(f"quotas need feature level {level}, but {obstacle}")
        request.DiscardUnknownFields()
        caller = self._gate.caller(call)
        return await member.consensus.propose_and_wait(kind, request.SerializeToString(), caller, call)
