"""`etcdctl` prints the same with three members of kvnode as with three of etcd.

`test_requests_like_etcd` compares the fields and errors of single calls. These cases are about what it can't
compare: several members, calls that wait, and commands that make several calls. With ``-w json``, `etcdctl`
prints every field of an answer.
"""

from pathlib import Path

import pytest
from kvtest.etcdctl import FILL, Followed, Side, Sides, Step, assert_same, on_both
from kvtest.waiting import wait_until

pytestmark = pytest.mark.outside

TXN = """mod("c/a") > "0"

put c/a new
get c/ --prefix
del c/b

get c/c

"""

#: The commands of each case. Every output is compared. {rev} is the revision before the case.
CASES: dict[str, list[Step]] = {
    "put": [
        "put c/a 1",
        "--endpoints {m2} put c/a 2 --prev-kv -w json",
        "put c/a --ignore-value",
        "put c/none --ignore-value",
        "put '' v",
        "--endpoints {m3} put c/a v --lease 77",
        ("put c/big", "v" * 1_600_000),
        ("put c/big", "v" * 1_500_000),
        "get c/a -w json",
    ],
    "get": [
        *FILL,
        "get c/a",
        "get c/ --prefix --limit 2 -w json",
        "get c/ --prefix --sort-by=MODIFY --order=DESCEND --keys-only",
        "get c/ --prefix --rev={rev_plus_2}",
        "get c/ --prefix --min-mod-rev={rev_plus_3} -w json",
        "--endpoints {m2} get c/ --prefix --count-only -w json",
        "--endpoints {m3} get c/a --rev=1000000",
    ],
    "del": [*FILL, "del c/b --prev-kv", "--endpoints {m2} del c/ --prefix --prev-kv -w json", "del c/a"],
    "txn": [
        *FILL,
        ("txn", TXN),
        ("--endpoints {m2} txn -w json", TXN.replace("mod(", "create(").replace(">", "<")),
        ("txn", "\nput c/a 1\nput c/a 2\n\n\n"),
        ("txn", "\n" + "".join(f"put c/{n} v\n" for n in range(129)) + "\n\n"),
        "get c/ --prefix -w json",
    ],
    "compaction": [
        *FILL,
        "--endpoints {m2} compaction {rev_plus_3}",
        "compaction {rev_plus_3}",
        "compaction 1000000",
        "get c/a --rev={rev_plus_1}",
        "watch c/ --prefix --rev={rev_plus_1}",
        "compaction {rev_plus_4} --physical",
        Followed(command="watch c/ --prefix --rev={rev_plus_4}", lines=6),
    ],
    "watch": [
        *FILL,
        Followed(
            command="watch c/ --prefix --prev-kv --rev={rev_plus_4}",
            then=["put c/a x", "del c/ --prefix"],
            lines=33,
        ),
        Followed(command="watch c/ --prefix -w json", then=["put c/a 1", "del c/ --prefix"], lines=2),
    ],
    "watch-at-a-follower": [
        "put c/a 1",
        Followed(
            command="--endpoints {m2} watch c/ --prefix --rev={rev_plus_1}",
            then=["put c/a 2"],
            watchers=0,
            lines=6,
        ),
    ],
    "watch-several-and-progress": [
        Followed(
            command="watch -i",
            stdin="watch c/i\nwatch c/p --prefix\nwatch c/q c/s --prev-kv\n",
            watchers=3,
            then=["put c/i 1", "put c/path 2", "put c/r 3", "put other 1", "< progress"],
            lines=12,
        )
    ],
    "lease": [
        "lease grant 600",
        "put c/l v --lease={lease}",
        "--endpoints {m2} put c/m v --lease={lease}",
        "--endpoints {m2} lease timetolive {lease} --keys -w json",
        "--endpoints {m3} lease keep-alive {lease} --once",
        "--endpoints {m3} lease list",
        Followed(command="watch c/ --prefix -w json", then=["lease revoke {lease}"], lines=1),
        "lease timetolive {lease}",
        "lease revoke {lease}",
        "lease keep-alive {lease}",
        "get c/ --prefix",
    ],
    "lease-shortest-and-longest": [
        "lease grant 0",
        "lease grant 9999999999",
        "lease grant 1",
        "put c/a 1 --lease={lease}",
        Followed(command="watch c/ --prefix", lines=3),
    ],
    "lease-kept-alive-until-it-is-revoked": [
        "lease grant 3",
        Followed(
            command="lease keep-alive {lease}",
            ready_lines=2,
            then=["lease revoke {lease}"],
            lines=99,
            watchers=0,
        ),
    ],
    "lock": [
        Followed(command="lock c/lock", ready_lines=2, watchers=0, then=["get c/ --prefix"], lines=2),
        "lock c/lock -- sh -c 'echo $ETCD_LOCK_KEY at $ETCD_LOCK_REV'",
        "get c/ --prefix --count-only -w json",
    ],
    "elect": [
        Followed(command="elect c/vote first", ready_lines=2, watchers=0, lines=2),
        "put c/vote/1 v",
        Followed(command="elect -l c/vote", ready_lines=2, then=["put c/vote/1 w"], watchers=1, lines=4),
    ],
    "members": [
        "--endpoints {m3} member list",
        "member list -w json",
        "member add x --peer-urls={peer2}",
        "member remove 77",
        "member promote {id2}",
        "--endpoints {m2} member update {id3} --peer-urls={peer3} -w json",
        "member update {id2} --peer-urls={peer3}",
    ],
    "endpoints": [
        "put c/a 1",
        "endpoint status --cluster -w json",
        "endpoint health --cluster",
        "endpoint hashkv --cluster",
        "endpoint hashkv --rev=1000000",
        "alarm list",
        "alarm disarm",
        "defrag --cluster",
    ],
    "move-leader": [
        "move-leader 77",
        "--endpoints {m2} move-leader {id3}",
        "move-leader {id2}",
        "--endpoints {m2} move-leader {id1}",
    ],
    "downgrade": [
        "downgrade validate 3.4.0",
        "downgrade validate 3.5",
        "downgrade cancel",
        # No command between these two: the cluster version changes after some seconds, and so do the outputs.
        "downgrade enable 3.5.0",
        "downgrade cancel",
    ],
}


