"""A read error in a mapped table kills a member with SIGBUS. The next start says what is wrong."""

import signal
from collections.abc import Callable

from kvtest.processes import ClusterProcesses


def test_the_tables_are_read_after_sigbus(cluster: Callable[..., ClusterProcesses]) -> None:
    member = cluster(1)[0]

    def crash() -> None:
        assert member.process is not None
        member.process.send_signal(signal.SIGBUS)
        assert member.wait_exit() == -signal.SIGBUS

    crash()
    member.restart()  # the signal alone proves nothing
    assert "the last run of this member crashed" in member.log_text
    crash()
    table = min(member.home.glob("state-1/*.ldb")).resolve()
    table.unlink()
    table.symlink_to("/proc/self/mem")  # a read at its beginning fails with EIO
    for _ in range(2):
        member.start()
        assert member.wait_exit() == 13
        assert f"{table}: can't be read" in member.log_text.splitlines()[-1]
