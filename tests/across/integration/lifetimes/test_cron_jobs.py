"""The commands of the chart's CronJobs, as Helm renders them, run under traffic."""

import os
from datetime import UTC, datetime, timedelta
from functools import partial

import httpx
import pytest
import yaml
from msgspec.structs import replace

from agent.backup import erasures
from agent.cli.main import main
from agent.fleet.injector.renewal import LIFETIME
from agent.fleet.kubernetes.client import Kubernetes
from pilotfish import Sidecar
from tests.across.integration.backup.test_chart import BACKUP, PRODUCTION
from tests.across.integration.lifetimes.test_credentials import has_expired
from tests.fleet.integration.injector.test_certificate import ApiServer
from tests.harness.access import token
from tests.harness.agent import AgentProcess
from tests.harness.command import pilotfish
from tests.harness.coordinator.processes import Coordinators, ask
from tests.harness.kubernetes.chart import rendered
from tests.harness.kubernetes.injector import InjectorProcess
from tests.harness.kubernetes.mesh import Mesh
from tests.harness.net.addresses import loopback_address
from tests.harness.postgres.server import PostgresServer
from tests.harness.traffic import Traffic
from tests.harness.wait import wait_until

pytestmark = pytest.mark.slow
KEEP = 2
SCHEDULED = BACKUP | {"keep": KEEP, "erasuresSchedule": "* * * * *"}
API = {"listen": "127.0.0.1:0", "timeout": "60s"}


class CronJob:
    """A rendered job. `places` maps its mounts and addresses to local ones, and `secret` is the value of its variables."""

    def __init__(self, values, name, places=(), secret=""):
        (job,) = (item for item in rendered(values) if (item["kind"], item["metadata"]["name"]) == ("CronJob", name))
        (container,) = job["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"]
        program, *self.arguments = container["command"] + container.get("args", [])
        assert program == "pilotfish"
        assert "$(" not in str(self.arguments), "the kubelet expands only this form, and uses no shell"
        for in_pod, local in dict(places).items():
            assert in_pod in str(self.arguments)
            self.arguments = [argument.replace(in_pod, str(local)) for argument in self.arguments]
        self._variables = {variable["name"]: secret for variable in container.get("env") or ()}

    def run(self):
        done = pilotfish(*self.arguments, environ=os.environ | self._variables)
        assert done.returncode == 0, done.stderr


@pytest.fixture
def backups(tmp_path_factory):
    return tmp_path_factory.mktemp("backups")


def rotate(job, backups, section):
    """Run the job until it has deleted its first backup."""
    seen = set()
    for _ in range(KEEP + 1):
        job.run()
        seen.update(backups.glob("*.backup"))
    kept = sorted(backups.glob("*.backup"))
    assert kept == sorted(seen)[1:]
    verified = pilotfish("backup", "verify", str(kept[-1]))
    assert verified.returncode == 0 and f"\n{section}: " in verified.stdout


def writing_to(agent):
    def write(number):
        url = f"http://{agent.addresses['api'][0]}/v1/documents/notes/{number}"
        httpx.put(url, json={"n": number}, timeout=60, trust_env=False).raise_for_status()

    return Traffic(write)


def erase_and_list(agent, job, backups):
    users = ["ann", "bob"]
    with Sidecar(agent.addresses["api"][0], timeout_s=60) as sidecar:
        for count, user in enumerate(users, 1):
            sidecar.persona("mira").add_message(f"{user}/inn", user, "Hello")
            assert sidecar.documents.erase(user, wait_s=60).complete
            job.run()
            (listed,) = erasures.read_list(backups / erasures.FILE_NAME).values()
            assert sorted(erased.subject for erased in listed.erasures) == users[:count]


def test_the_platforms_backups_and_erasures_are_saved_from_sqlite(tmp_path, backups):
    values = {"mtls": {"mode": "strict"}, "platform": {"enabled": True}, "coordinator": {"enabled": True}, "backup": SCHEDULED}
    places = {"/var/lib/backups": backups, "/var/lib/pilotfish/documents": tmp_path}
    with AgentProcess({"api": API, "documents": {"data": str(tmp_path)}}) as agent, writing_to(agent):
        erase_and_list(agent, CronJob(values, "pilotfish-erasures-platform", places), backups)
        rotate(CronJob(values, "pilotfish-backup-platform", places), backups, "documents")