@pytest.mark.parametrize("case", CASES)
def test_etcdctl_prints_the_same(prepared: Sides, case: str) -> None:
    assert_same(prepared, CASES[case])


def test_make_mirror_copies_the_same(prepared: Sides) -> None:
    def mirror(side: Side) -> list[str]:
        for name, value in (("a", "1"), ("b", "2"), ("c", "3"), ("a", "4"), ("d", "5")):
            side.run(f"put c/from/key/{name} {value}")

        def has_followed() -> None:
            """Wait until the last change has reached the copy."""
            wait_until(
                lambda: side.run("get c/mirror/ --prefix")[1].endswith("key/f\n8\n"),
                what="the last change in the copy",
            )

        output = side.followed(
            Followed(
                command="make-mirror {m1} --prefix c/from/ --dest-prefix c/mirror/",
                then=["put c/from/key/e 6", "del c/from/key/b", "put c/from/key/a 7", "put c/from/key/f 8"],
                lines=0,
            ),
            before_waiting=has_followed,
        )
        return [output, *side.outputs(["get c/mirror/ --prefix"])]

    theirs, ours = on_both(prepared, mirror)
    assert ours == theirs


def test_etcdctl_prints_the_same_when_it_saves_a_snapshot(prepared: Sides, tmp_path: Path) -> None:
    def save(side: Side) -> tuple[str, int]:
        path = tmp_path / side.masks.masked(side.cluster[0].command[0]).replace("/", "-")
        side.masks.text(str(path), "FILE")
        outputs = side.compared(f"--endpoints {{m2}} snapshot save {path}")
        # etcdctl accepts only files of whole sectors plus the checksum.
        return outputs, path.stat().st_size % 512

    theirs, ours = on_both(prepared, save)
    assert ours == theirs


# Members that join and leave.


def test_etcdctl_prints_the_same_when_a_learner_is_added_promoted_and_removed(prepared: Sides) -> None:
    theirs, ours = on_both(prepared, life_of_a_learner)
    assert ours == theirs


