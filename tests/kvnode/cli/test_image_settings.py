"""The settings of a member in our images. A folder stands in for the container's root."""

import os
import shutil
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest
from kvnode.base.permissions import permission_advice
from kvnode.cli.assemble import assemble
from kvnode.cli.flags import FlagError
from kvnode.cli.image import bitnami
from kvnode.cli.image.bitnami import with_protections
from kvnode.cli.image.defaults import read_in_image
from kvnode.cli.image.volumes import Volumes
from kvtest.commands import call_kvctl
from kvtest.processes import ClusterProcesses

BITNAMI = {"ALLOW_NONE_AUTHENTICATION": "yes"}


@pytest.fixture
def read(tmp_path):
    def config(command="kvnode", mounts=(), data=(), image="etcd", **environment):
        for folder in data:
            (tmp_path / folder / "member/snap").mkdir(parents=True)
        workdir = tmp_path / "var/lib/etcd" if image == "etcd" else tmp_path
        volumes = Volumes(tmp_path, workdir, [tmp_path / mount for mount in mounts])
        environment["KVCLUSTER_IMAGE"] = image
        return assemble(with_protections(read_in_image(command.split(), environment, volumes), environment))

    return config


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ({}, "var/lib/etcd/default.etcd"),
        ({"mounts": ["bitnami"]}, "bitnami/etcd/data"),
        ({"mounts": ["bitnami/etcd/data"]}, "bitnami/etcd/data"),
        ({"mounts": ["a.etcd"], "ETCD_NAME": "a"}, "a.etcd"),
        ({"mounts": ["data"], "command": "etcd --data-dir data"}, "data"),
        ({"mounts": ["var/lib/etcd"], "data": ["var/lib/etcd"]}, "var/lib/etcd"),
        ({"mounts": ["var/lib/etcd", "old"], "data": ["old"]}, "old"),
        ({"mounts": ["bitnami"], "ETCD_DATA_DIR": "x"}, "bitnami/etcd/data"),
        ({"mounts": ["bitnami", "x"], "ETCD_DATA_DIR": "x"}, "x"),
        ({"mounts": ["x"], "data": ["bitnami/etcd/data"], "ETCD_DATA_DIR": "x"}, "bitnami/etcd/data"),
        ({"data": ["bitnami/etcd/data", "moved"], "ETCD_DATA_DIR": "moved"}, "moved"),
        ({"image": "node", "mounts": ["bitnami/etcd"], **BITNAMI}, "bitnami/etcd/data"),
    ],
    ids=str,
)
def test_data_go_to_the_volume_and_none_are_passed_over(read, tmp_path, given, expected):
    assert read(**BITNAMI | given).data_dir == tmp_path / expected


def test_the_operators_image_keeps_the_defaults_that_worked(read):
    config = read(image="node", mounts=["var/lib/kvnode"])
    assert (config.data_dir, config.listen_client_urls[0].host) == (Path("default.kvnode"), "localhost")


@pytest.mark.parametrize(
    ("given", "host"),
    [
        ({"ETCD_ROOT_PASSWORD": "s3cret"}, "0.0.0.0"),
        ({"data": ["default.etcd"]}, "0.0.0.0"),
        ({"ETCD_INITIAL_CLUSTER_STATE": "existing"}, "0.0.0.0"),
        ({"ETCD_LISTEN_CLIENT_URLS": "http://0.0.0.0:2379"}, "0.0.0.0"),
        ({"command": "etcd", **BITNAMI}, "0.0.0.0"),
        ({"command": "/usr/local/bin/etcd"}, "localhost"),
        ({"KUBERNETES_SERVICE_HOST": "10.96.0.1"}, "localhost"),
        ({"ETCD_AUTO_TLS": "true"}, "localhost"),
    ],
    ids=str,
)
def test_a_store_that_was_private_stays_so(read, given, host):
    assert [url.host for url in read(**given).listen_client_urls] == [host]


def test_clients_are_told_the_name_that_peers_use(read):
    config = read("etcd --initial-advertise-peer-urls http://a:2380 --listen-client-urls http://0.0.0.0:4001")
    assert config.advertise_client_urls == ("http://a:4001",)


