"""A backup travels over HTTPS with the coordinator's workload certificate."""

import argparse

import pytest
import yaml
from msgspec.structs import asdict

from agent.app.settings import ConfigError, parse
from agent.cli.commands import backup
from tests.harness.access import STATE, token
from tests.harness.agent import AgentProcess
from tests.harness.net.certificate_authority import Authority
from tests.harness.wait import wait_until

SERVER = "spiffe://example.org/coordinator"
COORDINATOR = {
    "listen": "127.0.0.1:0",
    "identity_listen": "127.0.0.1:0",
    "agents": {"bind": "127.0.0.1:0"},
    "tokens": [token("ops", "admin")],
}


def test_the_client_checks_the_identity_and_the_listener_follows_a_renewal(tmp_path, monkeypatch, capsys):
    files = Authority().write(tmp_path / "identity", SERVER)
    identity = asdict(files) | {"trust_domain": "example.org"}
    parser = argparse.ArgumentParser()
    backup.add_arguments(parser)

    def save(url, server=SERVER, secret="ops"):
        monkeypatch.setenv("PILOTFISH_TOKEN", secret)
        options = [f"--coordinator={url}", f"--authorities={files.authorities}", f"--server-id={server}"]
        backup.run(parser.parse_args(["save", str(tmp_path / "file"), *options]))
        return "".join(capsys.readouterr())

    with AgentProcess({**STATE, "identity": identity, "coordinator": COORDINATOR}) as agent:
        url = f"https://{agent.addresses['coordinator_identity'][0]}"
        wait_until(lambda: save(url).startswith("saved"), "a backup")
        assert "needs the role admin" in save(url, secret="")
        assert "expected spiffe://example.org/other" in save(url, "spiffe://example.org/other")
        assert "needs https://" in save(f"http://{agent.addresses['coordinator'][0]}")
        Authority("next").write(tmp_path / "identity", SERVER)
        wait_until(lambda: save(url).startswith("saved"), "a backup under the new CA")


@pytest.mark.parametrize(
    ("settings", "problem"),
    [
        ({}, "needs the `identity` section"),
        ({"identity_listen": "unix:/api"}, "expected host:port"),
        ({"identity_listen": "0.0.0.0:15045", "anonymous": "admin"}, "expected viewer or nothing"),
    ],
)
def test_unusable_settings_are_refused(settings, problem):
    with pytest.raises(ConfigError, match=problem):
        parse(yaml.safe_dump({**STATE, "coordinator": COORDINATOR | settings}), {})
