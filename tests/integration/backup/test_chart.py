"""The backup CronJob and restore Job, as Helm renders them."""

import argparse

import pytest

from agent.cli.commands import backup
from tests.harness.kubernetes.chart import helm, rendered

BACKUP = {"enabled": True, "existingClaim": "backups", "tokenSecret": "token"}


def arguments(pod):
    (container,) = pod["spec"]["containers"]
    assert {mount["name"] for mount in container["volumeMounts"]} == {volume["name"] for volume in pod["spec"]["volumes"]}
    parser = argparse.ArgumentParser()
    backup.add_arguments(parser)
    return parser.parse_args(container["command"][2:])


def test_the_jobs_reach_the_coordinator_and_its_volume():
    values = {"coordinator": {"enabled": True, "tls": {"secretName": "tls"}}, "backup": {**BACKUP, "caSecret": "ca", "restoreFile": "x"}}
    specs = {(item["kind"], item["metadata"]["name"]): item.get("spec") for item in rendered(values)}
    pod = specs["CronJob", "pilotfish-backup"]["jobTemplate"]["spec"]["template"]
    save = arguments(pod)
    assert (save.coordinator, save.keep) == ("https://pilotfish-coordinator.pilotfish.svc:15040", 48)
    allowed = specs["NetworkPolicy", "pilotfish-backup"]["ingress"][0]["from"][0]["podSelector"]["matchLabels"]
    assert allowed.items() <= pod["metadata"]["labels"].items()

    pod = specs["Job", "pilotfish-restore"]["template"]
    assert str(arguments(pod).file) == "/backups/x"
    coordinator = specs["StatefulSet", "pilotfish-coordinator"]["template"]["spec"]["containers"][0]
    assert all(mount in pod["spec"]["containers"][0]["volumeMounts"] for mount in coordinator["volumeMounts"])


@pytest.mark.parametrize("missing", ["existingClaim", "tokenSecret"])
def test_incomplete_values_are_refused(missing):
    with pytest.raises(helm().HelmError, match=missing):
        rendered({"coordinator": {"enabled": True}, "backup": {**BACKUP, missing: ""}})
