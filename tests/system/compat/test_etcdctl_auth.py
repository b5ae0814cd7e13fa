"""`etcdctl` prints the same with auth enabled, whether users have passwords, certificates or signed tokens.

`test_requests_like_etcd` compares the errors of all calls that change users and roles.
"""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from kvtest.certificates import TestAuthority
from kvtest.etcdctl import Followed, Side, Sides, Step, assert_same, on_both, two_sides

pytestmark = pytest.mark.outside

#: Cheap password hashes save time.
FLAGS = {"bcrypt-cost": "4"}


def by(user: str, *commands: str) -> list[Step]:
    """Return the commands as run by this user, whose password is its name."""
    return [f"--user {user}:{user} {command}" for command in commands]


#: Enables auth with the users root and alice. alice may read and write c/ and read d.
ON: list[Step] = [
    "user add root:root",
    "user grant-role root root",
    "user add alice:alice",
    "role add clerk",
    "role grant-permission clerk readwrite c/ --prefix",
    "role grant-permission clerk read d",
    "user grant-role alice clerk",
    "user add bob:bob",
    "auth enable",
]

CASES: dict[str, list[Step]] = {
    "keys": [
        *by("alice", "put c/a 1", "get c/ --prefix -w json", "put d 1", "get d", "get x", "get '' --prefix"),
        *by("bob", "put c/a 1", "get c/a"),
        *by("root", "put x 1", "get x"),
        ("--user alice:alice txn", 'mod("x") = "0"\n\nput c/a 3\n\n\n'),
        ("--user alice:alice txn", 'mod("c/a") > "0"\n\nget c/a\n\nput x 1\n\n'),
    ],
    "ranges": [
        *by(
            "root",
            "role grant-permission clerk read e f",
            "role grant-permission clerk read f h",
            "role grant-permission clerk read hh",
            "role grant-permission clerk read p --from-key",
            "role get clerk -w json",
        ),
        *by("alice", "get e h", "get e hh", "get h", "get hh", "get e --from-key", "get g", "get f e"),
        *by("alice", "get q --from-key", "get o --from-key", "get p zz", "get q p"),
    ],
    "watch": [
        Followed(
            command="--user alice:alice watch c/ --prefix",
            then=["--user root:root put c/a 1", "--user root:root del c/a"],
            lines=5,
        ),
        # The member refuses these watches, so etcdctl ends by itself.
        *by("alice", "watch c/ e", "watch x", "watch '' --prefix"),
        "watch c/a",
    ],
    "leases": [
        *by("root", "lease grant 600", "put x v --lease={lease}"),
        *by("alice", "lease timetolive {lease}", "lease timetolive {lease} --keys", "lease list"),
        *by("alice", "put c/a v --lease={lease}", "lease keep-alive --once {lease}", "lease revoke {lease}"),
        *by("root", "lease revoke {lease}"),
        *by("alice", "lease grant 600", "put c/a v --lease={lease}", "lease timetolive {lease} --keys"),
        "lease timetolive 77",
    ],
    "maintenance": [
        *by("alice", "compaction 3", "defrag", "alarm list", "endpoint hashkv", "snapshot save /dev/null"),
        *by("alice", "member list", "endpoint status -w simple", "move-leader {id1}", "member promote 77"),
        *by("bob", "endpoint health"),
        "alarm list",
        "endpoint status",
        "member list",
    ],
    "rights-that-change": [
        *by("alice", "user get alice --detail", "user get root", "role get clerk", "user list"),
        ("--user root:root user passwd alice --interactive=false", "new\n"),
        "--user alice:alice get c/a",
        "--user alice:new get c/a",
        *by("root", "user revoke-role alice clerk"),
        "--user alice:new get c/a",
        *by("root", "user delete root", "auth disable"),
        "get c/a",
    ],
}


def clear(side: Side) -> None:
    side.run("--user root:root auth disable")
    for kind in ("user", "role"):
        for name in side.run(f"{kind} list")[1].split():
            side.run(f"{kind} delete {name}")
    for lease in side.run("lease list")[1].splitlines()[1:]:
        side.run(f"lease revoke {lease}")
    side.run("del ! --from-key")
    side.prepare()
    for command in ON:
        side.run(str(command))


@pytest.fixture(scope="module")
def guarded(etcdctl: str, etcd: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Sides]:
    """One member each. Only these tests change their users and roles."""
    directory = tmp_path_factory.mktemp("auth")
    with two_sides(directory, 1, etcdctl=etcdctl, etcd=etcd, flags=FLAGS) as sides:
        yield sides


@pytest.mark.parametrize("case", CASES)
def test_etcdctl_prints_the_same_with_auth_enabled(guarded: Sides, case: str) -> None:
    on_both(guarded, clear)
    assert_same(guarded, CASES[case])


def test_etcdctl_prints_the_same_with_client_certificates(etcdctl: str, etcd: str, tmp_path: Path) -> None:
    authority = TestAuthority(tmp_path / "authority")

    def identified(name: str) -> Callable[[Side], None]:
        files = authority.issue(name)

        def identify(side: Side) -> None:
            side.options = [
                f"--cacert={files.ca_file}",
                f"--cert={files.cert_file}",
                f"--key={files.key_file}",
            ]

        return identify

    with two_sides(
        tmp_path, 1, etcdctl=etcdctl, etcd=etcd, flags=FLAGS, tls=authority.issue("server")
    ) as sides:
        on_both(sides, identified("root"))
        on_both(sides, lambda side: (side.prepare(), [side.run(str(command)) for command in ON]))
        on_both(sides, identified("alice"))
        assert_same(
            sides,
            [
                *("put c/a 1", "put x 1", "user get alice", "user list", "member list"),
                *("--user root:root user list", "--user bob:bob put c/a 1", "--user bob:wrong put c/a 1"),
                Followed(command="watch c/a", then=["put c/a 1"], lines=3),
            ],
        )
        on_both(sides, identified("stranger"))
        assert_same(sides, ["get c/a", "put c/a 1", "member list", "user list", "lease grant 60"])


def test_etcdctl_prints_the_same_with_signed_tokens(etcdctl: str, etcd: str, tmp_path: Path) -> None:
    files = TestAuthority(tmp_path / "keys").issue("token")
    keys = f"pub-key={files.cert_file},priv-key={files.key_file}"
    flags = FLAGS | {"auth-token": f"jwt,{keys},sign-method=ES256,ttl=10m"}
    with two_sides(tmp_path, 1, etcdctl=etcdctl, etcd=etcd, flags=flags) as sides:
        on_both(sides, lambda side: (side.prepare(), [side.run(str(command)) for command in ON]))
        assert_same(
            sides,
            [
                *by("alice", "put c/a 1", "get c/a", "get x", "user get alice", "lease grant 60"),
                *by(
                    "root", "user list", "role grant-permission clerk read x", "user revoke-role alice clerk"
                ),
                *by("alice", "get c/a", "--command-timeout=3s lease keep-alive --once {lease}"),
                "--user alice:wrong get c/a",
                "get c/a",
            ],
        )
