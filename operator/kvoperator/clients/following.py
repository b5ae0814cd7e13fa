"""Asks a standby's members how far behind they are, requests the promotion (switch), and fences a source."""

import asyncio
import secrets
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final, Protocol

from kvclient import KvClientError
from kvclient._services.client import Client
from kvclient._services.follow import control
from kvclient._services.follow.errors import FollowError
from kvnode.pb.follow_pb2 import FollowRequest, FollowState

from kvoperator.errors import MemberError, MemberRefusedError
from kvoperator.model.fence import OwnFence, own_fence_in
from kvoperator.model.follow import FollowReport, Stage

__all__ = ["FollowingApi", "following_of"]

_OPERATOR_ID_PREFIX: Final = 0x6B766F70
"""ASCII "kvop": the upper 32 bits of the ID of each switch that the operator requests. The operator withdraws
only such switches."""
_TIMEOUT_S: Final = 8.0
"""Other work on the cluster waits for these calls at most this long."""


class FollowingApi(Protocol):
    """Tests implement it with a fake cluster. Every method can raise a MemberError, and may be repeated."""

    async def report(self) -> FollowReport: ...

    async def ask_switch(self, *, skips_hash: bool) -> None:
        """Request a switch and return. The follower, the pod that copies the source, carries it out."""
        ...

    async def withdraw_switch(self, switch_id: int, why: str) -> None: ...

    async def force_switch(self) -> None: ...

    async def set_fence(self, fence: OwnFence | None) -> None:
        """Stop the cluster's writes, or with None take them again. A standby's fence stays as it is."""
        ...


@asynccontextmanager
async def following_of(client: Client) -> AsyncIterator[FollowingApi]:
    """`FollowingApi` over gRPC. It closes the client at the end."""
    async with client:
        try:
            async with asyncio.timeout(_TIMEOUT_S):
                yield _Following(client)
        except FollowError as error:
            raise MemberRefusedError(str(error)) from error
        except (KvClientError, TimeoutError) as error:
            raise MemberError(str(error) or f"no answer within {_TIMEOUT_S:.0f} s") from error


class _Following:
    def __init__(self, client: Client) -> None:
        self._client = client

    async def report(self) -> FollowReport:
        status = await control.status(self._client)
        state = status.state
        return FollowReport(
            stage=Stage[FollowState.Phase.Name(state.phase)],
            revision=status.header.revision,
            source_id=state.source_id,
            source_revision=status.source_revision,
            lag_s=status.lag_s,
            is_lag_known=control.is_lag_known(status),
            synced_ms=state.synced_ms,
            # The source's writes can be blocked without failing its health probes.
            spares_probes=status.spares_probes,
            # Another standby has blocked the source's writes in order to take over.
            has_rival=status.has_rival,
            # The follower has found that the source's history doesn't continue the standby's data.
            has_verdict=control.has_verdict(state),
            staged_steps=state.staged_steps,
            fence_id=state.fence_id,
            is_auth_enabled=status.is_auth_enabled,
            has_follower=status.has_follower,
            problem=status.problem,
            is_own_switch=state.switch_id >> 32 == _OPERATOR_ID_PREFIX,
            switch_id=state.switch_id,
            refusal=state.refusal,
            switched_revision=state.switched_revision,
            was_forced=state.was_forced,
            pause_ms=state.pause_ms,
        )

    async def ask_switch(self, *, skips_hash: bool) -> None:
        switch_id = _OPERATOR_ID_PREFIX << 32 | secrets.randbits(32)
        request = FollowRequest(step=FollowRequest.ASK_SWITCH, switch_id=switch_id, skips_hash=skips_hash)
        await control.step(self._client, request)

    async def withdraw_switch(self, switch_id: int, why: str) -> None:
        request = FollowRequest(step=FollowRequest.REFUSE_SWITCH, switch_id=switch_id, text=why)
        await control.step(self._client, request)

    async def force_switch(self) -> None:
        await control.force_switch(self._client)

    async def set_fence(self, fence: OwnFence | None) -> None:
        state = (await control.status(self._client)).state
        if fence and not state.fenced_by:
            # Members refuse the ID of the last fence that was lifted.
            owner = _OPERATOR_ID_PREFIX << 32 | secrets.randbits(32)
            request = FollowRequest(step=FollowRequest.STOP_WRITES, switch_id=owner, text=fence.text)
            await control.step(self._client, request)
        elif not fence and own_fence_in(state.replaced_by):
            request = FollowRequest(step=FollowRequest.RESUME_WRITES, switch_id=state.fenced_by)
            await control.step(self._client, request)
