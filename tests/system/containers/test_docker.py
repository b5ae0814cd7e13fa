"""The images with Docker and Compose, as docs/guides/docker.md describes them."""

import json
import re
import urllib.request
from contextlib import contextmanager
from pathlib import Path

import pytest
import yaml
from kubelab import layout
from kvnode.server.errors import ExitCode
from kvtest.containers import ETCD_IMAGE, PATIENT, sh, wait_for

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(900), pytest.mark.usefixtures("docker")]

#: Without a limit, Compose would wait for hours for a service that stays unhealthy.
UP = "up --wait --wait-timeout 240"
SETUPS = yaml.safe_load(Path(__file__).with_name("services.yaml").read_text())


@contextmanager
def project(file):
    compose = f"docker compose --progress quiet --file {file}"
    try:
        yield compose
    finally:
        print(sh(f"{compose} logs --tail 15"))
        sh(f"{compose} down --volumes")


def write_compose_file(folder, services):
    def completed(service):
        check = {
            "test": "etcdctl endpoint health",
            "interval": "1h",
            "start_period": "3m",
            "start_interval": "3s",
        }
        return service | {"image": ETCD_IMAGE, "healthcheck": check | service.get("healthcheck", {})}

    content = {"services": {name: completed(each) for name, each in services.items()}}
    (folder / "compose.yaml").write_text(
        json.dumps(content | {"volumes": {f"data-{name}": {} for name in "abc"}})
    )
    return folder / "compose.yaml"


def page(url):
    with urllib.request.urlopen(url, timeout=60) as answer:
        return answer.read().decode()


def test_docker_run_gives_a_store_whose_greeting_can_be_followed():
    """Only a container without settings greets, and that needs the data of an earlier one."""
    assert "set ETCD_ROOT_PASSWORD" in sh(f"docker run --rm {ETCD_IMAGE}", status=ExitCode.CONFIG)
    run = "docker run --detach -p 2379:2379 --volume greeted:/var/lib/etcd"
    first = sh(f"{run} --env ALLOW_NONE_AUTHENTICATION=yes {ETCD_IMAGE}")
    try:
        wait_for(f"docker logs {first}", "ready to serve client requests")
    finally:
        sh(f"docker stop {first}")
    container = sh(f"{run} {ETCD_IMAGE}")
    try:
        greeting = wait_for(f"docker logs {container}", "Ctrl-C")
        print(greeting)
        assert sh(re.search(r"docker exec .*", greeting)[0]) == "OK"
        assert sh(f"etcdctl {PATIENT} get hello --print-value-only") == "world"
    finally:
        sh(f"docker stop {container}")
    assert sh(f"docker wait {container}") == "0"


@pytest.mark.parametrize("name", SETUPS)
def test_a_service_for_etcd_is_healthy_and_keeps_its_data(name, tmp_path):
    (tmp_path / "etcd.yml").write_text("data-dir: data\nlisten-client-urls: http://0.0.0.0:2379\n")
    sh(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=etcd"
        f" -addext subjectAltName=DNS:etcd -out {tmp_path}/cert.pem -keyout {tmp_path}/key.pem"
    )
    options = SETUPS[name]["etcd"].get("x-etcdctl", "")
    endpoint = SETUPS[name]["etcd"].get("x-endpoint", "etcd:2379")
    with project(write_compose_file(tmp_path, SETUPS[name])) as compose:
        etcdctl = f"{compose} exec etcd etcdctl --endpoints {endpoint} {PATIENT} {options}"
        sh(f"{compose} {UP}")
        wait_for(f"{etcdctl} put hello world")
        sh(f"{compose} down")
        sh(f"{compose} {UP}")
        assert sh(f"{etcdctl} get hello --print-value-only") == "world"
        if "--user" in options:
            refusal = sh(f"{etcdctl.replace('--user root:s3cret', '')} put a b", status=1)
            assert re.search("user name is empty|permission denied", refusal)


@pytest.mark.parametrize(
    ("volume", "data_dir"), [("/bitnami/etcd", "/bitnami/etcd/data"), ("/etcd", "/etcd")]
)
def test_the_advice_for_a_volume_of_etcd_moves_its_data(volume, data_dir, tmp_path):
    run = f"docker run --volume {tmp_path}:{volume} --volume {layout.BIN}:/real:ro"
    etcd = sh(f"{run} --detach {ETCD_IMAGE} /real/etcd --data-dir {data_dir}")
    wait_for(f"docker exec {etcd} /real/etcdctl put hello world")
    sh(f"docker stop {etcd}")

    def files():
        return {path: path.is_file() and path.read_bytes() for path in tmp_path.rglob("*")}

    before = files()
    advice = sh(f"{run} --rm {ETCD_IMAGE}", status=11)
    print(advice)
    assert files() == before

    save, restore = re.findall(r"^    (.*)", advice, re.M)
    sh(f"docker start {etcd}")
    wait_for(f"docker exec {etcd} /real/{save}")
    sh(f"docker stop {etcd}")
    sh(f"{run} --rm {ETCD_IMAGE} {restore}")
    flags = re.search(r"^Then start kvnode with (\S+)\.", advice, re.M)[1]
    member = sh(f"{run} --env ALLOW_NONE_AUTHENTICATION=yes --detach {ETCD_IMAGE} {flags}")
    wait_for(f"docker exec {member} etcdctl get hello", "world")
    sh(f"docker stop {member}")


def test_our_compose_file_has_consoles_saves_snapshots_and_replaces_a_lost_volume():
    with project("compose.yaml") as compose:
        sh(f"{compose} {UP}")
        sh(f"{compose} exec kv1 kvctl {PATIENT} put hello world")
        sh(f"{compose} exec kv1 kvctl {PATIENT} snapshot save backup.db")
        sh(f"{compose} exec --detach kv1 sh -c 'kvctl {PATIENT} ui > address'")
        for command in ("logs console", "exec kv1 cat address"):
            address = re.findall(r"http://\S+token=\S+", wait_for(f"{compose} {command}", "token="))[-1]
            assert "<html" in page(address)

        sh(f"{compose} down --volumes kv3")
        sh(f"{compose} up --detach kv3")
        advice = wait_for(f"{compose} logs kv3", "its disk was lost")
        for command in re.findall(r"`(kvctl .*?)`", advice)[:2]:
            wait_for(f"{compose} exec kv1 {command}")
        wait_for(f"{compose} exec kv3 kvctl get hello --consistency s", "world")
