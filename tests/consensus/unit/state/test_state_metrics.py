from prometheus_client.parser import text_string_to_metric_families

from agent.app.reference import CATALOGUE
from agent.features.api.metrics import api_metrics
from agent.features.consensus.state_metrics import state_metrics
from agent.framework.metrics import Families
from tests.harness.state.threaded_api import StateRig


def test_metrics_are_complete_and_match_the_state(rig: StateRig) -> None:
    rig.ask("PUT", "/v1/kv/key", b"value")
    rig.ask("GET", "/v1/kv/key")
    rig.ask("GET", "/v1/kv/none")
    rig.json("POST", "/v1/locks/l", {"ttl": "10s"})

    def scrape() -> Families:
        families = Families(CATALOGUE)
        api_metrics(families, rig.server)
        state_metrics(families, rig.api)
        return families

    metrics = text_string_to_metric_families(rig.run(scrape).text())
    found = {(sample.name, *sample.labels.values()): sample.value for metric in metrics for sample in metric.samples}
    names = {name for name, *_ in found}
    expected = {name for name in CATALOGUE if name.startswith(("pilotfish_state_", "pilotfish_api_"))}
    assert {name.removesuffix("_total") for name in names} == expected
    assert found[("pilotfish_api_requests_total", "GET /v1/kv/{name}")] == 2
    assert found[("pilotfish_api_errors_total", "not_found")] == 1
    assert found[("pilotfish_state_reads_total",)] == 2
    assert found[("pilotfish_state_keys",)] == found[("pilotfish_state_locks",)] == found[("pilotfish_state_revision",)] == 1
    assert found[("pilotfish_state_bytes",)] == 8 and found[("pilotfish_state_leases",)] == 2
