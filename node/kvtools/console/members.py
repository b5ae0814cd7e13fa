"""Asks the members for their status, and judges the cluster's health from the answers."""

import asyncio
import re
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from kvclient._services.client import Client
from kvclient._services.cluster import role_of
from kvclient.errors import AuthenticationFailedError, KvClientError, PermissionDeniedError
from kvnode.pb import rpc_pb2
from kvnode.status import StatusCode

from kvtools.console.messages import Json, hex_id
from kvtools.problems import problems_by_member

__all__ = ["Members", "health", "is_login_refused"]

# The timeout of each request.  Together with the pause between two polls, it stays below two seconds, so the
# overview shows a frozen leader within that time.
_TIMEOUT_S: Final = 1.0
_ALARM: Final = re.compile(r"alarm:\s*(\w+)")
_UNREACHABLE_ROLES: Final = ("no answer", "not started")

_Answer = rpc_pb2.StatusResponse | KvClientError


def is_login_refused(error: object) -> bool:
    """Whether a member has answered, but doesn't accept the console's password or token, or needs one."""
    return isinstance(error, KvClientError) and (
        isinstance(error, AuthenticationFailedError)
        or error.code is StatusCode.UNAUTHENTICATED
        or error.text == "etcdserver: user name is empty"  # etcd gives it no code of its own
    )


class Members:
    """The members, and the endpoints at which they answer.

    The addresses that members advertise may be unreachable from here, as behind a port-forward.  So they are
    used only if the user's endpoints miss a member.  Then they are preferred: an endpoint may be a Service.
    """

    def __init__(self, client: Client) -> None:
        self._client = client
        self._members: Sequence[rpc_pb2.Member] = ()
        self._id_by_endpoint: dict[str, int] = {}
        self.cluster_id = 0
        self.revision = 0

    async def ask(self) -> list[Json]:
        """Return a row for each member."""
        endpoints = list(self._client.endpoints)
        reached_ids = {self._id_by_endpoint.get(endpoint) for endpoint in endpoints}
        if any(member.clientURLs and member.ID not in reached_ids for member in self._members):
            advertised = (url for member in self._members for url in member.clientURLs)
            endpoints = list(dict.fromkeys([*advertised, *endpoints]))
        is_first = not self._members
        _, found = await asyncio.gather(self._list(), asyncio.gather(*map(self._status, endpoints)))
        if is_first and self._members:
            # The member list has just arrived, so ask again with the advertised URLs too.
            return await self.ask()
        answers = dict(zip(endpoints, found, strict=True))
        statuses = [answer for answer in found if isinstance(answer, rpc_pb2.StatusResponse)]
        self.revision = max([status.header.revision for status in statuses], default=self.revision)
        # A deposed leader may not know it yet.  So trust the answer with the highest term.
        newest = max(statuses, key=lambda status: (status.raftTerm, status.leader != 0), default=None)
        commit_index = max((status.raftIndex for status in statuses), default=0)
        rows = [
            self._row(member, answers, newest.leader if newest else 0, commit_index)
            for member in sorted(self._members, key=lambda member: (member.name, member.ID))
        ]
        if any(row.get("note") for row in rows):
            await self._add_problems(
                rows, [url for url in answers if not isinstance(answers[url], KvClientError)]
            )
        return rows

    async def _add_problems(self, rows: list[Json], endpoints: list[str]) -> None:
        problems = await problems_by_member(self._client, endpoints, _TIMEOUT_S)
        for row in rows:
            if texts := problems.get(int(row["id"], 16)):
                row |= {"note": "; ".join(texts), "has_problem": True}

    async def _list(self) -> None:
        # If the request fails, keep the previous member list.  The user still learns of the outage, because
        # `health` reports the error of the monitor's probe read.
        with suppress(KvClientError):
            # Not linearizable, because the list matters most when there is no quorum.
            listed = await self._client.cluster.list_members(is_linearizable=False, timeout_s=_TIMEOUT_S)
            self._members, self.cluster_id = listed.members, listed.header.cluster_id

    async def _status(self, endpoint: str) -> _Answer:
        try:
            status = await self._client.maintenance.status(endpoint, timeout_s=_TIMEOUT_S)
        except ValueError as error:
            return KvClientError(str(error))
        except PermissionDeniedError as error:
            # The user may not call Status.  To learn which member is behind this endpoint, call MemberList
            # instead: every response header has the ID of the member that sent it.
            with suppress(KvClientError):
                listed = await self._client.cluster.list_members(
                    is_linearizable=False, endpoint=endpoint, timeout_s=_TIMEOUT_S
                )
                self._id_by_endpoint[endpoint] = listed.header.member_id
            return error
        except KvClientError as error:
            return error
        if self.cluster_id and status.header.cluster_id != self.cluster_id:
            return KvClientError("a member of another cluster answers at this address")
        self._id_by_endpoint[endpoint] = status.header.member_id
        return status

    def _row(
        self, member: rpc_pb2.Member, answers: dict[str, _Answer], leader: int, commit_index: int
    ) -> Json:
        member_urls = [url for url in answers if self._id_by_endpoint.get(url) == member.ID]
        member_urls += [
            url for url in member.clientURLs if url in answers and url not in self._id_by_endpoint
        ]
        endpoint = min(member_urls, key=lambda url: isinstance(answers[url], KvClientError), default="")
        answer = answers.get(endpoint)
        row = {
            "id": hex_id(member.ID),
            "name": member.name,
            "endpoint": endpoint or next(iter(member.clientURLs), ""),
            "is_learner": member.isLearner,
            "is_reader": member.isReader,
        }
        if not member.clientURLs:
            return row | {"role": "not started"}
        if isinstance(answer, PermissionDeniedError):
            return row | {"role": "running", "note": "Your user may not read the status of members."}
        if is_login_refused(answer):
            return row | {"role": "running", "note": "It refuses the login."}
        if answer is None:
            return row | {"role": "no answer", "note": "another member answers at its address"}
        if isinstance(answer, KvClientError):
            return row | {"role": "no answer", "note": answer.text}
        return row | {
            "role": role_of(member, leader),
            "version": answer.version,
            "term": answer.raftTerm,
            "lag": max(commit_index - answer.raftAppliedIndex, 0),
            "size": answer.dbSize,
            "size_in_use": answer.dbSizeInUse,
            "quota": answer.dbSizeQuota,
            "alarms": sorted({name for text in answer.errors for name in _ALARM.findall(text)}),
            "note": "; ".join(text for text in answer.errors if not _ALARM.search(text)),
        }


