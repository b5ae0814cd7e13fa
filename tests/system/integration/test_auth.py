"""Authentication in a cluster of three: every member knows the users, also after restarts and snapshots.

The tests use etcdctl, which logs in at one of its endpoints with every command.
"""

from collections.abc import Callable
from pathlib import Path

import grpc
import pytest
from kvnode.pb import rpc_pb2 as pb
from kvtest.certificates import TestAuthority
from kvtest.commands import run_client
from kvtest.processes import ClusterProcesses, MemberProcess
from kvtest.programs import program
from kvtest.waiting import DEADLINE_S, wait_until

FLAGS = {"bcrypt_cost": "4"}
SETUP = (
    "user add root:root-pw",
    "user add alice:alice-pw",
    "role add clerk",
    "role grant-permission clerk readwrite a/ --prefix",
    "user grant-role alice clerk",
    "user grant-role root root",
    "auth enable",
)


class Etcdctl:
    """`etcdctl` against some members, as one user or another."""

    def __init__(self, path: str) -> None:
        self._path = path

    def run(self, members: MemberProcess | ClusterProcesses, *words: str, user: str = "") -> tuple[int, str]:
        """Exit code, and output or the error's last line."""
        endpoints = [members.client_url] if isinstance(members, MemberProcess) else list(members.endpoints)
        login = [f"--user={user}:{user}-pw"] if user else []
        done = run_client([self._path], endpoints, *login, *words)
        return done.code, done.text if done.code == 0 else done.error_text.splitlines()[-1]

    def say(self, members: MemberProcess | ClusterProcesses, *words: str, user: str = "") -> str:
        """Output of a command that must succeed."""
        code, text = self.run(members, *words, user=user)
        assert code == 0, text
        return text

    def refused(self, members: MemberProcess | ClusterProcesses, *words: str, user: str = "") -> str:
        """Error of a command that must fail."""
        code, text = self.run(members, *words, user=user)
        assert code != 0, text
        return text


@pytest.fixture(scope="session")
def etcdctl() -> Etcdctl:
    path = program("etcdctl")
    if path is None:
        pytest.skip("no etcdctl: `tests/tools/kube/kube build` makes one, or KVTEST_ETCDCTL names one")
    return Etcdctl(path)


@pytest.fixture
def guarded(cluster: Callable[..., ClusterProcesses], etcdctl: Etcdctl) -> ClusterProcesses:
    """Three members with auth on; alice may read and write below a/."""
    members = cluster(3, **FLAGS)
    enable(etcdctl, members)
    return members


def enable(etcdctl: Etcdctl, members: ClusterProcesses) -> None:
    for words in SETUP:
        etcdctl.say(members[0], *words.split())
    wait_auth_enabled(etcdctl, members)


def wait_auth_enabled(etcdctl: Etcdctl, members: ClusterProcesses) -> None:
    """Wait until every member refuses requests without a user."""
    for member in members:
        wait_until(
            lambda member=member: etcdctl.run(member, "get", "a/", "--consistency=s")[0] != 0,
            what=f"{member.name} has auth on",
        )


@pytest.mark.outside
def test_every_member_serves_users_and_refuses_others(guarded: ClusterProcesses, etcdctl: Etcdctl) -> None:
    for number, member in enumerate(guarded):
        etcdctl.say(member, "put", f"a/{number}", "v", user="alice")
        assert etcdctl.say(member, "get", f"a/{number}", user="alice") == f"a/{number}\nv\n"
        assert etcdctl.refused(member, "put", "b/", "v", user="alice").endswith("permission denied")
        assert etcdctl.refused(member, "get", "b/", user="alice").endswith("permission denied")
        assert etcdctl.refused(member, "get", "a/0").endswith("user name is empty")
        assert etcdctl.refused(member, "member", "list").endswith("user name is empty")
        assert etcdctl.say(member, "user", "list", user="root") == "alice\nroot\n"
    # A login at one endpoint, a request at another.
    for _ in range(5):
        assert etcdctl.say(guarded, "get", "a/", "--prefix", "--count-only", "-w", "fields", user="alice")


