"""Detection of Service addresses that are translated inside `connect`."""

import socket

import pytest

from agent.cli.doctor.collect import translated_address


@pytest.mark.parametrize(("service", "expected"), [("127.0.0.1", ""), ("0.0.0.0", "127.0.0.1"), ("not an address", "")])
def test_a_translation_inside_connect_is_seen(service, expected):
    """Linux replaces 0.0.0.0 with the loopback address there, as Cilium replaces a Service's address with a pod's."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        environ = {"KUBERNETES_SERVICE_HOST": service, "KUBERNETES_SERVICE_PORT": str(server.getsockname()[1])}
        assert translated_address(environ) == expected


def test_nothing_is_probed_outside_kubernetes():
    assert translated_address({}) == ""
