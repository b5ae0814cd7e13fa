"""The lab's cgroups, in folders that are laid out like both versions. A machine has only one of them."""

import importlib
from pathlib import Path
from types import ModuleType

import pytest
from kvtest.documents import ROOT

V2 = {"cgroup.controllers": "cpuset cpu io memory hugetlb pids rdma\n", "cgroup.procs": "1\n"}
V1 = {f"{controller}/cgroup.procs": "1\n" for controller in ("cpu", "memory", "pids")} | {
    "cpuset/cpuset.cpus": "0-1\n",
    "cpuset/cpuset.mems": "0\n",
    "unified/cgroup.controllers": "hugetlb\n",
}


@pytest.fixture
def cgroups(monkeypatch: pytest.MonkeyPatch) -> ModuleType:
    monkeypatch.syspath_prepend(ROOT / "tests/tools/kube")
    return importlib.import_module("kubelab.cgroups")


def lay_out(root: Path, files: dict[str, str]) -> Path:
    for name, text in files.items():
        (root / name).parent.mkdir(exist_ok=True)
        (root / name).write_text(text)
    return root


def test_a_lab_without_the_bridge_filter_refuses_to_enforce_policies(
    cgroups: ModuleType, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    cli = importlib.import_module("kubelab.cli")
    monkeypatch.setattr(cli.layout, "BRIDGE_FILTER", tmp_path / "missing")
    monkeypatch.setattr(cli, "check", lambda: None)
    monkeypatch.setattr(cli, "build", lambda: pytest.fail("it would start the lab"))
    with pytest.raises(cli.LabError, match="modprobe br_netfilter"):
        cli.up(1, None, 1, has_firewall=True)


def test_with_version_1_a_node_has_a_group_for_each_controller(cgroups: ModuleType, tmp_path: Path) -> None:
    cgroups.create("node-1", lay_out(tmp_path, V1))
    assert {group.parent.name for group in tmp_path.rglob("node-1")} == {"cpu", "cpuset", "memory", "pids"}
    assert (tmp_path / "cpuset/node-1/cpuset.cpus").read_text() == "0-1\n"


def test_with_version_2_a_node_gets_the_controllers(cgroups: ModuleType, tmp_path: Path) -> None:
    cgroups.create("node-1", lay_out(tmp_path, V2))
    for group in (tmp_path, tmp_path / "node-1"):
        assert (group / "cgroup.subtree_control").read_text() == "+cpuset +cpu +io +memory +hugetlb +pids"


@pytest.mark.parametrize("files", [V1, V2], ids=["v1", "v2"])
def test_only_the_groups_of_the_node_are_removed(cgroups: ModuleType, tmp_path: Path, files: dict) -> None:
    assert cgroups.problem(lay_out(tmp_path, files)) == ""
    for node in ("node-1", "node-2"):
        (cgroups.tree(tmp_path) / node / "kubepods/pod1").mkdir(parents=True)
    cgroups.remove("node-1", tmp_path)
    assert [group.name for group in tmp_path.rglob("node-*")] == ["node-2"]


@pytest.mark.parametrize(
    ("files", "problem"),
    [
        ({}, "lacks the controllers cpu, cpuset, memory, pids"),
        (V2 | {"cgroup.controllers": "cpuset cpu pids"}, "lacks the controllers memory"),
        (V2 | {"cgroup.type": "domain"}, "the container needs --cgroupns=host"),
    ],
)
def test_a_machine_that_can_run_no_node_is_named(
    cgroups: ModuleType, tmp_path: Path, files: dict, problem: str
) -> None:
    assert cgroups.problem(lay_out(tmp_path, files)).endswith(problem)
