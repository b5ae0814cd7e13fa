"""Old forms that the record of released names can't express."""

import pickle
import subprocess
import sys

from kvclient.output.printer import ClusterState
from kvtools.backup.window import Point

# Version 0.2.0 wrote these.
POINT = b"\x80\x02ckvclient.backup.catalog\nPoint\nq\x00)\x81q\x01]q\x02(K\x07Neb."
STATE = (
    b"\x80\x02ckvclient.output.printer\nClusterState\n"
    b"q\x00)\x81q\x01]q\x02(X\x04\x00\x00\x00fineq\x03]q\x04eb."
)
STATUS = (
    b"\x80\x02ckvclient.backup.status\nStatus\nq\x00)\x81q\x01N}q\x02(X\x08\x00\x00\x00snapshotq\x03N"
    b"X\t\x00\x00\x00proven_msq\x04K\x00X\x07\x00\x00\x00catalogq\x05NX\x08\x00\x00\x00revisionq\x06K\x07"
    b"X\t\x00\x00\x00stored_msq\x07K\x00X\x0b\x00\x00\x00complete_msq\x08K\x00X\x04\x00\x00\x00gapsq\tK\x00"
    b"X\x06\x00\x00\x00errorsq\n}q\x0bu\x86q\x0cb."
)


def test_fields_that_an_old_pickle_lacks_get_their_defaults():
    assert pickle.loads(POINT) == Point(7)
    assert pickle.loads(STATE) == ClusterState("fine", [])
    status = pickle.loads(STATUS)
    assert (status.revision, status.unproven) == (7, [])


def test_a_new_pickle_keeps_the_new_fields():
    point = Point(7, generation=2, allows_earlier_users=True)
    assert pickle.loads(pickle.dumps(point)) == point


def test_a_module_that_is_already_loaded_has_its_released_names_under_its_released_path():
    program = """
from kvtools.console.edits import count_keys
from kvclient.console import edits
assert edits.weigh is count_keys
"""
    subprocess.run([sys.executable, "-c", program], check=True)


def test_moved_modules_keep_their_attributes_pickles_and_loggers():
    program = r"""
import pickle, kvclient.sync
assert kvclient.watch.Watcher is kvclient.Watcher
assert kvclient.forking.gate.Gate and kvclient.follow.errors.FollowError
assert pickle.loads(b"ckvclient._state\nState\n.") is kvclient.sync.State
assert pickle.loads(b"ckvclient._update\nDeletion\n(Vdelete\ntR.") is kvclient.sync.DELETE
for name in "watch lease session tenure queueing changes callbacks _tracker _registration _mistakes".split():
    assert getattr(kvclient, name).logger.name == f"kvclient.{name}"
"""
    subprocess.run([sys.executable, "-c", program], check=True)
