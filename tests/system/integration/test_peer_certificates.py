"""Members accept each other by certificate, and notice changes of the files while they run."""

import asyncio
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest
from kvnode.config.settings import TlsConfig
from kvnode.transport.handshake import RefusedError
from kvnode.transport.peers import ask_cluster
from kvtest.certificates import TestAuthority
from kvtest.ports import free_port
from kvtest.processes import ClusterProcesses, MemberFiles, MemberProcess
from kvtest.waiting import DEADLINE_S, wait_until

pytestmark = pytest.mark.costly

MakeCluster = Callable[..., ClusterProcesses]


@pytest.fixture
def authority(tmp_path: Path) -> TestAuthority:
    return TestAuthority(tmp_path / "authority")


def secure(trio: ClusterProcesses, certificates: dict[str, MemberFiles], **flags: Path | str) -> None:
    """Give each member its own certificate for peers. Clients still connect without TLS."""
    for member in trio:
        member.peer_url = member.peer_url.replace("http:", "https:")
    for member in trio:
        files = certificates[member.name]
        member.flags |= {
            "listen-peer-urls": member.peer_url,
            "initial-advertise-peer-urls": member.peer_url,
            "initial-cluster": ",".join(f"{each.name}={each.peer_url}" for each in trio),
            "peer-cert-file": str(files.cert_file),
            "peer-key-file": str(files.key_file),
            "peer-trusted-ca-file": str(files.ca_file),
            "peer-client-cert-auth": "true",
            **{flag.replace("_", "-"): str(value) for flag, value in flags.items()},
        }


def stays_out(trio: ClusterProcesses, member: MemberProcess, reason: str) -> None:
    others = [other for other in trio if other is not member]
    wait_until(lambda: any(reason in other.log_text for other in others), what=f"a member logs: {reason}")
    assert member.http_get("/readyz", timeout_s=DEADLINE_S)[0] == 503
    for other in others:
        other.wait_serving()


def has_logged_revocation(member: MemberProcess, message: str) -> bool:
    return any(message in line and " revoked" in line for line in member.log_text.splitlines())


@pytest.mark.impatient
def test_a_member_whose_certificate_was_revoked_is_refused(
    cluster: MakeCluster, authority: TestAuthority
) -> None:
    trio = cluster(3, is_started=False)
    certificates = {member.name: authority.issue(member.name) for member in trio}
    secure(trio, certificates, peer_crl_file=authority.revoke())
    trio.start()
    revoked = trio[2]
    authority.revoke(certificates[revoked.name])
    for other in trio[0], trio[1]:
        for line in "rejected connection on peer endpoint", "failed handshake with peer":
            wait_until(partial(has_logged_revocation, other, line), what=f"{other.name} logs: {line}")
    wait_until(
        lambda: revoked.http_get("/readyz", timeout_s=DEADLINE_S)[0] == 503, what="the member is cut off"
    )
    revoked.kill()
    revoked.start()
    revoked.wait_listening()
    stays_out(trio, revoked, " revoked")
    authority.revoke()
    revoked.wait_serving()


@pytest.mark.parametrize("is_checked", [True, False])
def test_a_certificate_is_valid_only_for_the_addresses_that_it_names(
    cluster: MakeCluster, authority: TestAuthority, is_checked: bool
) -> None:
    trio = cluster(3, is_started=False)
    certificates = {member.name: authority.issue(member.name) for member in trio}
    secure(trio, certificates, peer_skip_client_san_verification=str(not is_checked).lower())
    elsewhere = authority.issue("elsewhere", hosts=["10.99.99.99", "elsewhere.invalid"])
    stranger = trio[2]
    stranger.flags["peer-client-cert-file"] = str(elsewhere.cert_file)
    stranger.flags["peer-client-key-file"] = str(elsewhere.key_file)
    for member in trio:
        member.start()
    if is_checked:
        stranger.wait_listening()
        stays_out(trio, stranger, "127.0.0.1 does not match any of the certificate's names")
    else:
        for member in trio:
            member.wait_serving()


def test_only_members_with_an_allowed_name_are_accepted(
    cluster: MakeCluster, authority: TestAuthority
) -> None:
    trio = cluster(3, is_started=False)
    certificates = {member.name: authority.issue(member.name) for member in trio}
    secure(trio, certificates, peer_cert_allowed_cn="m1,m2")
    for member in trio:
        member.start()
    trio[2].wait_listening()
    stays_out(trio, trio[2], "common name ['m3'] is not allowed")


def test_members_that_check_names_refuse_client_certificates(
    cluster: MakeCluster, authority: TestAuthority, tmp_path: Path
) -> None:
    trio = cluster(3, is_started=False)
    member, client = authority.issue("member"), authority.issue("client")
    own_authority = TestAuthority(tmp_path / "clients", "clients").issue("member")
    secure(trio, dict.fromkeys(("m1", "m2", "m3"), member))
    named, trusting, separate = trio
    named.flags["peer-cert-allowed-cn"] = "member"
    for each in trio:
        files = own_authority if each is separate else member
        each.flags |= {
            "listen-client-urls": f"{each.client_url},https://127.0.0.1:{free_port()}",
            "cert-file": str(files.cert_file),
            "key-file": str(files.key_file),
            "trusted-ca-file": str(files.ca_file),
            "client-cert-auth": "true",
        }
    trio.start()
    warning = "anyone with a client certificate can act as a member"
    assert [each.log_text.count(warning) for each in trio] == [0, 1, 0]

    async def ask(each: MemberProcess) -> dict[str, object]:
        tls = TlsConfig(cert_file=client.cert_file, key_file=client.key_file, trusted_ca_file=client.ca_file)
        return await ask_cluster(each.peer_url, tls, 5.0)

    with pytest.raises(RefusedError, match="common name"):
        asyncio.run(ask(named))
    assert len(asyncio.run(ask(trusting))["members"]) == 3  # what the warning is about


def test_members_use_new_certificates_without_a_restart(
    cluster: MakeCluster, authority: TestAuthority, tmp_path: Path
) -> None:
    trio = cluster(3, is_started=False)
    certificates = {member.name: authority.issue(member.name) for member in trio}
    secure(trio, certificates)
    trio.start()
    successor = TestAuthority(tmp_path / "successor", "successor")
    for name, files in certificates.items():
        new = successor.issue(name)
        files.cert_file.write_bytes(new.cert_file.read_bytes())
        files.key_file.write_bytes(new.key_file.read_bytes())
    authority.ca_file.write_bytes(successor.ca_file.read_bytes())
    # A restarted member knows only the new authority, and has a certificate only from that one.
    trio[2].restart()
    for member in trio:
        assert member.http_get("/readyz")[0] == 200
