"""A person has put their own authority into the operator's Secret."""

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from kvoperator.base.certificates import is_issued_by
from kvtest import pki
from kvtest.operator.accounts import read_secret, set_secret
from kvtest.operator.mistakes import settled, turns
from kvtest.operator.tls import content


@pytest.mark.parametrize("can_sign", [True, False])
async def test_it_is_never_overwritten(can_sign: bool) -> None:
    world = await settled(1, tls={"managed": True})
    key = ec.generate_private_key(ec.SECP256R1()) if can_sign else rsa.generate_private_key(65537, 2048)
    own = pki.authority(key=key, days=(-9000, 900))  # past the age at which the operator replaces its own
    set_secret(world, "demo-client-ca", {"tls.crt": own.pem.decode(), "tls.key": own.key_pem().decode()})
    before = read_secret(world, "demo-client-ca")
    await turns(world, 10, seconds=200)
    assert is_issued_by(content(world, "demo-server-tls")["tls.crt"], own.pem) == can_sign
    assert world.condition("CertificatesIssued")["reason"] == ("Issued" if can_sign else "OwnAuthority")
    world.change_spec({"tls": {"managed": True, "authorityGeneration": 1}})
    await turns(world, 10, seconds=200)
    assert world.condition("Ready")["reason"] == "OwnAuthority"
    assert read_secret(world, "demo-client-ca") == before
