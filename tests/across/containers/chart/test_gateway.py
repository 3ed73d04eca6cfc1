"""Two releases of the chart stand for two regions."""

import json

from tests.across.containers.chart.kubernetes import (
    CHART,
    HELM_3,
    IMAGE,
    helm,
    kubectl,
    rolled_out,
    wait,
)
from tests.across.containers.chart.pods import IDLE, SERVER, deployment, pods, service
from tests.across.containers.cluster import TIMEOUT, apply, create_secret
from tests.harness.cluster.mesh import KEY

GATEWAYS = {
    "eu": {"address": "pilotfish-gateway-link.pilotfish.svc:7960"},
    "us": {"address": "us-pilotfish-gateway-link.pilotfish.svc:7960", "bandwidth": 10_000_000},
}
COORDINATOR = {"enabled": True, "replicas": 1, "anonymous": "viewer", "persistence": {"enabled": False}}


def values(region, **gateway):
    gateway |= {"enabled": True, "keysSecret": "gateway-keys", "gateways": GATEWAYS, "service": {"type": "ClusterIP"}}
    coordinator = COORDINATOR | {"enabled": region == "eu"}
    return {"image": IMAGE, "region": region, "injector": {"enabled": False}, "coordinator": coordinator, "gateway": gateway}


def test_gateways_carry_requests_and_reload_new_tunnels(install):
    kubectl("create namespace pilotfish")
    create_secret("gateway-keys", **{"keyring.json": json.dumps([KEY])})
    kubectl("create namespace games")
    apply("games", service("chat", "chat"), *deployment("chat", SERVER), *deployment("player", IDLE))
    us = values("us", exports={"chat": {"address": "chat.games.svc:80"}})
    helm(f"install us {CHART} --values -", HELM_3, json.dumps(us))
    install(values("eu"))
    (gateway,), (head,) = pods("pilotfish", "pilotfish-gateway"), pods("pilotfish", "pilotfish-coordinator")
    eu = values("eu", tunnels={"chat": {"port": 7001, "region": "us"}})
    helm(f"upgrade pilotfish {CHART} --wait {TIMEOUT} --values -", stdin=json.dumps(eu))
    kubectl(f"-n pilotfish annotate pod {gateway.name} refresh=now")  # or the kubelet updates the volume up to 90 s later
    rolled_out("games", "chat", "player")
    (player,) = pods("games", "player-")
    wait(lambda: player.call("post", "http://pilotfish-gateway.pilotfish.svc:7001/")[0].get("pod"), "a response from us")
    assert pods("pilotfish", "pilotfish-gateway") == [gateway]
    assert "direct" in gateway.output("pilotfish", "network")
    wait(lambda: "chat" in json.dumps(head.request(15040, "/v1/network")), "the report")
