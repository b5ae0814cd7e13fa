"""Connections that nobody has admitted can't take the files that the storage needs."""

import contextlib
import os
import resource
import socket
from urllib.parse import urlsplit

import pytest
from kvclient.aio import Client
from kvtest.processes import ClusterProcesses, server_command
from kvtest.waiting import DEADLINE_S, until

LIMIT = 256


@pytest.mark.slow
async def test_silent_connections_to_all_ports_leave_files_for_the_storage(tmp_path):
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    command = ["prlimit", f"--nofile={LIMIT}:{LIMIT}", *server_command()]
    with ClusterProcesses(tmp_path, command=command) as cluster, contextlib.ExitStack() as connections:
        (member,) = cluster.members
        async with Client(cluster.endpoints, timeout_s=DEADLINE_S) as client:
            for url in (member.client_url, member.peer_url):
                for number in range(LIMIT):
                    if number % 20 == 0:  # lets the member accept them
                        await client.put("key", "value")
                    address = urlsplit(url).hostname, urlsplit(url).port
                    connections.enter_context(socket.create_connection(address))
            await until(lambda: "too many connections" in member.log_text, what="clients are refused")
            await client.put("key", "last")
            assert len(os.listdir(f"/proc/{member.pid}/fd")) < LIMIT - 40
