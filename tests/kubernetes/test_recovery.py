"""Recovery through the real Eviction API, with the chart's permissions."""

import json

from tests.kubernetes.manifests import IDLE, SERVER, deployment, load, names, output, served_by, service

COORDINATOR = {
    "enabled": True,
    "replicas": 1,
    "anonymous": "viewer",
    "persistence": {"enabled": False},
    "recovery": {"namespaces": ["games"]},
    "config": {"coordinator": {"recovery": {"mode": "evict"}, "insights": {"interval": "500ms"}}},
}
BUDGET = {
    "apiVersion": "policy/v1",
    "kind": "PodDisruptionBudget",
    "metadata": {"name": "api"},
    "spec": {"minAvailable": 2, "selector": {"matchLabels": {"app": "api"}}},
}


def test_a_failing_pod_is_replaced_once_its_budget_allows(cluster, node, install, tmp_path):
    injector = {"replicas": 1, "agentConfig": {"insights": {"interval": "500ms"}}}
    (tmp_path / "values.json").write_text(
        json.dumps({"coordinator": COORDINATOR, "injector": injector, "fleet": {"namespaces": ["games"]}})
    )
    cluster.namespace("games")
    install(f"--values {tmp_path}/values.json")
    cluster.wait(lambda: cluster.admit("games")["spec"].get("initContainers"), "injection")
    api = deployment("api", SERVER, 2, {"service": "api", "mode": "transparent", "inbound-port": "8080"})
    cluster.apply(service("api", "api"), BUDGET, *api, *deployment("web", IDLE, annotations={"service": "web"}), namespace="games")
    cluster.apply(*deployment("plain", IDLE, annotations={"inject": "false"}), namespace="games")
    cluster.rolled_out("games", "api", "web", "plain")
    (failing, healthy), (web,) = node.pods("games", "api-"), node.pods("games", "web-")
    (head,) = node.pods("pilotfish", "pilotfish-coordinator")

    def coordinator(path):
        return json.loads(output(head, "coordinator", "curl", "-sf", f"http://127.0.0.1:15040/v1/{path}"))

    with load(web, "post", "http://api/") as results, load(node.pods("games", "plain-")[0], "connect", "http://api/") as without_sidecar:
        for pod, used in ((healthy, 1), (failing, 20)):
            body = json.dumps({"ai": 0.1, "metrics": {"pool": used, "pool_limit": 20}, "ttl": 300})
            output(pod, "app", "curl", "-sf", "--json", body, "http://127.0.0.1:15020/load")
        cluster.wait(lambda: any("disruption budget" in row["reason"] for row in coordinator("recoveries")), "the budget to block")
        cluster.apply({**BUDGET, "spec": {**BUDGET["spec"], "minAvailable": 1}}, namespace="games")
        cluster.wait(lambda: coordinator("recoveries")[0]["phase"] == "done", "the replacement")
    assert served_by(results + without_sidecar) >= names([failing, healthy])
    assert failing.deleted.is_set() and not healthy.deleted.is_set()
    assert [(edge["caller"], edge["callee"]) for edge in coordinator("insights")["map"]] == [("web", "api")]
