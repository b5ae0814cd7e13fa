"""Three member processes whose connections to each other can be cut."""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager

from kvtest.members.peer_relay import PeerRelay
from kvtest.members.remote_clients import COMMAND
from kvtest.ports import free_ports
from kvtest.processes import ClusterProcesses


class Trio:
    def __init__(self, cluster, relays):
        self.members, self._relays = cluster.members, relays
        self.sick, self.other = cluster.followers()
        self.leader = next(each for each in cluster if each not in (self.sick, self.other))
        self.ids = {member: member.status().header.member_id for member in cluster}
        self.urls = [member.client_url for member in (self.sick, self.other, self.leader)]

    def mute(self, member):
        """It can't connect to its peers. They can still connect to it."""
        for relay in self._relays.values():
            relay.refuse({self.ids[member]})

    def deafen(self, member):
        """Its peers can't connect to it. It can still connect to them."""
        self._relays[member].refuse(set(self.ids.values()))

    def isolate(self, member):
        self.mute(member)
        self.deafen(member)

    def heal(self):
        for relay in self._relays.values():
            relay.refused.clear()


def local_url(member):
    """The address for programs on the member's own host."""
    return f"http://127.0.0.2:{member.port}"


@asynccontextmanager
async def relayed(directory, command=COMMAND, flags=None):
    cluster, relays = ClusterProcesses(directory, 3, command=command, flags=flags), {}
    async with AsyncExitStack() as stack:
        stack.callback(cluster.stop)
        for member, port in zip(cluster, free_ports(3), strict=True):
            inner = member.flags["listen-peer-urls"] = f"http://127.0.0.1:{port}"
            member.flags["listen-client-urls"] += f",{local_url(member)}"
            relays[member] = await stack.enter_async_context(PeerRelay(member.peer_url, inner))
        await asyncio.to_thread(cluster.start)
        yield await asyncio.to_thread(Trio, cluster, relays)
