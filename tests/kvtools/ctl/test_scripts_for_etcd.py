"""What start scripts, probes and backup jobs for etcd do. The nightly cases run them on etcd itself."""

import json
import os
import socket
import ssl
import subprocess
import sys
from pathlib import Path
from urllib.request import HTTPSHandler, ProxyHandler, build_opener

import pytest
from kvclient import KvClientError
from kvclient.sync import Client
from kvtest.certificates import TestAuthority
from kvtest.commands import call_kvctl
from kvtest.etcd_versions import restore_flags, under_etcds_names
from kvtest.processes import ClusterProcesses
from kvtest.programs import program
from kvtest.waiting import DEADLINE_S, wait_until
from kvtools.ctl.app import run
from kvtools.ctl.plain import probe
from kvtools.offline import snapshot_file_status

PATIENT = f"--dial-timeout={DEADLINE_S:g}s", f"--command-timeout={DEADLINE_S:g}s"
ON_ETCD = pytest.param("etcd", marks=[pytest.mark.outside, pytest.mark.nightly])
RESTORE = (
    "etcdutl snapshot restore s.db --name m1 --initial-cluster m1=$PEER --initial-advertise-peer-urls $PEER"
)
HAS_LOG = "test -d $DATA/member/snap -a -s $DATA/member/wal/*.wal"
HAS_DATA = f"{HAS_LOG} -a -f $DATA/member/snap/db -a -s $DATA/member/snap/db"
#: Makes a data directory look like one of 0.4.0.
AS_OF_040 = "find $DATA -type l -delete; mv $DATA/member/snap/kvnode/* $DATA; rm -r $DATA/member"
ENTRYPOINT = Path(__file__).parents[3] / "node/image/entrypoint.sh"


@pytest.fixture
def etcd():
    return Path(program("etcd") or pytest.skip("no etcd"))


@pytest.fixture(params=["ours", ON_ETCD])
def site(request, tmp_path):
    """A cluster, a client, and a function that runs a script."""
    tools = request.getfixturevalue("etcd").parent if request.param == "etcd" else under_etcds_names(tmp_path)
    command = None if request.param == "kvnode" else [str(tools / "etcd")]

    def sh(script):
        member = cluster[0]
        variables = {
            "PATH": f"{tools}:{Path(sys.executable).parent}:{os.defpath}",
            "DATA": member.data_dir,
            "PEER": member.peer_url,
            "ETCDCTL_API": "3",
            "ETCDCTL_ENDPOINTS": member.client_url,
        }
        variables |= {f"ETCDCTL_{name}_TIMEOUT": f"{DEADLINE_S:g}s" for name in ("DIAL", "COMMAND")}
        return subprocess.check_output(
            ["sh", "-ec", script], cwd=tmp_path, env=os.environ | variables, text=True
        ).strip()

    with (
        ClusterProcesses(tmp_path, command=command) as cluster,
        Client(cluster.endpoints, timeout_s=DEADLINE_S, dial_timeout_s=DEADLINE_S) as kv,
    ):
        yield cluster, kv, sh


def page(url, context=None):
    with build_opener(ProxyHandler({}), HTTPSHandler(context=context)).open(
        url, timeout=DEADLINE_S
    ) as answer:
        return json.load(answer)


def test_scripts_seed_restart_and_swap_a_member(site):
    cluster, kv, sh = site
    kv.put("k", "saved")
    assert "is healthy" in sh("etcdctl endpoint health 2>&1")
    sh(f"{HAS_DATA}; etcdctl snapshot save s.db")
    seed = f"{HAS_DATA} || {{ rm -rf $DATA; {RESTORE} --data-dir $DATA; }}"
    swap = f"{RESTORE}; mv $DATA/member old; mv m1.etcd/member $DATA; rm -r m1.etcd"
    for script, value in (
        (f"rm -r $DATA/member; {RESTORE} --data-dir $DATA", "saved"),
        (seed, "later"),
        (swap, "saved"),
        (seed, "later"),
    ):
        cluster.stop()
        assert sh(script) == ""
        cluster.start()
        assert wait_until(lambda: kv.get("k"), ignoring=Exception).text == value
        kv.put("k", "later")


