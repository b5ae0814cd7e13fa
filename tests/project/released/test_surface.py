"""A public name goes only with an upgrade step in the changelog."""

import pytest
from kvtest.documents import ROOT
from kvtest.released.surface import RECORD, broken, promised, surface, unannounced

HOW_TO_REMOVE = """Programs that use these would break. If users gain by that, add a row to the table
"Before you upgrade" in CHANGELOG.md, and name each in backticks by its last words, such as `--old-flag` or
`tls.oldField`. One name covers a group that is gone as a whole, such as `v1alpha1` or `kvctl old-command`."""


def test_everything_that_was_released_is_still_there_and_everything_new_is_recorded():
    recorded, present = set(RECORD.read_text().splitlines()), surface()
    changelog = (ROOT / "CHANGELOG.md").read_text()
    assert unannounced(broken(recorded, present), present, changelog) == [], HOW_TO_REMOVE
    assert sorted(promised(present) - recorded) == [], "run `make reference`"


@pytest.mark.parametrize(
    ("lost", "name", "is_enough"),
    [
        ("field v1alpha1 KVCluster.spec.size", "v1alpha1", True),
        ("field v1beta1 KVCluster.spec.tls.old.name", "tls.old", True),
        ("field v1beta1 KVCluster.spec.tls.old.name", "spec.tls", False),
        ("field v1beta1 KVCluster.spec.tls.old.name", "v1beta1", False),
        ("field v1beta1 KVCluster.spec.tls.mode = Auto", "tls.mode: Auto", True),
        ("flag kvnode --old", "--old", True),
        ("flag kvnode --old", "--old-name", False),
        ("flag kvnode --old", "kvnode", False),
        ("metric old_total counter", "old_total", True),
        ("call kvclient.sync.Client.put(key, old=)", "put()", True),
        ("call kvclient.sync.Client.put(key, old=)", "kvclient.sync.Client", False),
    ],
)
def test_a_name_may_go_only_if_the_table_of_upgrade_steps_names_it(lost, name, is_enough):
    present = {
        "field v1beta1 KVCluster.spec.tls.mode",
        "flag kvnode --name",
        "call kvclient.sync.Client.put(key)",
    }
    row = f"| `{name}` is gone | do this |\n"
    assert (unannounced([lost], present, f"### Before you upgrade\n\n{row}") == []) is is_enough
    assert unannounced([lost], present, f"### Before you upgrade\n\n### Changed\n\n{row}") == [lost]


@pytest.mark.parametrize(
    ("arguments", "holds"),
    [
        ("key, value=, *, lease=", True),
        ("key, value=, ttl=, *, more=, lease=", True),
        ("key=, value=, lease=", True),
        ("name, value=, *, lease=", False),
        ("key, value, *, lease=", False),
        ("key, *, value=, lease=", False),
        ("key, value=, *, lease=, more", False),
        ("key, value=", False),
    ],
)
def test_a_function_may_only_take_more(arguments, holds):
    assert (broken({"call put(key, value=, *, lease=)"}, {f"call put({arguments})"}) == []) is holds


def test_only_documented_python_names_are_promised():
    public = {"python kvclient.history.ancestry", "call kvclient.sync.Client.put(key)", "flag kvnode --new"}
    internal = {"python kvclient.tenure.Client", "python kvclient.sync.Client.some_helper"}
    assert promised(public | internal) == public
