"""Commands decode responses into the servers' types, and print JSON as it was sent."""

import json
import subprocess
import sys
import tarfile
from typing import get_type_hints

import pytest

from agent.admin.responses import Status
from agent.app.registry import FEATURES
from agent.cli.agent_status import AgentStatus
from agent.cli.main import main
from agent.framework.spec import resolve
from tests.harness.programs import ROOT
from tests.harness.proxy.upstream import Upstream, response

MEMBER = {
    "added_later": {"a": [1]},
    **dict.fromkeys(("name", "address", "region", "admin"), "a"),
    **dict.fromkeys(("health", "load", "cache", "hot")),
    "state": "alive",
    "zone": "east",
    "since_s": 3,  # the type says float
    "rtt_ms": 1.0,
    "incarnation": 2**64,
    "roles": [],
    "tags": {},
    "versions": {"gossip": 2},
}
DECISION = {"at": 5, "before": 1, "replicas": 2, "added_later": True}
SCALING = {
    **dict.fromkeys(("service", "problem", "declared_by", "overridden_by"), ""),
    **dict.fromkeys(("at", "current", "replicas"), 1),
    "apply": True,
    "policy": {},
    "history": [DECISION],
}


def serving(value):
    return Upstream(lambda _: response(json.dumps(value)))


@pytest.mark.parametrize(
    ("command", "sent", "printed"),
    [
        ("cluster members --zone east --admin", [MEMBER | {"zone": "west"}, MEMBER], [MEMBER]),
        ("scaling show web --coordinator", SCALING, SCALING),
        ("scaling history web --coordinator", SCALING, [DECISION]),
    ],
)
def test_json_keeps_unknown_fields_and_numbers(command, sent, printed, capsys):
    with serving(sent) as server:
        assert main([*command.split(), server.address, "--json"]) == 0
    assert capsys.readouterr().out == json.dumps(printed, indent=2) + "\n"


@pytest.mark.parametrize("sent", [{"other": "program"}, [{}], None])
@pytest.mark.parametrize(
    "command",
    [
        "status --admin",
        "purge --all --admin",
        "network --admin",
        "insights --admin",
        "cluster members --admin",
        "consensus status --admin",
        "objects status --api",
        "fleet status --coordinator",
        "fleet agents --coordinator",
        "rollout status --coordinator",
        "scaling show --coordinator",
        "shards show --coordinator",
        "audit show --coordinator",
        "insights --coordinator",
    ],
)
def test_another_program_is_one_error(command, sent, capsys):
    with serving(sent) as server:
        assert main([*command.split(), server.address]) == 1
    (error,) = capsys.readouterr().err.splitlines()
    assert server.address in error and "unexpected response" in error


@pytest.mark.parametrize(("command", "field"), [("documents", "replica"), ("cells", "name")])
def test_responses_through_the_sdk_are_decoded(command, field, capsys):
    with serving({}) as server:
        assert main([command, "status", "--api", server.address]) == 1
    (error,) = capsys.readouterr().err.splitlines()
    assert f"{server.address}/v1/{command}" in error and f"`{field}`" in error


def test_error_names_the_field(capsys):
    with serving([MEMBER, MEMBER | {"since_s": None}]) as server:
        assert main(["cluster", "members", "--admin", server.address]) == 1
    error = capsys.readouterr().err
    assert f"{server.address}/cluster/members" in error and "`$[1].since_s`" in error


def test_doctor_reports_what_it_can(tmp_path, capsys):
    bodies = {"/readyz": {}, "/status": {"id": 7}, "/cluster/members": [MEMBER | {"state": "dead"}]}

    def respond(request):
        return response(json.dumps(bodies[request.target])) if request.target in bodies else response("{}", status=404)

    with Upstream(respond) as server:
        assert main(["doctor", "--admin", server.address, "--json", "--bundle", str(tmp_path / "bundle")]) == 1
    problems = [finding["what"] for finding in json.loads(capsys.readouterr().out)]
    assert problems[0].startswith(f"{server.address}/status: unexpected response") and "`$.id`" in problems[0]
    assert "1 of 1 members are unreachable: a" in problems
    with tarfile.open(tmp_path / "bundle") as bundle:
        for name, path in (("status", "/status"), ("cluster-members", "/cluster/members")):
            assert bundle.extractfile(f"pilotfish-doctor/{name}.json").read().decode() == json.dumps(bodies[path], indent=1)


def test_status_type_agrees_with_the_features():
    declared = {name: kind for spec in FEATURES if spec.status_types for name, kind in resolve(spec.status_types).items()}
    assert get_type_hints(AgentStatus).items() <= (get_type_hints(Status) | declared).items()


def imported_by(*modules):
    code = f"import sys, {', '.join(f'agent.cli.{name}' for name in modules)}; print(*sys.modules)"
    return set(subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=True).stdout.split())


def test_health_check_imports_no_response_types():
    assert "agent.core.statuses" not in imported_by("main", "commands.pod", "admin_client")


def test_response_types_import_no_server():
    commands = ("status", "why", "purge", "cluster", "consensus", "network", "fleet", "rollout", "scaling", "shards", "audit", "insights")
    assert imported_by(*(f"commands.{name}" for name in commands)).isdisjoint({"asyncio", "aiohttp", "numpy", "cryptography"})