@pytest.mark.nightly
def test_scripts_parse_the_output(site):
    cluster, kv, sh = site
    kv.put("k", "1"), kv.put("k", "2")
    for script, output in {
        "etcdctl version | awk '/^etcdctl version/ {print $3}' | cut -d. -f1,2": "3.6",
        "etcdctl endpoint health --cluster 2>&1 | grep -c 'is healthy'": "1",
        "etcdctl member list | grep -w $PEER | cut -d, -f2,3": "started, m1",
        "etcdctl endpoint status | cut -d, -f9": "true",
        "etcdctl auth status | head -1": "Authentication Status: false",
        "etcdctl snapshot save s.db | grep saved": "Snapshot saved at s.db",
        "etcdutl snapshot status s.db -w json | grep -o 'totalKey\":[0-9]*'": 'totalKey":1',
        "etcdutl snapshot status s.db -w table | awk -F'|' 'NR==4 {print $3+0, $4+0}'": "3 1",
        "etcdctl member add b --learner --peer-urls=http://127.0.0.1:9 | grep -c ^ETCD_": "4",
    }.items():
        assert sh(script) == output
    fields = sorted(map(list, page(cluster[0].peer_url + "/members")))
    assert fields == [["id", "peerURLs", "isLearner"], ["id", "peerURLs", "name", "clientURLs"]]


@pytest.mark.outside
def test_etcds_tool_reads_our_snapshot_alike(single, kvctl, etcd, tmp_path, capsys):
    for line in "put a 1", "put a 2", "put b 1", "del b":
        kvctl(*line.split())
    file = str(tmp_path / "s.db")
    assert run(["--endpoints", single.endpoints[0], *PATIENT, "snapshot", "save", file], "etcdctl") == 0
    for line in "version", f"snapshot status {file}", f"snapshot status {file} -w table":
        capsys.readouterr()
        run(line.split(), "etcdutl")
        theirs = subprocess.check_output([etcd.with_name("etcdutl"), *line.split()], text=True)
        assert capsys.readouterr().out == theirs


def test_the_folder_member_is_copied_put_back_and_deleted(site):
    cluster, kv, sh = site
    large = "saved" * 1000
    kv.put("k", large)
    sh("cp -r $DATA/member running")
    for script, values in (
        ("tar -cSf stopped.tar -C $DATA member; rm -r $DATA/member; mv running $DATA/member", [large]),
        ("rm -r $DATA/*; tar -xf stopped.tar -C $DATA", [large]),
        ("rm -r $DATA/member", []),
    ):
        cluster.stop()
        sh(script)
        cluster.start()
        wait_until(lambda: kv.put("ready", ""), ignoring=KvClientError)
        assert [record.text for record in kv.get_prefix("k")] == values
        kv.put("k", "later")


@pytest.mark.parametrize("site", ["ours"], indirect=True)
def test_a_seed_script_does_not_replace_older_data(site):
    cluster, kv, sh = site
    sh("etcdctl snapshot save s.db")
    kv.put("k", "later")
    cluster.stop()
    sh(f"{AS_OF_040}; ETCD_DATA_DIR=$DATA sh {ENTRYPOINT} sh -c '{HAS_DATA}'")
    assert snapshot_file_status(cluster[0].data_dir / "member/snap/db").revision == 2
    sh(f"rm -r $DATA/member; {RESTORE}; mv m1.etcd/member $DATA")
    cluster[0].start()
    assert (cluster[0].wait_exit(), "for an empty volume" in cluster[0].log_text) == (11, True)
    sh("rm -r $DATA/member")
    cluster.start()
    assert wait_until(lambda: kv.get("k"), ignoring=Exception).text == "later"
    sh(f"{HAS_DATA}; echo damage > $DATA/member/snap/db")
    cluster[0].restart()


@pytest.mark.parametrize("site", ["kvnode"], indirect=True)
def test_a_seed_script_with_our_names_and_etcds_snapshot_seeds_once(site):
    cluster, kv, sh = site
    sh("etcdctl snapshot save s.db")
    for revision in 2, 3:
        cluster.stop()
        sh(f"{HAS_DATA} || {{ rm -r $DATA; {RESTORE.replace('etcdutl', 'kvctl')} --data-dir $DATA; }}")
        cluster.start()
        wait_until(lambda: kv.get("absent") is None, ignoring=KvClientError)
        assert kv.put("k", "") == revision


