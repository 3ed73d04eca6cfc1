"""On OpenSSL 3.5 or later, sidecars agree on a hybrid post-quantum key exchange."""

import contextlib
import os
import socket
import ssl
import subprocess
import sys
import sysconfig
import threading

import pytest

from tests.harness.agent import AgentProcess, build_directory
from tests.harness.net.certificate_authority import Authority
from tests.harness.programs import require_slow_program
from tests.harness.proxy.sidecars import CLIENT, SERVER, identity
from tests.harness.proxy.tcp_server import connect, echo, exchange, tcp_server

pytestmark = pytest.mark.slow
HYBRID_KEY_SHARE = bytes.fromhex("0033 0464 11ec 0460")
"""A ServerHello's key_share extension for X25519MLKEM768, with 1,120 bytes of key exchange."""


def modern_python():
    """`AgentProcess` options that run this environment's packages on a Python with OpenSSL 3.5 or later."""
    if ssl.OPENSSL_VERSION_INFO >= (3, 5):
        return {}
    python = require_slow_program(f"bin/python{sysconfig.get_python_version()}")
    packages = [path for path in sys.path if path.endswith(("-packages", "sdk"))]  # not the standard library, which has the old _ssl
    return {"wrapper": ("sh", "-c", 'shift; exec "$0" "$@"', str(python)), "environ": {"PYTHONPATH": os.pathsep.join(packages)}}


def test_handshake_uses_x25519mlkem768(tmp_path):
    authority, options, from_server = Authority(), modern_python(), bytearray()

    def copy(source, target, record):
        while data := source.recv(65_536):
            record += data
            target.sendall(data)
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_WR)

    def tap(near):
        with connect(server.addresses["ingress"][0]) as far:
            upload = threading.Thread(target=copy, args=(near, far, bytearray()), daemon=True)
            upload.start()
            copy(far, near, from_server)
            upload.join()

    with tcp_server(echo) as app, tcp_server(tap) as tapped:
        inbound = {"listen": {"ingress": "127.0.0.1:0"}, "application": {"endpoints": [app], "protocol": "tcp"}}
        outbound = {"listen": {"tcp": {"app": "127.0.0.1:0"}}, "services": {"app": {"endpoints": [tapped], "identity": SERVER}}}
        with (
            AgentProcess({**inbound, "identity": identity(authority, tmp_path / "server", SERVER)}, **options) as server,
            AgentProcess({**outbound, "identity": identity(authority, tmp_path / "client", CLIENT)}, **options) as client,
        ):
            assert exchange(client.addresses["tcp:app"][0], b"confidential") == b"confidential"
            doctor = [sys.executable, "-m", "agent", "doctor", "--admin", server.addresses["admin"]]
            report = subprocess.run(doctor, cwd=build_directory(), capture_output=True, text=True, check=False).stdout
    assert HYBRID_KEY_SHARE in from_server
    assert b"confidential" not in from_server
    assert "post-quantum key exchange: X25519MLKEM768" in report
