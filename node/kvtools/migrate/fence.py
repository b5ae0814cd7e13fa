"""A fence blocks a source cluster's writes during a switch, in which a standby takes over from it.

The ID of the switch names the fence's owner, so that only one of several standbys wins.  There are three
kinds:

- A kvcluster whose members all support fences (feature level 2) stores the owner itself, and stays healthy.
- etcd gets a CORRUPT alarm with the owner as its member ID.  NOSPACE would allow deletions and expiries.
- A kvcluster below that level, or behind a proxy that hides the Follow service, also gets an alarm, but it
  stores any alarm that a client raises under member ID 0, like a real alarm.  So the switch first grants a
  lease whose ID names the switch: its claim.  During the alarm no lease can begin or end, and the lowest
  claim owns the alarm.  A source that is out of space grants no leases, so there the claim is an additional
  NOSPACE alarm, which keeps its ID.
"""

import asyncio
import secrets
from collections import Counter
from contextlib import suppress
from typing import Final

from kvclient._services.client import Client
from kvclient._services.follow import control
from kvclient._services.follow.errors import FollowError
from kvclient.errors import KvClientError, NoSpaceError
from kvclient.methods import ALARM, DELETE_RANGE, LEASE_GRANT, MEMBER_LIST
from kvnode.pb.follow_pb2 import FollowRequest, FollowState, FollowStatusResponse
from kvnode.pb.rpc_pb2 import (
    AlarmMember,
    AlarmRequest,
    AlarmType,
    DeleteRangeRequest,
    HashKVResponse,
    LeaseGrantRequest,
    Member,
    MemberListRequest,
)

from kvtools.changes.continuity import member_ids
from kvtools.changes.reader import current

__all__ = ["FENCED", "HASH_TIMEOUT_S", "Fence", "has_native_fence", "is_claim", "needs_alarm"]

#: How a server with a CORRUPT alarm refuses a write.
FENCED: Final = "etcdserver: corrupt cluster"
_NO_ID: Final = 0
#: The upper 32 bits of each claim's ID: "kvfc" in ASCII.
_CLAIM_PREFIX: Final = 0x6B766663
#: If a follower (the `kvctl migrate` process) dies between its claim and its alarm, the claim blocks other
#: switches for this long.
_CLAIM_TTL_S: Final = 30
HASH_TIMEOUT_S: Final = 600.0