@pytest.mark.outside
def test_users_and_roles_survive_the_restart_of_one_and_of_all(
    guarded: ClusterProcesses, etcdctl: Etcdctl
) -> None:
    etcdctl.say(guarded[0], "put", "a/1", "v", user="alice")
    guarded[1].restart()
    assert etcdctl.say(guarded[1], "get", "a/1", user="alice") == "a/1\nv\n"
    assert etcdctl.refused(guarded[1], "get", "a/1").endswith("user name is empty")
    status = etcdctl.say(guarded[1], "auth", "status", user="root")
    for member in guarded:
        member.kill()
    guarded.start()
    for member in guarded:
        assert etcdctl.refused(member, "get", "a/1", "--consistency=s").endswith("user name is empty")
        assert etcdctl.say(member, "get", "a/1", user="alice") == "a/1\nv\n"
        assert etcdctl.refused(member, "get", "b/", user="alice").endswith("permission denied")
        assert etcdctl.say(member, "auth", "status", user="root") == status


def login(channel: grpc.Channel, user: str) -> str:
    request = pb.AuthenticateRequest(name=user, password=f"{user}-pw")
    answer = channel.unary_unary("/etcdserverpb.Auth/Authenticate")(
        request.SerializeToString(), timeout=DEADLINE_S
    )
    return pb.AuthenticateResponse.FromString(answer).token


@pytest.mark.outside
def test_a_token_from_one_member_is_valid_on_all_others_at_once(guarded: ClusterProcesses) -> None:
    channels = [member._channel() for member in guarded]
    try:
        request = pb.RangeRequest(key=b"a/", serializable=True).SerializeToString()
        for _ in range(30):
            for here in channels:
                token = login(here, "alice")
                for there in channels:
                    there.unary_unary("/etcdserverpb.KV/Range")(
                        request, metadata=(("token", token),), timeout=DEADLINE_S
                    )
    finally:
        for channel in channels:
            channel.close()


@pytest.mark.outside
def test_signed_tokens_survive_a_restart_and_are_valid_on_members_that_can_not_sign(
    cluster: Callable[..., ClusterProcesses], etcdctl: Etcdctl, tmp_path: Path
) -> None:
    files = TestAuthority(tmp_path / "keys").issue("token")
    keys = f"pub-key={files.cert_file},priv-key={files.key_file},sign-method=ES256"
    members = cluster(3, auth_token=f"jwt,{keys},ttl=10m", is_started=False, **FLAGS)
    members[2].flags["auth-token"] = f"jwt,pub-key={files.cert_file},sign-method=ES256"
    members.start()
    enable(etcdctl, members)
    with members[0]._channel() as channel:
        token = login(channel, "alice")
    members[0].restart(is_clean=True)
    request = pb.RangeRequest(key=b"a/").SerializeToString()
    for member in members:
        with member._channel() as channel:
            channel.unary_unary("/etcdserverpb.KV/Range")(
                request, metadata=(("token", token),), timeout=DEADLINE_S, wait_for_ready=True
            )
    # This member can check tokens but not sign them.
    assert etcdctl.refused(members[2], "get", "a/", user="alice").endswith(
        "token signing attempted with verify-only key"
    )


def test_a_member_with_unusable_token_keys_refuses_to_start(
    cluster: Callable[..., ClusterProcesses], tmp_path: Path
) -> None:
    members = cluster(1, auth_token=f"jwt,priv-key={tmp_path}/none,sign-method=RS256", is_started=False)
    members[0].start()
    assert members[0].wait_exit() == 2
    assert "--auth-token can't be used" in members[0].log_text
    assert not members[0].data_dir.exists()


@pytest.mark.outside
def test_many_logins_do_not_delay_other_requests(
    cluster: Callable[..., ClusterProcesses], etcdctl: Etcdctl
) -> None:
    """With the default bcrypt cost. A wrong password takes as long as a right one, but creates no token."""
    members = cluster(1, bcrypt_cost="10")
    enable(etcdctl, members)
    with members[0]._channel() as channel:
        token = login(channel, "alice")
        authenticate = channel.unary_unary("/etcdserverpb.Auth/Authenticate")
        wrong = pb.AuthenticateRequest(name="alice", password="wrong").SerializeToString()
        logins = [authenticate.future(wrong, timeout=DEADLINE_S) for _ in range(20)]
        read = channel.unary_unary("/etcdserverpb.KV/Range")
        request = pb.RangeRequest(key=b"a/").SerializeToString()
        reads = 0
        while not all(each.done() for each in logins):
            read(request, metadata=(("token", token),), timeout=DEADLINE_S)
            reads += 1
        assert {each.code() for each in logins} == {grpc.StatusCode.INVALID_ARGUMENT}
    assert reads > 20, "reads waited for logins"
