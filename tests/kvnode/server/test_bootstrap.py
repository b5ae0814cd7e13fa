"""A member with an empty directory asks the others for its identity."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from kvnode.config.node import NodeConfig
from kvnode.config.settings import InitialClusterState
from kvnode.config.urls import parse_initial_cluster, parse_urls
from kvnode.server.cluster import bootstrap
from kvnode.server.cluster.bootstrap import begin
from kvnode.server.cluster.ids import added_member_id, cluster_id, founding_member_ids
from kvnode.server.errors import ExitCode, StartError
from kvtest.members.local_member import local_config

URLS = {"m1": ("http://127.0.0.1:1",), "m2": ("http://127.0.0.1:2",), "m3": ("http://127.0.0.1:3",)}
IDS = founding_member_ids(URLS, "token")
CLUSTER = cluster_id(IDS.values(), "token")


def config(state: InitialClusterState, cluster: dict[str, tuple[str, ...]] = URLS) -> NodeConfig:
    return local_config(
        name="m1",
        data_dir=Path("data"),
        listen_peer_urls=parse_urls("http://127.0.0.1:1"),
        listen_client_urls=parse_urls("http://127.0.0.1:9"),
        initial_advertise_peer_urls=URLS["m1"],
        advertise_client_urls=("http://127.0.0.1:9",),
        initial_cluster=cluster,
        initial_cluster_state=state,
        initial_cluster_token="token",
    )


def answer(**changes: Any) -> dict[str, Any]:
    return {
        "cluster_id": CLUSTER,
        "applied": 10,
        "members": [{"id": IDS["m1"], "name": "", "peer_urls": list(URLS["m1"])}],
        "removed": [],
        "started": [],
        **changes,
    }


def asking(answers: dict[str, dict[str, Any]]):
    async def ask(url: str, timeout_s: float) -> dict[str, Any]:
        if url not in answers:
            raise ConnectionError("refused")
        return answers[url]

    return ask


@pytest.fixture(autouse=True)
def short_timeouts(monkeypatch):
    monkeypatch.setattr(bootstrap, "FIND_TIMEOUT_S", 0.05)
    monkeypatch.setattr(bootstrap, "JOIN_TIMEOUT_S", 0.05)
    monkeypatch.setattr(bootstrap, "JOIN_RETRY_S", 0.01)


async def test_founding_members_derive_the_same_ids():
    beginning = await begin(config(InitialClusterState.NEW), asking({}))
    assert (beginning.cluster_id, beginning.member_id) == (CLUSTER, IDS["m1"])
    assert beginning.founders == {name: (IDS[name], URLS[name]) for name in URLS}


async def test_a_founding_member_must_advertise_the_url_in_initial_cluster():
    other_port = {**URLS, "m1": ("http://127.0.0.1:8",)}
    with pytest.raises(StartError, match="they must be the same") as caught:
        await begin(config(InitialClusterState.NEW, other_port), asking({}))
    assert caught.value.exit_code == ExitCode.CONFIG
    # Another name for the same address is allowed.
    other_name = {**URLS, "m1": ("http://127.1:1",)}
    await begin(config(InitialClusterState.NEW, other_name), asking({}))


async def test_a_founding_member_that_has_already_started_has_lost_its_disk():
    answers = {"http://127.0.0.1:2": answer(started=[IDS["m1"]])}
    with pytest.raises(StartError, match="its disk was lost") as caught:
        await begin(config(InitialClusterState.NEW), asking(answers))
    assert caught.value.exit_code == ExitCode.LOST


async def test_a_founding_member_can_start_later_than_the_others():
    answers = {"http://127.0.0.1:2": answer(started=[IDS["m2"], IDS["m3"]])}
    beginning = await begin(config(InitialClusterState.NEW), asking(answers))
    assert beginning.member_id == IDS["m1"]


async def test_a_removed_founding_member_does_not_start():
    answers = {"http://127.0.0.1:3": answer(removed=[IDS["m1"]])}
    with pytest.raises(StartError) as caught:
        await begin(config(InitialClusterState.NEW), asking(answers))
    assert caught.value.exit_code == ExitCode.REMOVED


async def test_a_founding_member_that_was_added_again_joins_with_its_old_flags():
    again = {"removed": [IDS["m1"]], "members": [{"id": 77, "name": "", "peer_urls": list(URLS["m1"])}]}
    answers = {
        "http://127.0.0.1:2": answer(applied=5, started=[IDS["m1"]]),
        "http://127.0.0.1:3": answer(**again),
    }
    assert await begin(config(InitialClusterState.NEW), asking(answers)) == (CLUSTER, 77, None)

    answers["http://127.0.0.1:3"]["started"] = [77]
    with pytest.raises(StartError, match="kvctl member remove 4d"):
        await begin(config(InitialClusterState.NEW), asking(answers))


async def test_a_joining_member_gets_its_id_from_the_cluster():
    answers = {"http://127.0.0.1:2": answer(cluster_id=5, members=[
        {"id": 77, "name": "", "peer_urls": list(URLS["m1"])}
    ])}  # fmt: skip
    beginning = await begin(config(InitialClusterState.EXISTING), asking(answers))
    assert (beginning.cluster_id, beginning.member_id, beginning.founders) == (5, 77, None)


@pytest.mark.parametrize(
    "changes",
    [
        pytest.param(
            {"members": [{"id": 77, "name": "m1", "peer_urls": list(URLS["m1"])}]}, id="it-has-a-name"
        ),
        pytest.param({"started": [IDS["m1"]]}, id="the-leader-knows-its-log"),
    ],
)
async def test_a_joining_member_that_has_already_joined_has_lost_its_disk(changes):
    with pytest.raises(StartError) as caught:
        await begin(config(InitialClusterState.EXISTING), asking({"http://127.0.0.1:2": answer(**changes)}))
    assert caught.value.exit_code == ExitCode.LOST


async def test_a_reader_that_has_lost_its_disk_is_not_told_to_become_a_voter():
    listed = {"id": 77, "name": "m1", "peer_urls": list(URLS["m1"]), "is_reader": True}
    answers = {"http://127.0.0.1:2": answer(members=[listed])}
    with pytest.raises(StartError, match="add it again with --reader"):
        await begin(config(InitialClusterState.EXISTING), asking(answers))


async def test_only_a_joining_member_accepts_others_without_a_name():
    printed = parse_initial_cluster("=http://127.0.0.1:3,m1=http://127.0.0.1:1,m2=http://127.0.0.1:2")
    ask = asking({"http://127.0.0.1:2": answer()})
    assert (await begin(config(InitialClusterState.EXISTING, printed), ask)).member_id == IDS["m1"]
    with pytest.raises(StartError, match=r"no name for http://127\.0\.0\.1:3"):
        await begin(config(InitialClusterState.NEW, printed), ask)


async def test_a_member_that_would_found_another_cluster_is_told_how_to_join():
    other = answer(cluster_id=5, leader=IDS["m2"], started=[IDS["m2"], IDS["m3"]])
    answers = dict.fromkeys(("http://127.0.0.1:2", "http://127.0.0.1:3"), other)
    with pytest.raises(StartError, match="start it with --initial-cluster-state existing"):
        await begin(config(InitialClusterState.NEW), asking(answers))


async def test_a_joining_member_uses_the_most_recent_answer():
    stale = answer(applied=3, members=[{"id": 1, "name": "m1", "peer_urls": list(URLS["m1"])}])
    fresh = answer(applied=9, members=[{"id": 2, "name": "", "peer_urls": list(URLS["m1"])}])
    answers = {"http://127.0.0.1:2": stale, "http://127.0.0.1:3": fresh}
    beginning = await begin(config(InitialClusterState.EXISTING), asking(answers))
    assert beginning.member_id == 2


async def test_a_joining_member_that_was_not_added_gets_an_explanation():
    with pytest.raises(StartError, match="add this member to the cluster first"):
        await begin(config(InitialClusterState.EXISTING), asking({"http://127.0.0.1:2": answer(members=[])}))


async def test_only_the_founder_founds_and_the_others_outwait_its_start(monkeypatch):
    monkeypatch.setattr(bootstrap, "FIND_TIMEOUT_S", 0)
    monkeypatch.setattr(bootstrap, "JOIN_TIMEOUT_S", 600)
    founder = replace(config(InitialClusterState.NEW, {"m1": URLS["m1"]}), founder="m1")
    assert list((await begin(founder, asking({}))).founders) == ["m1"]
    replies = iter([{}, {}, {"http://127.0.0.1:2": answer(members=[])}, {"http://127.0.0.1:2": answer()}])
    other = replace(founder, founder="m2", initial_cluster={"m2": URLS["m2"]})
    joined = await begin(other, lambda url, timeout_s: asking(next(replies))(url, timeout_s))
    assert (joined.member_id, joined.founders) == (IDS["m1"], None)


async def test_a_joining_member_without_others_has_lost_its_disk():
    alone = config(InitialClusterState.EXISTING, {"m1": URLS["m1"]})
    with pytest.raises(StartError) as caught:
        await begin(alone, asking({}))
    assert caught.value.exit_code == ExitCode.LOST


async def test_members_of_different_clusters_are_an_error():
    answers = {"http://127.0.0.1:2": answer(cluster_id=5), "http://127.0.0.1:3": answer(cluster_id=6)}
    with pytest.raises(StartError, match="different clusters"):
        await begin(config(InitialClusterState.EXISTING), asking(answers))


def test_a_replaced_member_gets_a_new_id():
    assert added_member_id(URLS["m1"], "token", b"1") != added_member_id(URLS["m1"], "token", b"2")


def test_another_token_makes_another_cluster():
    other = founding_member_ids(URLS, "other")
    assert not set(other.values()) & set(IDS.values())
    assert cluster_id(other.values(), "other") != CLUSTER


async def test_a_joining_member_finds_its_url_in_another_spelling():
    listed = answer(members=[{"id": 7, "name": "", "peer_urls": ["HTTP://127.0.0.1:1/"]}])
    beginning = await begin(config(InitialClusterState.EXISTING), asking({URLS["m2"][0]: listed}))
    assert beginning.member_id == 7


async def test_founders_cannot_share_a_url_in_two_spellings():
    with pytest.raises(StartError, match="names one peer URL twice"):
        await begin(config(InitialClusterState.NEW, {**URLS, "m3": ("http://127.0.0.1:2/",)}), asking({}))
