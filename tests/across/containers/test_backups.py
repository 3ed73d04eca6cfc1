"""The chart's backup, erasure and restore jobs with the production values, and PostgreSQL under strict mTLS."""

import pytest

from tests.across.containers import region
from tests.across.containers.cluster import FULL, TIMEOUT, apply, await_rollouts, create_secret, new_cluster, pod, service
from tests.across.containers.region import IDLE, STORES, printing
from tests.across.containers.shell import attempt, build, eventually, run

KUBECTL = "kubectl --namespace pilotfish"
IN_DATABASE = "kubectl --namespace meshed exec -i db -c app --"
IN_GAME = "kubectl --namespace games exec -i game -c app -- python -"
URL = "postgresql://app:secret@db.meshed.svc/app"
VALUES = {
    "access": {"audit": {"requests": "all"}},
    "backup": {"erasuresSchedule": "0 0 29 2 *"},
    "platform": {"persistence": {"audit": False}},  # as in 0.6, the StatefulSet starts without claims
}
JOURNAL = f"{KUBECTL} exec pilotfish-data-0 -- pilotfish audit user ann /var/lib/pilotfish/audit"


def in_game(expression):
    return run(IN_GAME, printing(expression)).strip()


def history_of(user):
    return f"[message.content for message in sidecar.persona('mira').history('{user}/inn')]"


def finish(job):
    run(f"{KUBECTL} wait job/{job} --for condition=complete {TIMEOUT}")
    return run(f"{KUBECTL} logs job/{job}")


@pytest.fixture(scope="module", autouse=True)
def _region():
    build("full", "stores")
    with new_cluster("backups", FULL, *STORES):
        region.start_stores()
        region.install(VALUES)
        region.create_tables()
        region.create_injected_namespace("meshed")  # only now can the injector give the database a sidecar
        apply("meshed", pod("db", region.postgres_container()), service("db", 5432, 5432))
        eventually(f"{IN_DATABASE} pg_isready --host 127.0.0.1")
        create_secret("meshed-documents", "pilotfish", url=URL)
        region.upgrade({"platform": {"postgresSecret": "meshed-documents", "documentsMovedTo": "postgres", "persistence": {"audit": True}}})
        region.create_injected_namespace("games")
        run("kubectl --namespace games create serviceaccount game")
        apply("games", pod("game", IDLE, serviceAccountName="game"))
        eventually(IN_GAME, stdin=printing(history_of("nobody")))
        yield


def test_the_database_refuses_a_pod_without_a_certificate():
    assert attempt(f"kubectl --namespace stores exec db -- psql {URL} --command 'SELECT 1'").returncode != 0


def test_an_upgrade_keeps_the_statefulset_and_a_recreated_one_gets_claims():
    warning = "platform.persistence.audit has no effect yet"
    assert warning in run("helm --namespace pilotfish get notes pilotfish")
    run(f"{KUBECTL} delete statefulset pilotfish-data --cascade=orphan")
    assert warning not in run("helm --namespace pilotfish upgrade pilotfish charts/pilotfish --reuse-values")
    run(f"{KUBECTL} delete pod pilotfish-data-0")
    eventually(f"{KUBECTL} get pvc data-pilotfish-data-0", "Bound")
    await_rollouts("pilotfish")
    eventually(IN_GAME, stdin=printing(history_of("nobody")))


def test_an_erasure_and_the_audit_outlast_a_restore():
    for user in ("ann", "bob"):
        in_game(f"sidecar.persona('mira').add_message('{user}/inn', '{user}', 'Hello')")
    _, log = region.save_backup()
    assert "saved /var/lib/backups/" in log
    dump = run(f"{IN_DATABASE} pg_dump --username app --clean app")
    assert in_game("sidecar.documents.erase('ann', wait_s=60).complete") == "True"
    run(f"{KUBECTL} create job list --from cronjob/pilotfish-erasures-platform")
    assert "erased subjects: 1" in finish("list")

    run(f"{KUBECTL} scale statefulset pilotfish-data --replicas 0")
    run(f"{KUBECTL} wait --for delete pod/pilotfish-data-0 {TIMEOUT}")
    run(f"{IN_DATABASE} psql --quiet --username app app", dump)
    values = run("helm --namespace pilotfish get values pilotfish --output json")
    restore = "--set backup.restoreFile=erasures.jsonl,backup.restoreApplication=platform -s templates/backup/restore.yaml"
    run(f"helm --namespace pilotfish template pilotfish charts/pilotfish --values - {restore} | kubectl create -f -", values)
    assert "erasures since the backup, now applied: 1" in finish("pilotfish-restore")
    run(f"{KUBECTL} scale statefulset pilotfish-data --replicas 1")
    await_rollouts("pilotfish")

    eventually(IN_GAME, "Hello", stdin=printing(history_of("bob")))
    assert in_game(history_of("ann")) == "[]"
    assert "DELETE /v1/subjects/" in run(JOURNAL)
