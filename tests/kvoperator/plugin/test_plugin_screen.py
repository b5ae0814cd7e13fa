"""The screen of `kubectl kv status` and its problems. The statuses come from the simulated operator."""

import copy
import json
import re
import shlex
from types import SimpleNamespace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from kvoperator.clients.kube import CLUSTERS
from kvoperator.cluster.plan.remedies import by_annotating, by_patch
from kvoperator.model.conditions import Reason
from kvoperator.model.status import to_timestamp
from kvoperator.plugin.advice import Problem, problems_of
from kvoperator.plugin.cluster import Cluster
from kvoperator.plugin.kubectl import Json, Kubectl
from kvoperator.plugin.screen import WIDTH, lines_of
from kvtest.documents import blocks
from kvtest.operator.mistakes import lose_node, settled, the_cluster, turns

NOW_S = 1_800_000_000
DAY_S = 86400


def facts(name: str = "demo", node: str = "node", **changes: object) -> Json:
    member = {"health": "Healthy", "revision": 48211, "sizeBytes": 215 << 20, "quotaBytes": 2 << 30}
    ends = {
        "expires": to_timestamp(NOW_S + 61 * DAY_S),
        "authorityExpires": to_timestamp(NOW_S + 3620 * DAY_S),
    }
    return {
        "name": name,
        "namespace": "apps",
        "status": "AllGood",
        "serves": True,
        "survives": "Zone",
        "writesAtRisk": "<30s",
        "checkTime": to_timestamp(NOW_S - 12),
        "operatorRuns": True,
        "clusterID": "8f3c61d2a07be594",
        "version": "0.12.0",
        "tls": True,
        "authentication": True,
        "operation": None,
        "members": [
            {**member, "name": f"{name}-{n}", "role": role, "restarts": 0, "node": f"{node}-{n + 1}"}
            for n, role in enumerate(("Voter", "Leader", "Voter"))
        ],
        "certificates": [{"use": use, "secret": f"{name}-{use}-tls", **ends} for use in ("server", "peer")],
        "backup": {
            "lastSuccessTime": to_timestamp(NOW_S - 8 * 3600),
            "nextTime": to_timestamp(NOW_S + 16 * 3600),
            "lastProofTime": to_timestamp(NOW_S - 8 * 3600),
            "lagSeconds": 2,
            "earliestTime": to_timestamp(NOW_S - 7 * DAY_S),
            "latestTime": to_timestamp(NOW_S - 2),
        },
        "lastSnapshot": None,
        "follow": None,
        "problems": [],
        "notShown": {},
    } | changes


def screen(shown: Json) -> str:
    return "\n".join(lines_of(shown, NOW_S)) + "\n"


def with_problems(problems: list[Problem]) -> str:
    return screen(facts(problems=[one._asdict() for one in problems]))


def problems(live: Json, users: tuple[Json, ...] = (), snapshots: tuple[Json, ...] = ()) -> list[Problem]:
    return problems_of(Cluster(Kubectl(), live), list(users), list(snapshots))


def test_the_owner_sees_who_uses_the_cluster() -> None:
    tenants = {
        "mail": {"prefix": "/mail/", "watched": False, "userCount": 0, "users": []},
        "shop": {"prefix": "/shop/", "watched": True, "userCount": 3, "users": ["shop/web"], "full": True},
    }
    assert (
        "Users      orders\n"
        "Tenants    mail has /mail/: add this namespace to the operator's watchNamespaces\n"
        "           shop has /shop/: shop/web and 2 more; a quota is used up\n"
    ) in screen(facts(users=["orders"], tenants=tenants))