def test_erasures_are_saved_from_postgresql_under_strict_mtls(tmp_path, backups):
    values = PRODUCTION | {"backup": SCHEDULED}
    (files,) = (item["data"] for item in rendered(values) if "jobs.yaml" in item.get("data", ()))
    config = yaml.safe_load(files["jobs.yaml"])
    with PostgresServer() as server, Mesh(tmp_path) as mesh:
        host = loopback_address()
        mesh.register("postgres", host)
        mesh.start("postgres", {}, expose=[f"{host}:{server.port}"])
        url = server.url().replace("127.0.0.1", host)
        local = mesh.agent_config("job", {})
        config["identity"]["issuer"] = local["identity"]["issuer"]
        config["discovery"] |= local["discovery"]
        (tmp_path / "jobs.yaml").write_text(yaml.safe_dump(config))
        places = {"/var/lib/backups": backups, "/etc/pilotfish/config": tmp_path}
        with AgentProcess({"api": API, "documents": {"postgres": server.url()}}) as agent, writing_to(agent):
            erase_and_list(agent, CronJob(values, "pilotfish-erasures-platform", places, url), backups)
            assert pilotfish("backup", "erasures", str(backups), "--postgres", url).returncode == 1


def test_an_applications_backups_rotate(tmp_path, backups):
    access = {"anonymous": "admin", "tokens": [token("ops", "admin")]}
    with AgentProcess({"api": API, "documents": {"data": str(tmp_path)}, "access": access}) as agent, writing_to(agent):
        app = {"name": "game", "namespace": "games", "address": "https://game:15025", "existingClaim": "backups", "tokenSecret": "token"}
        places = {"/var/lib/backups": backups, app["address"]: f"http://{agent.addresses['admin']}"}
        job = CronJob({"backup": SCHEDULED | {"applications": [app]}}, "pilotfish-backup-game", places, "ops")
        rotate(job, backups, "documents")


def test_the_coordinators_backups_rotate(backups):
    with Coordinators("a", section={"tokens": [token("ops", "admin")]}) as group:
        address = group.agents[group.leader_name()].addresses["coordinator"][0]
        places = {"/var/lib/backups": backups, "https://pilotfish-coordinator.pilotfish.svc:15040": f"http://{address}"}
        job = CronJob(
            {"coordinator": {"enabled": True, "tls": {"secretName": "tls"}}, "backup": SCHEDULED}, "pilotfish-backup", places, "ops"
        )

        def write_policy(number):
            policy = {"max_replicas": 1 + number % 50, "metrics": [{"metric": "in_flight", "value": 1}]}
            assert ask(address, "PUT", "/v1/scaling/web", policy)[0] == 200

        with Traffic(write_policy, pause_s=0.1):
            rotate(job, backups, "state")


def test_the_weekly_job_renews_the_injectors_certificate(tmp_path, monkeypatch):
    job = CronJob({}, "pilotfish-certificate", {"pilotfish-injector-tls": "tls"})
    with ApiServer(tmp_path) as api, InjectorProcess(tmp_path) as injector:
        with_account = partial(Kubernetes, token_file=str(tmp_path / "token"), authorities=str(tmp_path / "ca.crt"))
        monkeypatch.setattr("agent.cli.commands.certificate.Kubernetes", with_account)
        api.renew(datetime.now(UTC) - LIFETIME + timedelta(seconds=30))
        first = api.certificate()
        injector.certify(first)
        wait_until(lambda: injector.ask("/healthz"), "the old certificate", interval_s=0.2)

        def review(number):
            injector.authority = api.believed()
            assert injector.review(None, operation="DELETE")["allowed"]

        with Traffic(review, pause_s=0.1) as traffic:
            assert main([*job.arguments, f"--api-server={api.url}"]) == 0
            traffic.until(lambda: api.certificate() != first, "the new Secret")
            injector.certify(replace(api.certificate(), authority=api.believed()))  # the kubelet is the last to see it
            traffic.until(lambda: has_expired(first.certificate), "the old certificate to expire")
