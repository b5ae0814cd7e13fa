"""Each use of backups in a bucket whose keys are in a Secret, while pods start late."""

import pytest


@pytest.mark.nightly
@pytest.mark.timeout(1150)
def test_each_use_of_the_backups(backup_uses, bucket):
    backup_uses.run_all({"target": {"s3": bucket}})
