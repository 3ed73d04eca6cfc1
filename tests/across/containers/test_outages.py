"""A player keeps talking through an upgrade and through failures. The tests share one cluster, and run in order."""

import json

import pytest

from tests.across.containers import cluster
from tests.across.containers.cluster import FULL, GAME, GAME_VALUES, RESTRICTED, SLIM, TIMEOUT, await_rollouts, restart_counts
from tests.across.containers.game import MANIFEST, Player, deploy_game
from tests.across.containers.shell import attempt, build, control_node, eventually, run


@pytest.fixture(scope="module")
def player():
    version = "0.9.0"
    source = f"/state/release-{version}"
    released_agent = f"registry.example/released:{version}"
    released_game = f"registry.example/roleplay:{version}"
    build("full", "slim", "game", f"release-{version}", f"game-{version}")
    with cluster.new_cluster(f"upgrade-from-{version}", FULL, SLIM, GAME, released_agent, released_game):
        run("kubectl create namespace pilotfish")
        cluster.create_keyring()
        values = f"--values {GAME_VALUES} --values /state/k8s/values.json --set region=eu,image.repository=registry.example/released"
        run(f"cd {source} && helm --namespace pilotfish install pilotfish charts/pilotfish --wait {TIMEOUT} {values}")
        manifest = run(f"cat {source}/examples/roleplay/deploy/app.yaml")
        deploy_game(manifest, released_game)
        player = Player()
        player.start()
        try:
            player.assert_plays_and_has_lost_nothing()
            yield player
        finally:
            player.stopping.set()
            player.join()


def test_upgrade_into_a_restricted_namespace(player):
    values = {
        "image": {"repository": cluster.REPOSITORY, "tag": "local", "sidecar": SLIM},
        "nodePlugin": {"enabled": True},
        "coordinator": {"scaling": {"externalMetrics": {"enabled": True}}},
    }
    run(f"helm --namespace pilotfish upgrade pilotfish charts/pilotfish --reuse-values --wait {TIMEOUT} --values -", json.dumps(values))
    player.assert_plays_and_has_lost_nothing()  # through the old sidecar
    assert restart_counts() == {}
    run(f"kubectl label namespace tavern {RESTRICTED}")
    deploy_game(MANIFEST, GAME)
    eventually("! kubectl --namespace tavern get pods --output yaml | grep NET_ADMIN")
    player.assert_plays_and_has_lost_nothing()
    assert restart_counts() == {}


def test_the_api_server_reaches_the_metrics_api_under_its_own_client_name(player):
    eventually("kubectl get --raw /apis/external.metrics.k8s.io/v1beta1", "pilotfish_replicas")
    spec = json.loads(run("kubectl get apiservice v1beta1.external.metrics.k8s.io --output json"))["spec"]
    assert spec["caBundle"] and not spec.get("insecureSkipTLSVerify")


def test_a_deleted_data_pod_returns_without_a_coordinator(player):
    run("kubectl --namespace pilotfish scale statefulset pilotfish-coordinator --replicas 0")
    run(f"kubectl --namespace pilotfish wait pod/pilotfish-coordinator-0 --for delete {TIMEOUT}")
    run("kubectl --namespace pilotfish delete pod pilotfish-data-0")
    player.assert_plays_and_has_lost_nothing()
    run("kubectl --namespace pilotfish scale statefulset pilotfish-coordinator --replicas 1")
    await_rollouts("pilotfish")
    assert restart_counts() == {}


def select_nodes_for_the_plugin(system):
    patch = json.dumps({"spec": {"template": {"spec": {"nodeSelector": {"kubernetes.io/os": system}}}}})
    run(f"kubectl --namespace kube-system patch daemonset pilotfish-node --patch '{patch}'")


def test_a_new_pod_waits_for_a_missing_node_plugin(player):
    select_nodes_for_the_plugin("none")
    eventually("kubectl --namespace kube-system get pods 2>&1", "No resources found")
    run("kubectl --namespace tavern delete pods --all")
    eventually("kubectl --namespace tavern logs deployment/roleplay -c pilotfish-redirect", "waiting for the node plugin")
    assert "Init:0/2" in run("kubectl --namespace tavern get pods")
    select_nodes_for_the_plugin("linux")
    player.assert_plays_and_has_lost_nothing()
    assert restart_counts() == {}


def test_a_power_cut_restarts_each_container_once(player):
    control_node("power-cut")
    run("tests/across/containers/node/cluster.sh")
    player.assert_plays_and_has_lost_nothing()
    await_rollouts("pilotfish")
    assert set(restart_counts().values()) == {1}
    address = run("kubectl --namespace tavern get pods --output jsonpath={.items[0].status.podIP}")
    assert attempt(f"curl --max-time 30 http://{address}:8080/").returncode in (52, 56)  # closed or reset, for lack of mTLS
