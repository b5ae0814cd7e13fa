"""Tests of the images. Those that need Docker run under `tests/tools/kube/kube with-docker`."""

import os

import pytest
from kvtest.containers import ETCD_IMAGE, sh


@pytest.fixture(scope="session")
def docker():
    """Builds the image, but never with the machine's own Docker."""
    if "KVTEST_OWN_DOCKER" not in os.environ:
        pytest.skip("run this with `tests/tools/kube/kube with-docker`")
    sh(f"docker build --target etcd --tag {ETCD_IMAGE} .")