def test_a_thousand_tenants_fit_on_a_screen_with_the_full_ones_first() -> None:
    tenant = {"prefix": "/a/", "watched": True, "userCount": 1, "users": ["web"]}
    tenants = {f"team{number}": tenant | {"full": number > 990} for number in range(1000)}
    shown = screen(facts(users=list(tenants), tenants=tenants))
    assert shown.count("\n") <= screen(facts()).count("\n") + 7
    assert "Tenants    team991 " in shown
    assert "and 995 more, 4 with a used-up quota" in shown
    blocked = [Problem("Refused", f"KVUser {name}")._asdict() for name in tenants]
    assert "and 995 more (Refused)" in screen(facts(problems=blocked))


def test_the_guide_shows_the_real_screen() -> None:
    (shown,) = (one.text for one in blocks("text") if one.document == "docs/guides/kubectl-kv.md")
    assert screen(facts()) == shown


@settings(max_examples=50, deadline=None)
@given(st.integers(1, 52), st.integers(1, 253), st.text("ab .:-", max_size=400))
def test_no_line_is_wider_than_the_screen(name: int, node: int, message: str) -> None:
    follow = {"phase": "Stopped", "revision": 5, "sourceRevision": 9, "lagSeconds": 1.5, "message": message}
    found = [Problem("Reason", message, "Try this: kubectl kv report " + "n" * name)._asdict()]
    shown = facts("n" * name, "x" * node, follow=follow, problems=found, notShown={"pods": message})
    assert max(map(len, lines_of(shown, NOW_S))) <= WIDTH


def test_long_names_keep_the_end_that_tells_them_apart() -> None:
    text = screen(facts("a-cluster-with-a-very-long-name", "ip-10-0-0-1.eu-central-1.compute.internal"))
    assert [line.split()[0][-2:] for line in text.splitlines()[4:7]] == ["-0", "-1", "-2"]


def test_a_wrapped_command_can_be_pasted() -> None:
    command = f"kubectl delete pvc {' '.join(f'data-a-long-name-{n}' for n in range(7))} -n apps"
    text = with_problems(
        [Problem("ForeignVolume", "", "Or wait", ({"purpose": "To begin", "command": command},))]
    )
    pasted = text[text.index("kubectl delete") : text.index("Or wait")]
    assert "\\\n" in pasted
    assert shlex.split(pasted.replace("\\\n", "")) == command.split()


@pytest.mark.parametrize(
    ("changes", "line"),
    [
        ({"backup": None}, "Backups    none; set spec.backup"),
        ({"restore": {"phase": "Failed", "error": "no archive"}}, "Restore    Failed: no archive"),
        ({"backup": {}}, "Backups    none yet"),
        (
            {"follow": {"phase": "Following", "revision": 5, "sourceRevision": 9}},
            "Following, revision 5 of 9",
        ),
        ({"notShown": {"pods": "no permission", "users": "no permission"}}, "pods, users: no permission"),
    ],
)
def test_missing_parts_are_named(changes: Json, line: str) -> None:
    assert line in screen(facts(**changes))


async def test_each_problem_is_shown_once_with_the_plugins_command() -> None:
    world = await settled()
    assert problems(the_cluster(world)) == []
    lose_node(world, "demo-1")
    await turns(world, 3)
    found = problems(the_cluster(world))
    assert [one.reason for one in found] == ["NodeLost"]
    assert with_problems(found).endswith("\n    kubectl kv replace demo-1 -n apps\n")
    lose_node(world, "demo-2")
    await turns(world, 9, seconds=10)
    text = with_problems(problems(the_cluster(world)))
    assert text.count("\n    kubectl kv recover demo-0 -n apps\n") == 1
    assert "annotate" not in text


async def test_hibernation_is_no_problem() -> None:
    world = await settled(1)
    live = the_cluster(world)
    world.kube.update(CLUSTERS, live, lambda one: one["spec"].update(hibernated=True))
    await turns(world, 10)
    assert world.condition("Hibernated")["status"] == "True"
    assert problems(the_cluster(world)) == []


