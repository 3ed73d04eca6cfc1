"""The backup CronJob and restore Job, as Helm renders them."""

import argparse

import pytest
import yaml

from agent.app.settings import parse
from agent.cli.commands import backup
from agent.fleet.injector.config import InjectorConfig
from agent.fleet.injector.pod import BadPod, inject
from tests.harness.kubernetes.chart import CHART, helm, rendered

BACKUP = {"enabled": True, "existingClaim": "backups", "tokenSecret": "token"}
PRODUCTION = yaml.safe_load((CHART / "examples/production.yaml").read_text())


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
    assert str(arguments(pod).file) == "/var/lib/backups/x"
    coordinator = specs["StatefulSet", "pilotfish-coordinator"]["template"]["spec"]["containers"][0]
    assert all(mount in pod["spec"]["containers"][0]["volumeMounts"] for mount in coordinator["volumeMounts"])


def test_an_application_is_restored_with_its_sidecars_files():
    restore = {"pod": "game-0", "claim": "data-game-0", "config": "game", "secret": "game"}
    app = {"name": "game", "namespace": "games", "address": "https://game:15025", "existingClaim": "b", "tokenSecret": "t", "keep": 3}
    values = {"enabled": True, "applications": [{**app, "restore": restore}], "restoreFile": "x", "restoreApplication": "game"}
    specs = {item["kind"]: item["spec"] for item in rendered({"backup": values}) if item["metadata"].get("namespace") == "games"}
    save = arguments(specs["CronJob"]["jobTemplate"]["spec"]["template"])
    assert (save.admin, save.coordinator, save.keep) == ("https://game:15025", None, 3)

    annotations = {f"pilotfish.io/{name}": "game" for name in ("config", "secret", "data-volume")}
    pod = {"metadata": {"annotations": annotations}, "spec": {"containers": [{"name": "app"}]}}
    with pytest.raises(BadPod, match="expected one of the pod's volumes"):
        inject(pod, InjectorConfig())
    pod["spec"]["volumes"] = [{"name": "game"}]
    (sidecar,), job = inject(pod, InjectorConfig()).pod["spec"]["initContainers"], specs["Job"]["template"]
    mounts = {mount["mountPath"]: mount["name"] for mount in sidecar["volumeMounts"]}
    assert mounts["/var/lib/pilotfish"] == "game"
    assert mounts.keys() <= {mount["mountPath"] for mount in job["spec"]["containers"][0]["volumeMounts"]}
    assert str(arguments(job).config) == sidecar["command"][-1]


def test_a_restore_merges_the_config_map_as_the_sidecar_does():
    restore = {"pod": "game-0", "claim": "data-game-0", "config": "game"}
    app = {"name": "game", "namespace": "games", "address": "https://game:15025", "existingClaim": "b", "tokenSecret": "t"}
    backup = BACKUP | {"applications": [{**app, "restore": restore}], "restoreFile": "x", "restoreApplication": "game"}
    (job,) = (item for item in rendered(PRODUCTION | {"backup": backup}) if item["metadata"]["name"] == "pilotfish-restore")
    environ = {one["name"]: one.get("value", "") for one in job["spec"]["template"]["spec"]["containers"][0]["env"]}
    settings = parse("consensus: { group: game, data: /var/lib/pilotfish/consensus }", environ)
    assert (settings.cluster.name, settings.consensus.role) == ("pilotfish", "voter")


@pytest.mark.parametrize("missing", ["existingClaim", "tokenSecret"])
def test_incomplete_values_are_refused(missing):
    with pytest.raises(helm().HelmError, match=missing):
        rendered({"mtls": {"mode": "strict"}, "coordinator": {"enabled": True}, "backup": {**BACKUP, missing: ""}})


def test_only_the_restore_gets_the_private_key():
    key = "age1" + "q" * 58
    private = {"recipients": [key], "identitySecret": "age", "erasuresSchedule": "* * * * *", "restoreFile": "x"}
    values = {"mtls": {"mode": "strict"}, "platform": {"enabled": True}, "coordinator": {"enabled": True}, "backup": BACKUP | private}
    specs = {item["metadata"]["name"]: item["spec"] for item in rendered(values) if item["kind"] in ("CronJob", "Job")}
    for name in ("pilotfish-backup", "pilotfish-backup-platform"):
        assert arguments(specs[name]["jobTemplate"]["spec"]["template"]).recipient == [key]
    erasures = specs["pilotfish-erasures-platform"]
    assert (erasures["schedule"], arguments(erasures["jobTemplate"]["spec"]["template"]).action) == ("* * * * *", "erasures")
    assert str(arguments(specs["pilotfish-restore"]["template"]).identity) == "/etc/pilotfish-age/identity"
    assert [name for name, spec in specs.items() if "pilotfish-age" in str(spec)] == ["pilotfish-restore"]


