"""Compares the flags of kvnode with those that the help of etcd lists."""

import json
import re
import subprocess
from collections.abc import Mapping

import pytest
from kvnode.cli.flags import FLAGS, read_command_line
from kvnode.config.flag import Treatment
from kvtest.programs import program
from kvtest.waiting import DEADLINE_S

pytestmark = pytest.mark.outside

#: Flags with a different default in kvnode, and why.
OTHER_DEFAULTS: Mapping[str, str] = {
    "data-dir": "the suffix names the program",
    "cors": "any web page could use a member on the same machine",
    "initial-cluster": "the help describes the default",
    "compaction-batch-limit": "small slices take a millisecond each",
    "compaction-sleep-interval": "short slices need only short pauses",
    "max-concurrent-streams": "a number instead of its name in Go",
    "log-rotation-config-json": "the same JSON, formatted by Python",
}


@pytest.fixture(scope="module")
def of_etcd() -> dict[str, str]:
    """Flag -> default, as printed by ``etcd --help``."""
    etcd = program("etcd")
    if etcd is None:
        pytest.skip("no etcd: `tests/tools/kube/kube build` makes one, or KVTEST_ETCD names one")
    done = subprocess.run([etcd, "--help"], capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    found = re.findall(r"^  --([a-z0-9-]+)(?: '?(.*?)'?)?$", done.stdout + done.stderr, re.MULTILINE)
    return dict(found)


def test_every_flag_of_etcd_is_known(of_etcd: dict[str, str]) -> None:
    assert len(of_etcd) > 120
    names = [name.removeprefix("experimental-") for name in of_etcd]
    assert [name for name in names if name not in FLAGS] == []
    effects = [FLAGS[name].treatment for name in dict.fromkeys(names)]
    print({treatment.value: effects.count(treatment) for treatment in Treatment})


def test_flags_that_are_used_have_etcds_defaults(of_etcd: dict[str, str]) -> None:
    used = {
        name: default
        for name, default in of_etcd.items()
        if name in FLAGS and FLAGS[name].treatment is Treatment.USED and default
    }
    assert len(used) > 50
    differing = {name for name, default in used.items() if FLAGS[name].default != default}
    assert differing <= set(OTHER_DEFAULTS)
    assert json.loads(FLAGS["log-rotation-config-json"].default) == json.loads(
        used["log-rotation-config-json"]
    )


def test_every_flag_of_etcd_accepts_its_default(of_etcd: dict[str, str]) -> None:
    """Some manifests pass all flags on the command line."""
    skipped = {"max-concurrent-streams", "data-dir", "config-file", "version"}
    line = [f"--{name}={default}" for name, default in of_etcd.items() if default and name not in skipped]
    read = read_command_line(line, {})
    assert read.ignored == []
    assert read.unknown_variables == []


def test_every_flag_of_etcd_can_be_set_by_a_variable(of_etcd: dict[str, str]) -> None:
    variables = {f"ETCD_{name.upper().replace('-', '_')}": "" for name in of_etcd}
    assert read_command_line((), variables).unknown_variables == []
