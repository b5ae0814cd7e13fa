"""Many clients log in at once, as after a restart."""

import asyncio
import threading

import grpc
import pytest
from kvnode.api.auth import passwords
from kvnode.pb import rpc_pb2 as pb
from kvtest.members.secured_member import secured
from kvtest.waiting import DEADLINE_S, until


class Site:
    def __init__(self, member, monkeypatch):
        self.member, self.compared = member, []
        self.passwords = member.served.services._passwords
        self.may_compare = threading.Event()
        self.may_compare.set()
        matches = passwords._matches

        def counted(password, password_hash):
            self.compared.append(password.decode())
            self.may_compare.wait(DEADLINE_S)
            return matches(password, password_hash)

        monkeypatch.setattr(passwords, "_matches", counted)

    async def log_in(self, password, name="app"):
        request = pb.AuthenticateRequest(name=name, password=password)
        try:
            await self.member.client.kv("Auth/Authenticate", request)
        except grpc.aio.AioRpcError as error:
            return error.code().name
        return "OK"

    def waiters(self):
        return sum(comparison.waiters for comparison in self.passwords._comparisons.values())


@pytest.fixture
async def site(monkeypatch):
    async with secured() as member:
        await member.administer("UserAdd", pb.AuthUserAddRequest(name="app", password="right"))
        made = Site(member, monkeypatch)
        yield made
        made.may_compare.set()


async def test_equal_logins_share_a_comparison_that_outlives_the_first(site):
    site.may_compare.clear()
    first = asyncio.create_task(site.log_in("right"))
    await until(lambda: site.compared)
    others = asyncio.gather(*(site.log_in("right") for _ in range(300)))
    await until(lambda: site.waiters() == 301)
    first.cancel()
    await until(lambda: site.waiters() == 300)
    site.may_compare.set()
    assert {*await others, await site.log_in("right")} == {"OK"}
    assert (site.compared, site.passwords._comparisons) == (["right"], {})


async def test_a_wrong_password_or_name_pays_each_time(site):
    assert await site.log_in("right") == "OK"
    for login in [("wrong",), ("right", "root"), ("right", "nobody")] * 2:
        assert await site.log_in(*login) == "INVALID_ARGUMENT"
    assert len(site.compared) == 7


async def test_a_new_password_and_a_deletion_count_at_once(site):
    assert await site.log_in("right") == "OK"
    await site.member.administer(
        "UserChangePassword", pb.AuthUserChangePasswordRequest(name="app", password="new")
    )
    assert [await site.log_in("right"), await site.log_in("new")] == ["INVALID_ARGUMENT", "OK"]
    await site.member.administer("UserDelete", pb.AuthUserDeleteRequest(name="app"))
    assert await site.log_in("new") == "INVALID_ARGUMENT"


async def test_a_right_password_is_forgotten(site, monkeypatch):
    monkeypatch.setattr(passwords, "REMEMBER_S", 0)
    site.passwords._verified.clear()
    await site.log_in("right")
    await until(lambda: not site.passwords._verified)
    await site.log_in("right")
    assert site.compared == ["right"] * 2


async def test_a_client_that_logs_in_for_each_request_cannot_fill_the_memory_quickly(site):
    member = site.member.member
    member.tokens.clear()
    member.memory.ceilings = member.memory.ceilings._replace(table=7000)
    assert {await site.log_in("right") for _ in range(15)} == {"OK"}
    assert len(site.compared) == 1 + 5
    assert {await site.log_in("reader-pw", "reader") for _ in range(3)} == {"OK"}
    assert site.compared.count("reader-pw") == 1, "other users' logins stay cheap"


async def test_a_refused_login_gets_a_code_after_which_clients_keep_their_watches(site):
    site.passwords.window.limit_waiting(1, 0)
    site.passwords.window.limit_us = 1
    site.may_compare.clear()
    logins = asyncio.gather(*(site.log_in(f"wrong {number}") for number in range(10)))
    await until(lambda: site.passwords.window.refused == 7)  # one runs, one has the reserve, and one waits
    site.may_compare.set()
    assert sorted(await logins) == ["INVALID_ARGUMENT"] * 3 + ["UNAVAILABLE"] * 7


async def test_a_remembered_password_waits_for_the_guesses_before_it(site):
    await site.log_in("right")
    site.passwords.window.limit_us = 1
    stored = site.member.member.applier.auth.user("app").password_hash

    async def compared_before(password, host=b"guesser"):
        await site.passwords.matches("app", password, stored, host)
        return len(site.compared)

    *_, same_host, other_host = await asyncio.gather(
        *(compared_before(f"wrong {number}") for number in range(50)),
        compared_before("right"),
        compared_before("right", b"application"),
    )
    assert other_host <= 3 < 50 <= same_host
    assert site.compared.count("right") == 1


async def test_cancelling_guesses_doesnt_make_them_free(site):
    await site.log_in("right")
    site.may_compare.clear()
    guess = asyncio.create_task(site.log_in("wrong"))
    await until(site.waiters)
    guess.cancel()
    await until(lambda: not site.waiters())
    site.may_compare.set()
    assert [await site.log_in("right") for _ in range(3)] == ["OK"] * 3
    assert site.compared.count("right") == 2