def test_the_list_of_erasures_is_saved_from_postgresql_too(monkeypatch):
    objects = rendered(PRODUCTION | {"backup": BACKUP})
    (job,) = (item["spec"] for item in objects if item["metadata"]["name"] == "pilotfish-erasures-platform")
    pod = job["jobTemplate"]["spec"]["template"]
    (variable,) = pod["spec"]["containers"][0]["env"]
    assert variable["valueFrom"]["secretKeyRef"] == {"name": PRODUCTION["platform"]["postgresSecret"], "key": "url"}
    monkeypatch.setenv(variable["name"], "postgresql://db/game")
    assert (job["schedule"], arguments(pod).postgres) == ("*/5 * * * *", ["postgresql://db/game"])


def test_the_list_of_erasures_is_saved_from_several_servers(monkeypatch):
    servers = ["${DOCUMENTS_URL}", "postgresql://game:${PASSWORD}@second/game"]
    platform = PRODUCTION["platform"] | {"config": {"documents": {"postgres": servers}}, "extraEnv": [{"name": "PASSWORD", "value": "x"}]}
    objects = rendered(PRODUCTION | {"platform": platform, "backup": BACKUP | {"erasuresSchedule": ""}})
    (job,) = (item["spec"] for item in objects if item["metadata"]["name"] == "pilotfish-erasures-platform")
    pod = job["jobTemplate"]["spec"]["template"]
    for variable in pod["spec"]["containers"][0]["env"]:
        monkeypatch.setenv(variable["name"], variable.get("value", "postgresql://first/game"))
    assert arguments(pod).postgres == ["postgresql://first/game", "postgresql://game:x@second/game"]


@pytest.mark.parametrize(
    ("values", "scheme", "port"),
    [
        ({"mtls": {"mode": "permissive"}}, "https", 15045),
        (PRODUCTION, "https", 15045),
        (PRODUCTION | {"coordinator": {"enabled": True, "tls": {"secretName": "tls"}}}, "https", 15040),
    ],
)
def test_the_coordinators_backup_uses_any_certificate_that_they_have(values, scheme, port):
    objects = rendered({"coordinator": {"enabled": True}, "backup": BACKUP} | values)
    specs = {(item["kind"], item["metadata"]["name"]): item.get("spec") for item in objects}
    save = arguments(specs["CronJob", "pilotfish-backup"]["jobTemplate"]["spec"]["template"])
    assert save.coordinator == f"{scheme}://pilotfish-coordinator.pilotfish.svc:{port}"
    assert save.server_id == ("spiffe://cluster.local/ns/pilotfish/sa/pilotfish-coordinator" if port == 15045 else "")
    assert specs["NetworkPolicy", "pilotfish-backup"]["ingress"][0]["ports"] == [{"port": port, "protocol": "TCP"}]
    assert port in [one["port"] for one in specs["Service", "pilotfish-coordinator"]["ports"]]


def test_no_backup_travels_unencrypted():
    app = {"name": "game", "namespace": "games", "address": "http://game:15020", "existingClaim": "b", "tokenSecret": "t"}
    for values in ({"backup": BACKUP | {"applications": [app]}}, {"coordinator": {"enabled": True}, "backup": BACKUP}):
        with pytest.raises(helm().HelmError, match="would travel unencrypted"):
            rendered(values)


def test_a_job_applies_the_list_to_postgresql_with_the_data_pods_identity(monkeypatch):
    monkeypatch.setenv("DOCUMENTS_URL", "postgresql://db/game")
    objects = rendered(PRODUCTION | {"backup": BACKUP | {"restoreFile": "erasures.jsonl", "restoreApplication": "platform"}})
    (pod,) = (item["spec"]["template"] for item in objects if item["metadata"]["name"] == "pilotfish-restore")
    assert (arguments(pod).action, arguments(pod).config.name) == ("repeat-erasures", "jobs.yaml")
    assert pod["spec"]["serviceAccountName"] == "pilotfish-data"


@pytest.mark.parametrize("audit", [{}, {"audit": {"requests": "all"}}])
def test_production_values_keep_an_audit_journal_on_a_claim(audit):
    objects = rendered(PRODUCTION | {"access": PRODUCTION["access"] | audit})
    (data,) = (item["spec"] for item in objects if (item["kind"], item["metadata"]["name"]) == ("StatefulSet", "pilotfish-data"))
    assert ("volumeClaimTemplates" in data) == bool(audit)
    assert "data" not in [volume["name"] for volume in data["template"]["spec"]["volumes"]]