@pytest.mark.parametrize("site", ["ours"], indirect=True)
def test_the_folders_in_member_are_replaced_one_by_one(site):
    cluster, kv, sh = site
    kv.put("k", "saved")
    for script in (
        "mv $DATA/member/snap .; rm -r $DATA",
        "rm -r $DATA/member/snap; cp -a snap $DATA/member",
        AS_OF_040,
        "rm -r $DATA/member/wal",
    ):
        cluster.stop()
        sh(script)
        cluster.start()
        sh(HAS_DATA)
    assert wait_until(lambda: kv.get("k"), ignoring=KvClientError).text == "saved"
    cluster.stop()
    sh("rm -r $DATA/member; mkdir -p $DATA/member/snap; cp snap/db $DATA/member/snap")
    cluster[0].start()
    assert (cluster[0].wait_exit(), "restores nothing" in cluster[0].log_text) == (11, True)


def test_the_image_leaves_an_empty_volume_empty(tmp_path):
    subprocess.check_call(["sh", ENTRYPOINT, "true"], env=os.environ | {"ETCD_DATA_DIR": str(tmp_path)})
    assert not os.listdir(tmp_path)


def test_a_job_copies_the_database_and_restores_it(site):
    cluster, kv, sh = site
    kv.put("k", "saved")
    status = "cp $DATA/member/snap/db s.db; etcdutl snapshot status s.db -w json"
    wait_until(lambda: json.loads(sh(status))["revision"] == 2)
    kv.put("k", "last")
    cluster[0].terminate()
    sh("tar -cf stopped.tar -C $DATA/member/snap db; cp -rL $DATA whole")
    for script, value in ("true", "saved"), ("tar -xOf stopped.tar > s.db", "last"):
        sh(f"{script}; rm -r $DATA; {RESTORE} --skip-hash-check --data-dir new; cp -rL new $DATA; rm -r new")
        cluster.start()
        assert wait_until(lambda: kv.get("k"), ignoring=KvClientError).text == value
        cluster.stop()


def test_a_script_that_looks_for_the_database_recognizes_a_restart_after_a_kill(site):
    cluster, kv, sh = site
    kv.put("k", "kept")
    cluster[0].kill()
    sh(f"{HAS_DATA} || rm -r $DATA")
    cluster.start()
    assert wait_until(lambda: kv.get("k"), ignoring=KvClientError).text == "kept"


@pytest.mark.parametrize("site", ["ours", "kvnode"], indirect=True)
def test_a_folder_that_restores_nothing_is_refused(site):
    cluster, kv, sh = site
    cluster.stop()
    sh(AS_OF_040)
    cluster.start()
    wait_until(lambda: kv.put("k", "saved"), ignoring=KvClientError)
    sh("cp -r $DATA/member part; cp -rL $DATA whole")
    kv.put("k", "later")
    cluster[0].terminate()
    sh("rm -r $DATA/member; mv part $DATA/member")
    cluster[0].start()
    assert (cluster[0].wait_exit(), "restores nothing" in cluster[0].log_text) == (11, True)
    for script, value in ("rm $DATA/run-count", "later"), ("rm -r $DATA; mv whole $DATA", "saved"):
        sh(script)
        cluster.start()
        assert wait_until(lambda: kv.get("k"), ignoring=KvClientError).text == value
        cluster.stop()


@pytest.mark.parametrize("site", ["kvnode"], indirect=True)
def test_under_its_own_name_a_member_keeps_the_database_once_it_is_asked_to(site):
    cluster, _, sh = site
    sh(f"{HAS_LOG} -a ! -e $DATA/member/snap/db")
    for revision, mode in enumerate(["always", "auto"], 2):
        cluster[0].flags["etcd-db-file"] = mode
        cluster[0].restart()
        sh("etcdctl put k v")
        cluster[0].terminate()
        assert snapshot_file_status(cluster[0].data_dir / "member/snap/db").revision == revision


@pytest.mark.parametrize("site", ["ours"], indirect=True)
def test_a_seed_script_that_misses_the_database_restores_nothing_over_data(site):
    cluster, kv, sh = site
    sh("etcdctl snapshot save s.db")
    kv.put("k", "later")
    cluster.stop()
    sh("rm $DATA/member/snap/db")
    assert "is not empty" in sh(f"{HAS_DATA} || {RESTORE} --data-dir $DATA 2>&1 || true")
    sh(f"touch $DATA/member/snap/db; test -f $DATA/member/snap/db || {RESTORE} --data-dir $DATA")
    cluster.start()
    assert wait_until(lambda: kv.get("k"), ignoring=Exception).text == "later"