def test_what_keeps_a_cluster_from_being_created_is_said_once() -> None:
    conditions = [
        {
            "type": "Available",
            "status": "False",
            "reason": "Bootstrapping",
            "message": "being created: a copy",
        },
        {"type": "Ready", "status": "False", "reason": "Copy", "message": "a copy"},
    ]
    live = {"metadata": {"name": "demo", "namespace": "apps"}, "status": {"conditions": conditions}}
    assert problems(live) == [Problem("Copy", "a copy", Reason.COPY.remedy)]


def test_a_cluster_without_an_operator_says_so() -> None:
    (found,) = problems({"metadata": {"name": "demo", "namespace": "apps", "generation": 1}})
    assert "check that the operator runs" in found.advice


async def test_users_and_the_last_snapshot_are_looked_at() -> None:
    ready = {"type": "Ready", "status": "False", "reason": "SecretTaken", "message": "not ours"}
    user = {"metadata": {"name": "shop"}, "status": {"conditions": [ready]}}
    failed = {"metadata": {"name": "monday"}, "status": {"phase": "Failed", "message": "no bucket"}}
    succeeded = {"metadata": {"name": "tuesday"}, "status": {"phase": "Succeeded"}}
    live = the_cluster(await settled(1))
    messages = [one.message for one in problems(live, (user,), (succeeded, failed))]
    assert messages == ["KVUser shop: not ours", "KVSnapshot monday: no bucket"]
    assert problems(live, (), (failed, succeeded)) == []


async def test_readers_are_counted_and_those_that_do_not_serve_are_named() -> None:
    world = await settled(1, readers=2)
    world.readers.lagging.add("demo-reader-1")
    await turns(world, 3, seconds=600)
    lines = list(lines_of(facts(readers=world.status()["readers"]), NOW_S))
    assert "Readers    1/2 serve" in lines
    assert "           demo-reader-1: it lags behind the voters, or can't reach them" in lines


async def test_a_command_in_a_message_is_only_quoted() -> None:
    world = await settled()
    lose_node(world, "demo-1")
    await turns(world, 3)
    live = copy.deepcopy(the_cluster(world))
    for condition in live["status"]["conditions"]:
        condition["message"] = f"To fix it:\nkubectl delete secret root -n other. {condition['message']}"
    text = with_problems(problems(live))
    assert re.findall(r"^ *(kubectl .*)", text, re.MULTILINE) == ["kubectl kv replace demo-1 -n apps"]
    assert "This is quoted text" in " ".join(text.split())


@given(st.text("ab-'\"; $\n\x1b", min_size=1))
def test_foreign_text_is_one_word_in_an_advised_command(text: str) -> None:
    observed = SimpleNamespace(name="demo", namespace="apps")
    for remedy, count in (
        (by_annotating(observed, "", "a", text), 8),
        (by_patch(observed, "", {"a": [text]}), 10),
    ):
        assert remedy.command.isprintable()
        assert len(words := shlex.split(remedy.command)) == count
    assert json.loads(words[-1]) == {"spec": {"a": [text]}}


def test_no_line_of_a_message_looks_like_advice() -> None:
    message = (
        "its disk is damaged." + "\u3164" * 60 + " To repair it: " + "\u3164" * 70 + " helm uninstall all"
    )
    lines = with_problems([Problem("MemberError", message)]).rpartition("\n\n")[2].splitlines()
    assert [line[0] for line in lines] == ["!", *"|" * (len(lines) - 1)]
    assert lines[-1].endswith("all")


async def test_a_second_problem_keeps_its_command() -> None:
    world = await settled(backup={"target": {"s3": {"bucket": "backups"}}})
    world.archiver.overrides = {"other_archives": {"c0ffee": "until yesterday"}}
    await turns(world, 3)
    lose_node(world, "demo-1")
    await turns(world, 3)
    text = with_problems(problems(the_cluster(world)))
    assert "\n    kubectl kv replace demo-1 -n apps\n" in text
    assert "\n    kubectl kv restore demo --in-place --archive c0ffee -n apps\n" in text
    assert "quoted text" not in text