def health(rows: Sequence[Json], failure: str, *, is_slow: bool = False, refusal: str = "") -> Json:
    """Return a level (good, warning or bad), a title and one sentence.

    ``failure`` is the error of the last probe read, or empty.  ``refusal`` is the error of a refused login.
    """
    if refusal:
        advice = "Start the console again with a valid user and password."
        return {"level": "bad", "title": "Login refused", "text": f"{refusal.rstrip('.')}. {advice}"}
    answering = sum(row["role"] not in _UNREACHABLE_ROLES for row in rows)
    count = f"{answering} of {len(rows)} members answer." if len(rows) > 1 else "The only member answers."
    voters = [row for row in rows if not row["is_learner"]]
    answering_voters = sum(row["role"] not in _UNREACHABLE_ROLES for row in voters)
    if answering < len(rows) and any(row.get("is_reader") for row in rows):
        count = f"{count[:-1]} ({answering_voters} of {len(voters)} voters)."
    if not answering:
        reason = failure or next((row["note"] for row in rows if "note" in row), "")
        return {"level": "bad", "title": "Unreachable", "text": reason}
    has_leader = any(row["role"] in ("leader", "running") for row in rows)
    if failure:
        title = "Not serving" if has_leader else "No leader"
        return {"level": "bad", "title": title, "text": f"{count} A read failed: {failure.rstrip('.')}."}
    if any(row.get("alarms") for row in rows):
        return {"level": "bad", "title": "Alarm", "text": count}
    if is_slow:
        return {
            "level": "warning",
            "title": "Slow",
            "text": f"{count} Writes go on, but a read took too long.",
        }
    if 2 * answering_voters <= len(voters):
        count += " The last read worked, so the others may be unreachable only from here."
    if answering < len(rows) or not has_leader or any(row.get("has_problem") for row in rows):
        return {"level": "warning", "title": "Degraded", "text": count}
    return {"level": "good", "title": "Healthy", "text": count}