class Fence:
    """The fence of the switch ``owner``.

    Args:
        raised: The switches that are known to have raised an alarm without an ID; `put_up` adds to it.
            A claim alone doesn't prove that: its process may have died before a real alarm was raised.
    """

    def __init__(self, source: Client, owner: int, raised: set[int] | None = None) -> None:
        self._source = source
        self._owner = owner
        self._alarm_owners = set() if raised is None else raised
        self._claim_id = _CLAIM_PREFIX << 32 | owner & 0xFFFFFFFF

    async def obstacle(self) -> str:
        """Return a message if another fence or a CORRUPT alarm blocks the source's writes, and else ""."""
        state = (await _status(self._source)).state
        if state.fenced_by not in (0, self._owner):
            return (
                f"the source takes no writes, because it was switched to {state.replaced_by}.  Don't force a"
                " switch while that cluster runs, or both take writes"
            )
        if all([await self._owns(alarm) for alarm in await self._alarms()]):
            return ""
        return (
            "the source has a CORRUPT alarm and takes no writes.  Perhaps another cluster has taken over, or"
            " a switch was interrupted; find out why before you force one, or run `kvctl alarm disarm` there"
        )

    async def has_rival(self) -> bool:
        """Whether another switch has fenced the source.

        An alarm for real corruption doesn't count.  Such an alarm has the ID of an actual member, or it has
        the ID 0 while no claim exists.
        """
        if (await _status(self._source)).state.fenced_by not in (0, self._owner):
            return True
        owners = {alarm.memberID for alarm in await self._alarms()} - await member_ids(self._source)
        if _NO_ID in owners:
            return bool(claims := await self._winning_claims()) and self._claim_id not in claims
        return bool(owners - {self._owner})

    async def check_in_charge(self) -> None:
        """Raise FollowError if another cluster takes the writes, which fencing the source wouldn't block."""
        if obstacle := await self.obstacle():
            raise FollowError(obstacle)
        state = (await _status(self._source)).state
        if state.phase in (FollowState.FILLING, FollowState.FOLLOWING):
            raise FollowError(f"the source itself follows {state.source}; let the source take over first")

    async def is_up(self) -> bool:
        if (await _status(self._source)).state.fenced_by == self._owner != 0:
            return True
        return any([await self._owns(alarm) for alarm in await self._alarms()])

    async def put_up(self, successor: str) -> None:
        """Block the source's writes.  Only `confirm` tells whether this switch has won."""
        source = self._source
        status = await _status(self._source)
        if status.has_level_2:
            # This switch may already have fenced the source with an alarm, before the source reached feature
            # level 2.  In that case, don't add a second fence.
            if not await self.is_up():
                stop = FollowRequest(step=FollowRequest.STOP_WRITES, switch_id=self._owner, text=successor)
                await control.step(source, stop)
            return
        # A kvcluster needs a claim.  Only its status has a header, unless it is behind a proxy, which lists
        # no member IDs.
        if status.HasField("header") or not await member_ids(source):
            if await self.is_up():
                return
            await self._grant_claim()
        alarm = AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=self._owner, alarm=AlarmType.CORRUPT)
        await source.call(ALARM, alarm)

    async def confirm(self, revision: int) -> None:
        """Raise FollowError unless only this fence blocks the source, and it is still at ``revision``."""
        if obstacle := await self.obstacle():
            raise FollowError(obstacle)
        is_stopped = (await _status(self._source)).state.fenced_by == self._owner or (
            await self._refuses_writes() and await self.is_up()
        )
        if not is_stopped or (await current(self._source)).revision != revision:
            raise FollowError("the source still takes writes, although it was fenced")

    async def lift(self) -> None:
        """Remove this fence, and no other fence or alarm."""
        if not await needs_alarm(self._source):
            resume = FollowRequest(step=FollowRequest.RESUME_WRITES, switch_id=self._owner)
            await control.step(self._source, resume)
        while True:
            # Revoke the claim before looking for alarms.  As long as the claim exists, an alarm that a
            # competing switch raises without an ID counts as ours, and could appear after the check.
            await self._revoke_claim()
            own_alarms = [alarm for alarm in await self._alarms() if await self._owns(alarm)]
            if not own_alarms:
                return
            if own_alarms[0].memberID == _NO_ID and await _members_differ(self._source):
                # The members' data really differ, so the alarm may be real and must stay.
                self._alarm_owners.discard(self._owner)
            else:
                await self._source.maintenance.disarm(own_alarms[0])

    async def _alarms(self, kind: int = AlarmType.CORRUPT) -> list[AlarmMember]:
        alarms = (await self._source.maintenance.alarms()).alarms
        return [alarm for alarm in alarms if alarm.alarm == kind]

    async def _owns(self, alarm: AlarmMember) -> bool:
        if alarm.memberID != _NO_ID:
            return alarm.memberID == self._owner
        return self._owner in self._alarm_owners and self._claim_id in await self._winning_claims()

    async def _lease_claims(self) -> set[int]:
        return {lease.ID for lease in (await self._source.lease.list()).leases if is_claim(lease.ID)}

    async def _alarm_claims(self) -> set[int]:
        return {alarm.memberID for alarm in await self._alarms(AlarmType.NOSPACE) if is_claim(alarm.memberID)}

    async def _winning_claims(self) -> set[int]:
        """Return the claims that may own a CORRUPT alarm without a member ID.

        If any claims are leases, the lowest ID wins.  Otherwise all claims that are NOSPACE alarms are
        returned.  There is still at most one owner: `_claim_by_alarm` adds a switch to `_alarm_owners` only
        if its claim was the only claim at that moment.
        """
        return {min(leases)} if (leases := await self._lease_claims()) else await self._alarm_claims()

    async def _claim_by_alarm(self) -> None:
        self._alarm_owners.discard(self._owner)
        claim = AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=self._claim_id, alarm=AlarmType.NOSPACE)
        await self._source.call(ALARM, claim)
        if await self._winning_claims() != {self._claim_id} or await self._alarms():
            raise FollowError(
                "another cluster has begun to take over from the source.  If that cluster is gone, run"
                " `kvctl alarm disarm` at the source"
            )
        self._alarm_owners.add(self._owner)

    async def _grant_claim(self) -> None:
        self._alarm_owners.add(self._owner)
        # A previous `kvctl migrate` process may have left this switch's lease behind, and it may be about to
        # expire.  Revoke it, so that it can be granted again with the full TTL.
        await self._revoke_claim()
        try:
            await self._source.call(LEASE_GRANT, LeaseGrantRequest(ID=self._claim_id, TTL=_CLAIM_TTL_S))
        except NoSpaceError:
            await self._claim_by_alarm()
            return
        if await self._lease_claims() != {self._claim_id}:
            raise FollowError(
                f"another cluster has begun to take over from the source in the last {_CLAIM_TTL_S} s"
            )

    async def _revoke_claim(self) -> None:
        if self._claim_id in await self._alarm_claims() and not await self.is_up():
            await self._source.maintenance.disarm(
                AlarmMember(memberID=self._claim_id, alarm=AlarmType.NOSPACE)
            )
        if self._owner in self._alarm_owners and self._claim_id in await self._lease_claims():
            try:
                await self._source.lease.revoke(self._claim_id)
            except KvClientError as error:
                if error.text != FENCED:
                    raise

    async def _refuses_writes(self) -> bool:
        """Test the fence with a no-op write."""
        request = DeleteRangeRequest(key=b"kvcluster/" + secrets.token_hex().encode())
        try:
            await self._source.call(DELETE_RANGE, request)
        except KvClientError as error:
            if error.text != FENCED:
                raise
            return True
        return False


