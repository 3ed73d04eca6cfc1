"""Where the SDK looks for the local agent."""

import socket
from pathlib import Path

import pytest

from pilotfish import AgentUnreachable, Sidecar, address
from pilotfish.address import find_admin, find_api


def test_address_precedence_is_argument_environment_socket_default(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    place = tmp_path / "api.sock"
    monkeypatch.setattr(address, "API_SOCKET", str(place))
    assert find_api(None, {}).base == "http://127.0.0.1:15030"
    assert "default" in find_api(None, {}).source and "$PILOTFISH_API" in find_api(None, {}).source
    with socket.socket(socket.AF_UNIX) as listening:
        listening.bind(str(place))
        assert find_api(None, {}).socket == str(place)
        assert find_api(None, {"PILOTFISH_API": "10.0.0.1:80"}).base == "http://10.0.0.1:80"
        assert find_api("unix:/x", {"PILOTFISH_API": "10.0.0.1:80"}).socket == "/x"
    assert find_admin(None, {"PILOTFISH_API": "10.0.0.1:80"}).base == "http://127.0.0.1:15020"
    assert find_admin(None, {"PILOTFISH_ADMIN": "unix:///run/a.sock"}).socket == "/run/a.sock"


@pytest.mark.parametrize("text", ["http://[::1]:80/", "[::1]:80", "localhost:15030", "http://agent:1"])
def test_addresses(text: str) -> None:
    assert find_api(text).base == "http://" + text.removeprefix("http://").rstrip("/")


@pytest.mark.parametrize(
    "text", ["agent", "agent:", ":80", "agent:0", "agent:65536", "ftp://agent:80", "http://agent:80/path", "unix:x", "a:b"]
)
def test_invalid_address_reports_the_expected_form(text: str) -> None:
    with pytest.raises(ValueError, match=r"the argument: found .*expected"):
        find_api(text)


def test_closed_default_port_names_the_sections_that_open_it(monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        default = f"127.0.0.1:{closed.getsockname()[1]}"
        monkeypatch.setattr(address, "API_DEFAULT", default)
        with Sidecar(default, timeout_s=0.1) as sidecar, pytest.raises(AgentUnreachable, match="`documents:`"):
            sidecar.persona("mira").history("tavern")
