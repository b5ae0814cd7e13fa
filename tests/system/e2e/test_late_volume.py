"""Each use of backups on a PVC, while pods start late."""

import pytest


@pytest.mark.nightly
@pytest.mark.timeout(1150)
def test_each_use_of_the_backups(backup_uses):
    backup_uses.run_all({"target": backup_uses.movable_volume()})
