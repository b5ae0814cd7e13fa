"""Replacing the CA of three members fails no write, and ends the access of old certificates."""

import asyncio
from functools import partial
from pathlib import Path

from kvclient import ConnectionFailedError, TlsConfig
from kvclient._services.client import Client
from kvoperator.clients.tls import client_tls
from kvtest.certificates import TestAuthority
from kvtest.processes import ClusterProcesses, MemberFiles
from kvtest.waiting import DEADLINE_S, until


def mount(link: Path, own: MemberFiles, *trusted: MemberFiles) -> MemberFiles:
    """Replace all files at once, as the kubelet does."""
    folder = link.with_name(f"version-{len(list(link.parent.iterdir()))}")
    folder.mkdir()
    (folder / "ca.crt").write_bytes(b"".join(each.ca_file.read_bytes() for each in trusted))
    (folder / "tls.crt").write_bytes(own.cert_file.read_bytes())
    (folder / "tls.key").write_bytes(own.key_file.read_bytes())
    link.with_suffix(".new").symlink_to(folder)
    link.with_suffix(".new").replace(link)
    return MemberFiles(ca_file=link / "ca.crt", cert_file=link / "tls.crt", key_file=link / "tls.key")


async def write_until(done: asyncio.Event, endpoint: str, secret: Path) -> None:
    """Write to one member without repeating, while a watch keeps the first connection in use."""

    async def write() -> None:
        while not done.is_set():
            await client.put("key", "value", timeout_s=DEADLINE_S)
            await asyncio.sleep(0.01)

    with client_tls(secret, "") as tls:
        async with Client([endpoint], tls=tls, dial_timeout_s=DEADLINE_S) as client, client.watch("quiet"):
            await client.put(endpoint, "connected", timeout_s=DEADLINE_S)
            await asyncio.gather(write(), write())
            await client.put(endpoint, "done", timeout_s=DEADLINE_S)


async def is_refused(client: Client) -> bool:
    try:
        await client.get("key", timeout_s=DEADLINE_S)
    except ConnectionFailedError:
        return True
    return False


async def logged_for_both_peers(trio: ClusterProcesses, text: str) -> None:
    await until(lambda: all(each.log_text.count(text) >= 2 for each in trio), what=text)


async def test_a_rotation_fails_no_write(tmp_path: Path) -> None:
    old, new = (TestAuthority(tmp_path / name, name).issue("member") for name in ("old", "new"))
    secret, done = tmp_path / "secret", asyncio.Event()
    stolen = TlsConfig(ca_file=old.ca_file, cert_file=old.cert_file, key_file=old.key_file)
    # A busy machine must not cause an election.
    with ClusterProcesses(
        tmp_path, 3, tls=mount(secret, old, old), flags={"election-timeout": "5000"}
    ) as trio:
        await logged_for_both_peers(trio, "connected to peer")
        term = trio.leader().status().raftTerm
        async with (
            Client(trio.endpoints[:1], tls=stolen, dial_timeout_s=DEADLINE_S) as thief,
            asyncio.TaskGroup() as writers,
        ):
            for endpoint in trio.endpoints:
                writers.create_task(write_until(done, endpoint, secret))
                await until(partial(thief.get, endpoint, timeout_s=DEADLINE_S), what="the first write")
            for step in (old, old, new), (new, old, new), (new, new):
                assert not await is_refused(thief)
                mount(secret, *step)
            await until(partial(is_refused, thief), what="the old certificate is refused")
            await logged_for_both_peers(trio, "renewed the connection")
            done.set()
        assert [each.status().raftTerm for each in trio] == [term] * 3