def test_a_snapshot_in_etcds_format_keeps_quotas_and_times(tmp_path):
    file = tmp_path / "s.db"
    with (
        ClusterProcesses(tmp_path) as cluster,
        Client(cluster.endpoints, timeout_s=DEADLINE_S, dial_timeout_s=DEADLINE_S) as kv,
    ):
        wait_until(lambda: kv.quotas.set("q/", max_keys=1) or True, ignoring=KvClientError)
        wait_until(lambda: kv.time_of(kv.put("q/a", "")))
        written_at = kv.time_of(revision := kv.get("q/a").mod_revision)
        assert (
            run(["--endpoints", cluster.endpoints[0], *PATIENT, "snapshot", "save", str(file)], "etcdctl")
            == 0
        )
        assert snapshot_file_status(file).version == "etcd"
        cluster.stop()
        cluster[0].wipe()
        assert run(["snapshot", "restore", str(file), *restore_flags(cluster[0])], "etcdutl") == 0
        cluster.start()
        assert wait_until(lambda: kv.time_of(revision), ignoring=KvClientError) == written_at
        assert [rule.max_keys for rule in kv.quotas.list().rules] == [1]


def test_probes_and_peer_pages_with_tls_and_a_password(tmp_path, capsys):
    tls, stranger = (TestAuthority(tmp_path / name).issue("member") for name in "ab")
    files = f"--cert={tls.cert_file}", f"--key={tls.key_file}", *PATIENT
    with ClusterProcesses(tmp_path, tls=tls, flags={"bcrypt-cost": "4"}) as cluster:
        member, trust = cluster[0], f"--cacert={tls.ca_file}"
        for line in "user add root:x", "user grant-role root root", "auth enable":
            assert call_kvctl(cluster.endpoints, trust, *files, *line.split()).code == 0
        check = "--endpoints", member.client_url, *files, "endpoint", "health"
        assert probe([*check, trust, "--user=root:wrong"]) is None
        assert probe([*check, f"--cacert={stranger.ca_file}", "--user=root:x"]) is None
        assert probe([*check, trust, "--user=root:x", "--cluster", "-w", "json"]) == 0
        (report,) = json.loads(capsys.readouterr().out)
        assert (report["endpoint"], report["health"]) == (member.client_url, True)
        context = ssl.create_default_context(cafile=tls.ca_file)
        with pytest.raises(OSError):
            page(member.peer_url + "/members", context)
        context.load_cert_chain(tls.cert_file, tls.key_file)
        assert page(member.peer_url + "/members", context)[0]["clientURLs"] == [member.client_url]


def test_the_peer_port_tells_the_version(single):
    assert page(single[0].peer_url + "/version") == page(single[0].client_url + "/version")


def test_a_probe_confirms_neither_an_alarm_nor_silence(single, kvctl):
    check = ["--endpoints", single.endpoints[0], *PATIENT, "endpoint", "health"]
    single[0].post("/v3/maintenance/alarm", {"action": "ACTIVATE", "alarm": "NOSPACE", "memberID": "1"})
    try:
        assert probe(check) is None
    finally:
        kvctl("alarm", "disarm")
    assert (probe(check), probe([*check, "--typo"])) == (0, None)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        assert (
            probe([f"--endpoints=127.0.0.1:{silent.getsockname()[1]}", "--command-timeout=1ms", *check[-2:]])
            == 1
        )


@pytest.mark.outside
def test_process_1_reaps_orphans(tmp_path):
    unshare = ["unshare", "--pid", "--fork", "--kill-child"]
    if subprocess.call([*unshare, "true"]):
        pytest.skip("needs the right to make a namespace")

    def children(pid):
        return subprocess.run(["pgrep", "-P", str(pid)], capture_output=True, text=True).stdout.split()

    os.mkfifo(pipe := tmp_path / "pipe")
    script = f'read pid _ < /proc/self/stat; echo $pid > {tmp_path}/pid; (cat {pipe} &); exec "$@"'
    with ClusterProcesses(
        tmp_path, command=[*unshare, "sh", "-c", script, "sh", sys.executable, "-m", "kvnode"]
    ):
        pid = int((tmp_path / "pid").read_text())
        assert len(children(pid)) == 1
        pipe.write_text("")
        wait_until(lambda: not children(pid))