def is_claim(number: int) -> bool:
    """Whether this ID of a lease or an alarm is a switch's claim."""
    return number >> 32 == _CLAIM_PREFIX


async def needs_alarm(source: Client) -> bool:
    """Whether only an alarm can fence this source.  Any alarm fails its health probes."""
    return not (await _status(source)).has_level_2


async def has_native_fence(source: Client) -> bool:
    """Whether the source is fenced without an alarm.

    Only such a fence also blocks lease renewals and new users.
    """
    return bool((await _status(source)).state.fenced_by)


async def _status(source: Client) -> FollowStatusResponse:
    """Return an empty status for etcd and for a proxy."""
    with suppress(FollowError):
        return await control.status(source)
    return FollowStatusResponse()


async def _members_differ(source: Client) -> bool:
    """Whether the voters that answer have different data at one revision, and no majority agrees."""
    voters = [
        member
        for member in (await source.call(MEMBER_LIST, MemberListRequest())).members
        if not member.isLearner
    ]
    if len(voters) == 1:
        return False
    answers = await asyncio.gather(*(_hash_of(source, voter) for voter in voters))
    votes = Counter(
        (answer.hash_revision, answer.compact_revision, answer.hash) for answer in answers if answer
    )
    return len(votes) > len({vote[:2] for vote in votes}) and 2 * max(votes.values()) <= len(voters)


async def _hash_of(source: Client, member: Member) -> HashKVResponse | None:
    for url in member.clientURLs:
        with suppress(KvClientError, ValueError):  # the URL may not fit the client's TLS
            found = await source.maintenance.hash_kv(url, timeout_s=HASH_TIMEOUT_S)
            if found.header.member_id == member.ID:
                return found
    return None
