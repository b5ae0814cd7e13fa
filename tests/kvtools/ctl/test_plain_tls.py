"""The quick way uses private methods of `_ssl`.  They must verify servers on every supported Python.

This tests the running Python, and those whose paths KVTEST_PYTHONS lists, separated by spaces.
"""

import os
import socket
import ssl
import subprocess
import sys
import threading
from contextlib import suppress
from pathlib import Path

import pytest
from kvtest.certificates import TestAuthority
from kvtest.waiting import DEADLINE_S
from kvtools.ctl import plain

PROGRAM = f"""
import sys
from kvtools.ctl.plain_tls import TlsSocket

port, host, *options = sys.argv[1:]
connection = TlsSocket()
connection.settimeout({DEADLINE_S})
connection.connect(("127.0.0.1", int(port)))
try:
    connection.secure(host, dict(option.split("=", 1) for option in options))
except OSError as error:
    print(error)
else:
    connection.sendall(bytes(40_000))
    print(connection.recv(100), connection.recv(100), "ssl" in sys.modules)
connection.close()
"""
SERVED = "b'40000 from app' b'' False"
#: The host that is dialled, the server's certificate, and a part of the outcome.
CASES = {
    "name": ("localhost", {}, SERVED),
    "address": ("127.0.0.1", {}, SERVED),
    "wrong-name": ("other.test", {}, "Hostname mismatch"),
    "wrong-address": ("127.0.0.2", {}, "IP address mismatch"),
    "only-common-name": ("member", {"hosts": ["127.0.0.1"]}, "Hostname mismatch"),
    "expired": ("localhost", {"valid_days": -1}, "has expired"),
    "foreign-ca": ("localhost", {}, "certificate verify failed"),
    "no-http2": ("localhost", {}, "HTTP/2"),
    "unverified": ("other.test", {}, SERVED),
}


@pytest.mark.parametrize("python", [sys.executable, *os.environ.get("KVTEST_PYTHONS", "").split()])
@pytest.mark.parametrize("name", CASES)
def test_only_the_right_server_gets_data(tmp_path, python, name):
    host, certificate, outcome = CASES[name]
    ours, foreign = TestAuthority(tmp_path / "ours"), TestAuthority(tmp_path / "foreign")
    server = (foreign if name in ("foreign-ca", "unverified") else ours).issue("member", **certificate)
    client = ours.issue("app")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(server.cert_file, server.key_file)
    context.load_verify_locations(ours.ca_file)
    context.verify_mode = ssl.CERT_REQUIRED
    context.set_alpn_protocols(["http/1.1" if name == "no-http2" else "h2"])

    def serve():
        with suppress(OSError), context.wrap_socket(listener.accept()[0], server_side=True) as connection:
            caller = connection.getpeercert()["subject"][0][0][1]
            with connection.makefile("rb") as stream:
                connection.sendall(f"{len(stream.read(40_000))} from {caller}".encode())

    options = [f"cacert={ours.ca_file}", f"cert={client.cert_file}", f"key={client.key_file}"]
    options += ["insecure-skip-tls-verify=true"] * (name == "unverified")
    with socket.create_server(("127.0.0.1", 0)) as listener:
        (thread := threading.Thread(target=serve, daemon=True)).start()
        command = [python, "-S", "-Werror", "-c", PROGRAM, str(listener.getsockname()[1]), host, *options]
        assert outcome in subprocess.check_output(command, text=True, cwd=Path(plain.__file__).parents[2])
        thread.join()
