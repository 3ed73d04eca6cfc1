"""Two releases of the chart stand for two regions."""

import json

from tests.harness.cluster.mesh import KEY
from tests.kubernetes.control_plane import HELM_3
from tests.kubernetes.manifests import IDLE, SERVER, call, deployment, output, service

GATEWAYS = {
    "eu": {"address": "pilotfish-gateway-link.pilotfish.svc:7960"},
    "us": {"address": "us-pilotfish-gateway-link.pilotfish.svc:7960", "bandwidth": 10_000_000},
}
COORDINATOR = {"enabled": True, "replicas": 1, "anonymous": "viewer", "persistence": {"enabled": False}}


def test_gateways_carry_requests_and_reload_new_tunnels(cluster, node, install, tmp_path):
    def values(region, **gateway):
        gateway |= {"enabled": True, "keysSecret": "gateway-keys", "gateways": GATEWAYS, "service": {"type": "ClusterIP"}}
        gateway["tunnelsFrom"] = [{"namespaceSelector": {}, "podSelector": {"matchLabels": {"app": "player"}}}]
        coordinator = COORDINATOR | {"enabled": region == "eu"}
        path = tmp_path / "values.json"
        path.write_text(json.dumps({"region": region, "injector": {"enabled": False}, "coordinator": coordinator, "gateway": gateway}))
        return f"--values {path}"

    cluster.apply({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "pilotfish"}})
    cluster.kubectl(f'-n pilotfish create secret generic gateway-keys --from-literal=keyring.json=["{KEY}"]')
    cluster.apply(service("chat", "chat"), *deployment("chat", SERVER), *deployment("player", IDLE))
    install(values("eu"))
    cluster.helm(f"install us CHART --wait {values('us', exports={'chat': {'address': 'chat.default.svc:80'}})}", HELM_3)
    try:
        (gateway,), (head,) = node.pods("pilotfish", "pilotfish-gateway"), node.pods("pilotfish", "pilotfish-coordinator")
        cluster.helm(f"upgrade pilotfish CHART --wait {values('eu', tunnels={'chat': {'port': 7001, 'region': 'us'}})}")
        updated = cluster.get("/api/v1/namespaces/pilotfish/configmaps/pilotfish-gateway")["data"]["gateway.yaml"]
        (gateway.folder / "volumes/config/gateway.yaml").write_text(updated)  # as the kubelet does
        cluster.rolled_out("default", "chat", "player")
        (player,) = node.pods("default", "player-")
        cluster.wait(lambda: call(player, "post", "http://pilotfish-gateway.pilotfish.svc:7001/")[0].get("pod"), "a response from us")
        assert not gateway.deleted.is_set()
        assert "direct" in output(gateway, "gateway", "pilotfish", "network")
        cluster.wait(lambda: "chat" in output(head, "coordinator", "curl", "-sf", "http://127.0.0.1:15040/v1/network"), "the report")
    finally:
        cluster.helm("uninstall us", HELM_3)