def life_of_a_learner(side: Side) -> list[str]:
    outputs: list[str] = []
    joining = side.cluster.new_member()
    try:
        side.prepare_joining(joining.peer_url, joining.client_url)
        side.names |= {"m4": joining.client_url, "peer4": joining.peer_url}
        outputs.append(done(side, f"member add {joining.name} --learner --peer-urls={{peer4}}"))
        outputs += side.outputs(["member list", "member promote {added}"])
        # With a second URL, because etcd gives members with equal URLs equal IDs within one second.
        outputs += side.outputs(["member add again --learner --peer-urls={peer4},http://127.0.0.1:1"])
        outputs += side.outputs(["member add again --learner --peer-urls=http://127.0.0.1:1"])
        joining.start()
        joining.wait_listening()
        wait_until(
            lambda: "true" in side.run("--endpoints {m4} endpoint status -w json")[1],
            what="the learner knows that it is one",
        )
        outputs += side.outputs(
            [
                "put c/a 1",
                "--endpoints {m4} --command-timeout=1s get c/a",
                "--endpoints {m4} --command-timeout=1s put c/a 2",
                "--endpoints {m4} --command-timeout=1s member list",
                "--endpoints {m4} --command-timeout=1s lease grant 60",
                "--endpoints {m4} --command-timeout=1s endpoint health",
                "--endpoints {m4} endpoint status -w json",
                "move-leader {added}",
            ]
        )
        outputs.append(done(side, "member promote {added}"))
        joining.wait_serving()
        outputs += side.outputs(
            ["member list", "--endpoints {m4} get c/a", "--endpoints {m4} endpoint status"]
        )
        outputs.append(done(side, "member remove {added}"))
        outputs += side.outputs(["member list", "member remove {added}", "member promote {added}"])
    finally:
        joining.kill()
        side.cluster.members.remove(joining)
    return outputs


def test_etcdctl_prints_the_same_for_a_new_voter_that_never_starts(prepared: Sides) -> None:
    def life_of_a_voter(side: Side) -> list[str]:
        joining = side.cluster.new_member()
        side.cluster.members.remove(joining)
        side.prepare_joining(joining.peer_url, joining.client_url)
        side.names["peer4"] = joining.peer_url
        return [
            done(side, f"member add {joining.name} --peer-urls={{peer4}}"),
            *side.outputs(
                [
                    "member list -w json",
                    "member add another --peer-urls=http://127.0.0.1:2",
                    "member promote {added}",
                    "member update {added} --peer-urls=http://127.0.0.1:1",
                    "member list",
                    "member remove {id2}",
                ]
            ),
            done(side, "member remove {added}"),
        ]

    theirs, ours = on_both(prepared, life_of_a_voter)
    assert ours == theirs


def done(side: Side, command: str) -> str:
    """Repeat a command until it succeeds and return its output. Members must be connected for a while."""
    outputs: list[str] = []

    def is_done() -> bool:
        outputs.append(side.compared(command))
        return "[0]" in outputs[-1]

    wait_until(is_done, what=command)
    return outputs[-1]


# Without a quorum.

WITHOUT_QUORUM: list[Step] = [
    "--command-timeout=500ms get c/a",
    "--command-timeout=500ms put c/a 1",
    "--command-timeout=500ms lease grant 5",
    "--command-timeout=500ms member list",
    "--command-timeout=500ms endpoint health",
    "--command-timeout=500ms watch c/a --rev=1",
    ("--command-timeout=500ms txn", "\nget c/a --consistency=s\n\n\n"),
    "get c/ --prefix --consistency=s",
    "member list --consistency=s",
    "endpoint status -w json",
    "endpoint hashkv --rev {rev} -w json",
    "alarm list",
]


@pytest.mark.impatient
def test_etcdctl_prints_the_same_without_a_quorum(prepared: Sides) -> None:
    def without_quorum(side: Side) -> list[str]:
        def pause_others() -> None:
            for member in side.cluster.members[1:]:
                member.pause()

        side.outputs(FILL)
        try:
            watch = Followed(command="watch c/a", then=["put c/a 1"], lines=99)
            outputs = [side.followed(watch, before_waiting=pause_others)]
            side.note_revision()
            wait_until(lambda: not side.cluster[0].status().leader, what="m1 has lost its leadership")
            return [*outputs, *side.outputs(WITHOUT_QUORUM)]
        finally:
            for member in side.cluster.members[1:]:
                member.resume()
            side.cluster.leader()
            for member in side.cluster:
                member.wait_serving()

    theirs, ours = on_both(prepared, without_quorum)
    assert ours == theirs
