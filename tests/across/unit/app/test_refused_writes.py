"""`check` names the configurations in which conditional writes are refused."""

import pytest
import yaml

from agent.cli.main import main

CLUSTER = {"bind": "127.0.0.1:7946", "plaintext": True}
PEERS = {**CLUSTER, "peers": {"bind": "127.0.0.1:7949"}}
LINKED = {**CLUSTER, "wan": {"bind": "127.0.0.1:7947"}}
CONSENSUS = {"bind": "127.0.0.1:7948", "bootstrap_expect": 3, "memory": True}
REDIS = {"nodes": ["127.0.0.1:6379"]}
DOCUMENTS = {"data": "documents"}


@pytest.mark.parametrize(
    ("sections", "remedy"),
    [
        ({"objects": {}}, ""),
        ({"objects": {}, "cluster": PEERS}, "both `consensus` and `cluster.peers`"),
        ({"objects": {}, "cluster": CLUSTER, "consensus": CONSENSUS}, "both `consensus` and `cluster.peers`"),
        ({"objects": {}, "cluster": PEERS, "consensus": CONSENSUS}, ""),
        ({"objects": {}, "cluster": CLUSTER, "tiers": {"l2": REDIS}}, ""),
        ({"objects": {"namespaces": {"own": {"tiers": []}}}, "cluster": CLUSTER, "tiers": {"l2": REDIS}}, "objects.namespaces.own"),
        ({"objects": {}, "cluster": LINKED, "tiers": {"l2": REDIS}}, "tiers.l3"),
        ({"objects": {"default": {"affinity": "local"}}, "cluster": LINKED, "tiers": {"l2": REDIS}}, ""),
        ({"documents": DOCUMENTS}, ""),
        ({"documents": DOCUMENTS, "cluster": CLUSTER}, "configure `consensus`"),
        ({"documents": DOCUMENTS, "cluster": CLUSTER, "consensus": CONSENSUS}, ""),
        ({"documents": DOCUMENTS, "cluster": LINKED, "consensus": CONSENSUS}, "`consensus.hierarchy`"),
    ],
)
def test_check_warns_with_the_remedy(sections, remedy, tmp_path, capsys):
    path = tmp_path / "pilotfish.yaml"
    path.write_text(yaml.safe_dump({"api": {"listen": "127.0.0.1:15030"}, **sections}))
    assert main(["check", str(path)]) == 0, capsys.readouterr().err
    warnings = [line for line in capsys.readouterr().err.splitlines() if "are refused" in line]
    assert [remedy in line for line in warnings] == [True] * bool(remedy)
