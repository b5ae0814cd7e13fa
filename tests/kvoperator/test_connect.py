"""Mistakes in the Secrets with which the operator connects to members."""

import base64
import time
from pathlib import Path

import pytest
from kvoperator.clients.connect import MemberConnector
from kvoperator.clients.kube import SECRETS
from kvoperator.errors import MemberError
from kvoperator.model.spec import EffectiveSpec
from kvtest.certificates import TestAuthority
from kvtest.operator.fake_kube import FakeKube
from kvtest.operator.specs import settled_spec

WITH_TLS = settled_spec({"tls": {"client": {"secretName": "one"}, "peer": {"secretName": "peer"}}})
WITH_USER = settled_spec({"auth": {"secretName": "one"}})


def kube_with(secret: dict[str, bytes]) -> FakeKube:
    kube = FakeKube(time.time)
    data = {key: base64.b64encode(content).decode() for key, content in secret.items()}
    metadata = {"name": "one", "namespace": "apps"}
    kube.put(SECRETS, {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": data})
    return kube


async def connect(spec: EffectiveSpec, secret: dict[str, bytes]) -> None:
    connector = MemberConnector(kube_with(secret))
    try:
        await connector("apps", spec)
    finally:
        connector.close()


async def test_a_key_that_does_not_fit_its_certificate_is_reported(tmp_path: Path) -> None:
    authority = TestAuthority(tmp_path)
    old, new = authority.issue("old"), authority.issue("new")
    files = {"ca.crt": authority.ca_file.read_bytes(), "tls.crt": old.cert_file.read_bytes()}
    await connect(WITH_TLS, {**files, "tls.key": old.key_file.read_bytes()})
    with pytest.raises(MemberError, match=r"Secret one has no valid certificates, or its tls\.key"):
        await connect(WITH_TLS, {**files, "tls.key": new.key_file.read_bytes()})
    with pytest.raises(MemberError, match="Secret one has no valid certificates"):
        await connect(WITH_TLS, {**files, "ca.crt": b"no certificate", "tls.key": old.key_file.read_bytes()})
    with pytest.raises(MemberError, match=r"Secret one has no valid key in tls\.key"):
        await connect(WITH_TLS, {**files, "tls.key": b"no key"})


async def test_a_password_that_is_no_text_is_reported() -> None:
    with pytest.raises(MemberError, match="Secret one must be UTF-8"):
        await connect(WITH_USER, {"username": b"root", "password": b"\xff\xfe"})


async def test_the_key_of_a_deleted_cluster_does_not_stay_on_disk(tmp_path: Path) -> None:
    issued, now_s = TestAuthority(tmp_path).issue("root"), 0.0
    files = {"ca.crt": issued.ca_file, "tls.crt": issued.cert_file, "tls.key": issued.key_file}
    connector = MemberConnector(
        kube_with({key: one.read_bytes() for key, one in files.items()}), lambda: now_s
    )
    try:
        for spec, keys in ((WITH_TLS, 1), (settled_spec({}), 0), (WITH_TLS, 1)):
            for _ in range(3):
                now_s += 4000
                await connector("apps", spec)
            assert len(list(connector._directory.rglob("tls.key"))) == keys
    finally:
        connector.close()
