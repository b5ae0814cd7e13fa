"""Copies of members' data directories, next to the cluster that they come from."""

import asyncio
import itertools
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from kvclient.aio import Client
from kvnode.backup.detach import detach
from kvnode.server.errors import ExitCode
from kvnode.storage.errors import StorageError
from kvtest.processes import ClusterProcesses, MemberProcess, server_command
from kvtest.released.checkouts import RELEASES, released_kvnode
from kvtest.waiting import DEADLINE_S, wait_until

LARGE = b"x" * 20_000  # stays in the log


def copy_of(member: MemberProcess, directory: Path) -> MemberProcess:
    """Copy the data of a running member, as a snapshot of its volume does."""
    directory.mkdir()
    twin = MemberProcess(member.name, directory)
    member.pause()
    try:
        shutil.copytree(member.data_dir, twin.data_dir)
    finally:
        member.resume()
    return twin


async def write(member: MemberProcess, key: str) -> None:
    async with Client(member.client_url, timeout_s=DEADLINE_S) as client:
        await client.put(key, LARGE)


async def read(member: MemberProcess, key: str) -> bytes | None:
    async with Client(member.client_url, timeout_s=DEADLINE_S) as client:
        return next((one.value for one in (await client.range(key)).kvs), None)


def run_agent(member: MemberProcess, chosen: str) -> subprocess.CompletedProcess[str]:
    flags = ("name", "data-dir", "initial-cluster-token", "initial-advertise-peer-urls")
    command = [sys.executable, "-m", "kvoperator", "agent", "detach", f"--member={chosen}"]
    command += [f"--{flag}={member.flags[flag]}" for flag in flags]
    return subprocess.run(command, capture_output=True, text=True, check=False)


@pytest.mark.slow
@pytest.mark.outside
def test_a_copy_is_refused_until_it_is_a_cluster_of_its_own(
    cluster: Callable[..., ClusterProcesses], tmp_path: Path
) -> None:
    old = released_kvnode(RELEASES[-1], tmp_path)
    pair = cluster(2, command=old)
    new, released = pair
    new.command = server_command()
    new.restart(is_clean=True)
    asyncio.run(write(released, "before"))
    twin = copy_of(released, tmp_path / "copy")
    original_id = new.status().header.cluster_id
    try:
        twin.command = old
        twin.start()
        wait_until(
            lambda: "another process already runs as member" in twin.log_text, what="the twin says why"
        )
        released.restart()
        asyncio.run(write(released, "after"))
        twin.kill()

        twin.command = server_command()
        twin.flags |= {"peer-domain": "localhost", "initial-advertise-peer-urls": "http://localhost:1"}
        twin.start()
        assert twin.wait_exit() == ExitCode.FOREIGN
        assert "--peer-domain is localhost, but its data has the members" in twin.log_text

        twin.flags["initial-advertise-peer-urls"] = twin.peer_url.replace("127.0.0.1", "localhost")
        done = run_agent(twin, twin.name)
        assert done.returncode == 0, done.stderr
        twin.command = old
        del twin.flags["peer-domain"]
        twin.start()
        twin.wait_serving()
        assert twin.status().header.cluster_id != original_id
        assert twin.known_client_urls() == {twin.client_url}
        assert [asyncio.run(read(twin, key)) for key in ("before", "after")] == [LARGE, None]
    finally:
        twin.kill()


def test_flags_from_another_domain_are_refused_before_any_peer_is_asked(tmp_path: Path) -> None:
    member = MemberProcess("m", tmp_path, flags={"peer-domain": "demo-peers.staging.svc"})
    member.start()
    assert member.wait_exit() == ExitCode.FOREIGN
    assert "--peer-domain is demo-peers.staging.svc, but --initial-advertise-peer-urls" in member.log_text
    assert "[reason=CopiedData]" in member.log_text
    assert "only other may start" in run_agent(member, "other").stderr
    with pytest.raises(StorageError, match="has no member's data"):
        detach(member.data_dir, name="m", peer_url=member.peer_url, token="new")


def test_detaching_is_finished_after_a_crash_and_happens_once(
    cluster: Callable[..., ClusterProcesses], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (member,) = cluster(1)
    asyncio.run(write(member, "key"))
    original_id = member.status().header.cluster_id
    member.kill()
    arguments = {"name": member.name, "peer_url": member.peer_url}
    rename, ids = Path.rename, {original_id}
    for renames in range(2):
        count = itertools.count()

        def crash(path: Path, target: Path, count=count, renames=renames) -> Path:
            if next(count) == renames:
                raise KeyboardInterrupt
            return rename(path, target)

        with monkeypatch.context() as patch:
            patch.setattr(Path, "rename", crash)
            with pytest.raises(KeyboardInterrupt):
                detach(member.data_dir, token=f"token {renames}", **arguments)
        identity = detach(member.data_dir, token=f"token {renames}", **arguments)
        assert detach(member.data_dir, token=f"token {renames}", **arguments) == identity
        ids.add(identity.cluster_id)
    assert len(ids) == 3
    assert list(member.data_dir.parent.glob("*.data*")) == [member.data_dir]
    member.restart()
    assert asyncio.run(read(member, "key")) == LARGE
