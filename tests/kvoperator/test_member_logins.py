"""The operator logs in to a real member once, and not in every pass."""

import asyncio
from types import SimpleNamespace

import pytest
from kvclient._services.client import Client
from kvclient.tokens import Credentials
from kvoperator.clients import member_logins
from kvoperator.clients.member import MemberClient
from kvoperator.clients.member_logins import MemberLogins
from kvtest.processes import ClusterProcesses
from kvtest.waiting import DEADLINE_S

ROOT = Credentials("root", "secret")


@pytest.fixture
async def site(tmp_path, monkeypatch):
    """A member with authentication. Logins are counted, and wait until ``is_idle`` is set."""
    found = SimpleNamespace(count=0, is_idle=asyncio.Event(), now_s=0.0)
    found.logins, log_in = MemberLogins(lambda: found.now_s), member_logins._log_in

    async def counted(*args):
        found.count += 1
        await found.is_idle.wait()
        return await log_in(*args)

    monkeypatch.setattr(member_logins, "_log_in", counted)
    with ClusterProcesses(tmp_path, 1) as found.members:
        async with Client(found.members.endpoints, timeout_s=DEADLINE_S) as client:
            await client.auth.add_user("root", "secret")
            await client.auth.grant_role("root", "root")
            await client.auth.enable()
        yield found


async def one_pass(site, user=ROOT):
    return await MemberClient(None, user, site.logins).observe({0: site.members.endpoints[0]})


async def answer(site, user=ROOT):
    async with asyncio.timeout(DEADLINE_S):
        while not ((report := await one_pass(site, user)).membership or report.problem):
            pass
    return report


async def test_a_login_that_outlasts_its_pass_serves_all_later_ones(site, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr("kvoperator.clients.member._READ_TIMEOUT_S", 2)
        report = await one_pass(site)
    assert (report.membership, report.problem) == (None, "")
    site.is_idle.set()
    for _ in range(5):
        site.now_s += 200
        assert (await answer(site)).membership
    async with MemberClient(logins=site.logins).accounts(site.members.endpoints, ROOT) as accounts:
        assert await accounts.roles_of("root") == {"root"}
    assert site.count == 1


async def test_a_token_hides_no_change_of_the_password_and_no_restart(site):
    site.is_idle.set()
    new = Credentials("root", "new")
    assert (await answer(site)).membership
    assert "invalid user ID or password" in (await answer(site, new)).problem
    async with Client(site.members.endpoints, credentials=ROOT, timeout_s=DEADLINE_S) as client:
        await client.auth.change_password("root", "new")
    assert "invalid user ID or password" in (await answer(site)).problem
    assert (await answer(site, new)).membership
    site.members[0].kill()
    site.members[0].start()
    assert (await answer(site, new)).membership
    site.now_s += 1000
    await answer(site, new)
    assert [user for _, user in site.logins._tokens] == [new]