def test_bitnamis_other_ways_to_give_a_setting(read, tmp_path):
    file = tmp_path / "opt/bitnami/etcd/conf/etcd.yaml"
    (secret := tmp_path / "file").write_text("s3cret\n")
    assert read(ETCD_CFG_NAME="a", **BITNAMI).name == "a"
    assert read(ETCD_NAME_FILE=str(secret), **BITNAMI).name == "s3cret"
    file.parent.mkdir(parents=True)
    file.write_text("name: b")
    config = read(ETCD_ROOT_PASSWORD_FILE=str(secret))
    assert (config.name, config.root_password) == ("b", "s3cret")
    assert "s3cret" not in repr(config)


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ({}, "all addresses without a password"),
        ({"ETCD_ROOT_PASSWORD": ""}, "ETCD_ROOT_PASSWORD is empty"),
        ({"ALLOW_NONE_AUTHENTICATION": "no"}, "ETCD_ROOT_PASSWORD is empty"),
        ({"ETCD_ROOT_PASSWORD": "x" * 73}, "at most 72 bytes"),
        ({"ETCD_ROOT_PASSWORD_FILE": "/missing", **BITNAMI}, "cannot read /missing"),
        ({"ETCD_START_FROM_SNAPSHOT": "yes", **BITNAMI}, "kvctl snapshot restore"),
        ({"ETCD_DISASTER_RECOVERY": "yes", **BITNAMI}, "kvctl backup"),
        ({"ETCD_CFG_CA_FILE": "ca.pem"}, "ETCD_CFG_CA_FILE matches no flag"),
        ({"ETCD_CFG_AUTO_TLS": "true", "ETCD_CONFIG_FILE": "x"}, "can't be combined"),
        ({"data": ["default.etcd", "bitnami/etcd/data"]}, "name the right directory"),
        ({"image": "node", "command": "kvnode etcd"}, "use the image kvcluster-etcd"),
    ],
    ids=str,
)
def test_what_cannot_be_honoured_is_refused(read, given, message):
    with pytest.raises(FlagError, match=message):
        read(**given)


@pytest.mark.parametrize(
    "given",
    [{"ALLOW_NONE_AUTHENTICATION": "no"}, {"ETCD_DISASTER_RECOVERY": "yes"}, {"ETCD_ROOT_PASSWORD": ""}],
    ids=str,
)
def test_members_that_join_or_have_data_refuse_too(read, tmp_path, given):
    start = partial(read, image="node", ETCD_DATA_DIR=str(tmp_path), **given)
    with pytest.raises(FlagError):
        start()
    with pytest.raises(FlagError):
        start(ETCD_INITIAL_CLUSTER_STATE="existing")
    (tmp_path / "identity.json").touch()
    with pytest.raises(FlagError):
        start()


def test_an_error_about_permissions_names_the_folder_that_is_in_the_way(tmp_path):
    error = FlagError()
    assert permission_advice(error) == ""
    error.__cause__ = PermissionError(13, "Permission denied", str(tmp_path / "new/data"))
    assert f"{tmp_path} belongs to {os.geteuid()}:" in permission_advice(error)


def test_bitnamis_initial_cluster_counts_beside_its_file(read, tmp_path):
    (file := tmp_path / bitnami.CONFIG_FILE).parent.mkdir(parents=True)
    file.write_text("name: a")
    config = read(ETCD_INITIAL_CLUSTER="a=http://localhost:2380,b=http://localhost:2480")
    assert set(config.initial_cluster) == {"a", "b"}


def test_bitnamis_client_certificate_is_the_servers():
    given = {"ETCD_CFG_CLIENT_CERT_FILE": "c", "ETCD_CFG_CLIENT_KEY_FILE": "k"}
    assert bitnami.as_etcd_variables(given) == {"ETCD_CERT_FILE": "c", "ETCD_KEY_FILE": "k"}


@pytest.mark.outside
@pytest.mark.costly
@pytest.mark.parametrize("has_users", [False, True])
def test_a_restored_store_is_opened_to_all_addresses_only_with_its_users(tmp_path, has_users):
    own_network = ["unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
    if not shutil.which("unshare") or subprocess.call([*own_network, "true"]):
        pytest.skip("no network namespaces")
    snapshot, data = str(tmp_path / "snapshot"), tmp_path / "var/lib/etcd"
    with ClusterProcesses(tmp_path, flags={"bcrypt-cost": "4"}) as cluster:
        for line in ["user add root:x", "user grant-role root root", "auth enable"] * has_users:
            assert call_kvctl(cluster.endpoints, *line.split()).code == 0
        assert (
            call_kvctl(cluster.endpoints, *["--user=root:x"] * has_users, "snapshot", "save", snapshot).code
            == 0
        )
    assert call_kvctl([], "snapshot", "restore", snapshot, f"--data-dir={data}").code == 0
    command = [*own_network, sys.executable, "-m", "kvnode", f"--data-dir={data}"]
    environment = {"KVCLUSTER_IMAGE": "etcd", "PATH": os.environ["PATH"]}
    with subprocess.Popen(command, env=environment, stderr=subprocess.PIPE, text=True) as member:
        try:
            said = next(line for line in member.stderr if "ready to serve" in line or "a password" in line)
        finally:
            member.kill()
    assert ("ready to serve" in said) == has_users
