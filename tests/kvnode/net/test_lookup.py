"""Members find each other while the name server is down."""

import socket
import threading

import pytest
from kvnode.net import lookup
from kvtest.waiting import DEADLINE_S, until


async def test_the_last_answer_stands_in_for_a_slow_or_broken_name_server(monkeypatch):
    answers, is_up = [["old"]], threading.Event()

    def name_server(_name):
        is_up.wait(DEADLINE_S)
        if isinstance(answers[-1], OSError):
            raise answers[-1]
        return answers[-1]

    async def finds(address):
        return await lookup.last_known_lookup(name_server, "peer") == [address]

    monkeypatch.setattr(lookup, "PATIENCE_S", 0.01)
    with pytest.raises(TimeoutError, match="the DNS lookup of peer got no answer"):
        await finds("old")
    is_up.set()
    await until(lambda: finds("old"), ignoring=TimeoutError)
    await until(lambda: (name_server, "peer") not in lookup._pending)
    is_up.clear()
    answers.append(["new"])
    assert await finds("old")
    is_up.set()
    await until(lambda: finds("new"))

    monkeypatch.setattr(lookup, "PATIENCE_S", DEADLINE_S)
    answers.append(socket.gaierror(socket.EAI_AGAIN, "down"))
    assert await finds("new")
    answers.append(socket.gaierror(socket.EAI_NONAME, "no such name"))
    with pytest.raises(OSError, match="no such name"):
        await finds("new")
