"""The plugin's check of a point, with the archiver's real pod spec and the agent's real command."""

import json
from argparse import ArgumentParser
from pathlib import Path

import pytest
from kvoperator.agent.main import add_commands
from kvoperator.manifests.archiver import Archiver
from kvoperator.plugin.cluster import Cluster
from kvoperator.plugin.restore_point import planned_archive
from kvtest.operator.specs import settled_spec
from kvtools.backup.archive import Archive
from kvtools.backup.catalog import Snapshot
from kvtools.ctl.session import CommandFailedError
from kvtools.stores.folder import Folder


def test_the_archiver_s_pod_names_the_history_or_refuses(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    for cluster_id, revision in ((0xA, 5), (0xB, 9)):
        archive, snapshot = (
            Archive(Folder(tmp_path / f"apps/demo/{cluster_id:x}")),
            Snapshot(revision, 1, 0, 1000 * revision),
        )
        archive.put_manifest(snapshot, archive.put_snapshot_data(cluster_id, snapshot, [b"unread"], 0))
    archive.store.put("replaces/a-5", b"")
    spec = settled_spec({"backup": {"target": {"pvc": {"claimName": "files"}}}})
    names = {"cluster": "demo", "namespace": "apps", "uid": "uid", "image": "operator"}
    archiver = Archiver(**names, cluster_id=0xB, spec=spec, backup=spec.backup)
    pod = archiver.stateful_set(replicas=1, secrets_hash="", last_proof="")["spec"]["template"]

    class Kubectl:
        def in_namespace(self, _: str) -> "Kubectl":
            return self

        def run(self, verb: str, *words: str) -> str:
            if verb == "get":
                return json.dumps(pod).replace("/snapshots", str(tmp_path))
            add_commands(parser := ArgumentParser())
            args = parser.parse_args(words[words.index("agent") + 1 :])
            args.run(args)
            return capsys.readouterr().out

    cluster = Cluster(Kubectl(), {"metadata": {"name": "demo", "namespace": "apps"}})
    assert planned_archive(cluster, {"time": "1970-01-01T00:00:05.000Z"}, None) == "a"
    with pytest.raises(CommandFailedError, match="the nearest point that can be restored is revision 5"):
        planned_archive(cluster, {"revision": 4}, None)
