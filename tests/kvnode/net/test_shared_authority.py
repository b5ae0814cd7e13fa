"""Whether the peers' CAs also vouch for clients' certificates."""

import pytest
from kvnode.net.tls.files import trusts_any
from kvtest.pki import authority

ROOT, NAMESAKE = authority("root"), authority("root")
BELOW, BESIDE = authority("clients", ROOT), authority("peers", ROOT)


@pytest.mark.parametrize(
    ("peers", "clients", "is_shared"),
    [
        pytest.param(ROOT.pem, ROOT.pem, True, id="the same"),
        pytest.param(ROOT.pem, b"# ours\n" + ROOT.pem.replace(b"\n", b"\r\n"), True, id="saved on Windows"),
        pytest.param(ROOT.pem, NAMESAKE.pem + BELOW.pem, True, id="an intermediate below the peers' root"),
        pytest.param(BESIDE.pem, BELOW.pem, False, id="two intermediates"),
        pytest.param(BESIDE.pem, ROOT.pem, False, id="an intermediate below the clients' root"),
        pytest.param(NAMESAKE.pem, BELOW.pem, False, id="another root of the same name"),
        pytest.param(b"", b"", False, id="empty"),
        pytest.param(ROOT.pem, b"\x30\x82 no certificate", False, id="damaged"),
    ],
)
def test_a_client_could_act_as_a_peer(peers, clients, is_shared):
    assert trusts_any(peers, clients) is is_shared
