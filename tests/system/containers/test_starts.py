"""The ways to start the images, each as a container's first process. `make test-images` builds them first."""

import json
import os
import re
import shlex
import signal
import subprocess
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
from kvnode.storage.directory.layout import HOME
from kvtest.containers import PATIENT, sh
from kvtest.waiting import wait_until

READY = "ready to serve client requests"


class Container:
    """Runs an image with buildah, in a network of its own."""

    def __init__(self, stack, log, target, command, options):
        name = sh(f"buildah from --pull-never localhost/kvcluster-{target}:e2e")
        stack.callback(sh, f"buildah rm {name}")
        self.config = json.loads(sh(f"buildah inspect {name}"))["OCIv1"]["config"]
        # Without a network, buildah doesn't make this file.
        (hosts := log.with_name("hosts")).write_text("127.0.0.1 localhost\n")
        options += f" --volume {hosts}:/etc/hosts"
        run = shlex.split(f"buildah run --isolation oci --network none {options} {name} --")
        words = [*run, *self.config["Entrypoint"], *shlex.split(command)]
        self.log = log
        with log.open("w") as file:
            self.process = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=file, stderr=file)
        stack.callback(self.stop, signal.SIGKILL)

    def wait_for(self, text):
        wait_until(lambda: text in self.log.read_text() or self.process.poll() is not None, what=text)
        assert text in self.log.read_text()

    def first_process(self):
        pid = self.process.pid
        while Path(f"/proc/{pid}/ns/pid").samefile("/proc/self/ns/pid"):
            pid = int(sh(f"pgrep --oldest --parent {pid}"))
        return pid

    def execute(self, command, **expected):
        inside = f"nsenter --mount --net --pid --root --wd --target {self.first_process()}"
        return sh(f"{inside} env -i {shlex.join(self.config['Env'])} {command}", **expected)

    def stop(self, number=signal.SIGTERM):
        if self.process.poll() is None:
            with suppress(OSError, AssertionError):  # it is ending by itself
                os.kill(self.first_process(), number)
        return self.process.wait(60)


@pytest.fixture
def start(tmp_path_factory):
    with ExitStack() as stack:
        yield lambda target, command="", options="": Container(
            stack, tmp_path_factory.mktemp("container") / "log", target, command, options
        )


@pytest.mark.parametrize("target", ["etcd", "node"])
def test_a_store_serves_every_address_only_if_that_is_wanted(start, target):
    start(target).wait_for("without a password")
    container = start(target, "", "--env ALLOW_NONE_AUTHENTICATION=yes")
    container.wait_for(READY)
    assert container.execute(f"kvctl {PATIENT} --endpoints 127.0.0.2:2379 put a b") == "OK"
    assert container.stop() == 0


def test_etcds_commands_work_on_roots_folder(start, tmp_path):
    container = start("etcd", "etcd --data-dir /etcd", f"--volume {tmp_path}:/etcd")
    container.wait_for(READY)
    assert '"true"' in container.execute("curl --fail --silent localhost:2379/health")
    container.execute(f"/usr/local/bin/etcdctl {PATIENT} snapshot save backup.db")
    container.execute("etcdutl snapshot status backup.db")
    assert (tmp_path / HOME / "identity.json").exists()


def test_bitnamis_password_user_and_volume_are_honoured(start, tmp_path):
    os.chown(tmp_path, 1001, 0)
    container = start(
        "etcd", "", f"--user 1001 --env ETCD_ROOT_PASSWORD=s3cret --volume {tmp_path}:/bitnami/etcd"
    )
    container.wait_for(READY)
    assert "user name is empty" in container.execute(f"etcdctl {PATIENT} put a b", status=1)
    container.execute("ETCD_ROOT_PASSWORD=s3cret /opt/bitnami/scripts/etcd/healthcheck.sh")
    assert (tmp_path / "data" / HOME / "identity.json").exists()


def test_the_operators_image_is_not_root_and_says_what_helps(start, tmp_path):
    container = start("node", "--data-dir /data", f"--volume {tmp_path}:/data")
    container.wait_for("runs as user 65532:65532, and /data belongs to 0:0")
    container.wait_for("chown -R 65532:65532")


def test_kvctl_stops_on_sigterm(start):
    script = f"etcd 2> /dev/null & etcdctl {PATIENT} put a seen; exec etcdctl {PATIENT} watch a --rev 1"
    container = start("etcd", f"sh -c '{script}'")
    container.wait_for("seen")
    assert container.stop() == 128 + signal.SIGTERM


@pytest.mark.parametrize("target", ["etcd", "node", "operator"])
def test_an_image_has_plyvel_itself_with_debians_leveldb(target):
    name = sh(f"buildah from --pull-never localhost/kvcluster-{target}:e2e")
    try:
        script = (
            "from kvnode.storage.leveldb.binding import plyvel;"
            "print(plyvel.__name__, open('/proc/self/maps').read())"
        )
        found = sh(f"buildah run --isolation oci --network none {name} -- python3 -c {shlex.quote(script)}")
    finally:
        sh(f"buildah rm {name}")
    assert found.startswith("plyvel ")
    assert re.search(r" /usr/lib/\S+/libleveldb\.so", found)
