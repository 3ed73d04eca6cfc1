"""The console's fleet-wide sums for consensus, caching, balancing and rooms."""

from types import SimpleNamespace

import jsonschema
import msgspec

from agent.core.schema import response_schema
from agent.fleet.coordinator.console.components import components
from agent.fleet.coordinator.console.overview import Components
from agent.fleet.coordinator.report import decode


def agent(state="alive", region="eu", **sections):
    return SimpleNamespace(id="a", state=state, region=region, report=decode(sections))


def group(identifier, leader, term, commit):
    health = {"voters": 3, "can_lose": 1, "problems": []}
    return {"group": "main", "id": identifier, "mode": "ordered", "leader": leader, "term": term, "commit": commit, **health}


def endpoint(requests, first_byte_ms):
    return {"service": "llm", "endpoint": "10.0.0.8:80", "requests": requests, "first_byte_ms": first_byte_ms}


def test_reports_of_live_agents_are_summed_and_malformed_ones_ignored():
    rooms = {"rooms": 1, "participants": 2, "updates": 3}
    summed = components(
        [
            agent(consensus=[group("a", "new", 3, 8)], caching={"responses": {"l1": 5}}, balancing=[endpoint(30, 10.0)], rooms=rooms),
            agent(consensus=[group("a", "old", 2, 9)], caching={"responses": {"l1": 1, "miss": 2}}, rooms=rooms),
            agent(consensus=[group("b", "", 1, 1)], balancing=[endpoint(10, 50.0), endpoint(0, 1.0)], region="us", rooms=rooms),
            agent(consensus={"fault": True}, caching={"responses": 7}, balancing="text"),
            agent("dead", consensus=[group("a", "gone", 9, 9)], caching={"responses": {"l1": 100}}, rooms=rooms),
        ]
    )
    found = msgspec.to_builtins(summed)
    assert found == {
        "consensus": [group("a", "new", 3, 8), group("b", "", 1, 1)],
        "caching": {"responses": {"l1": 6, "miss": 2}, "objects": {}, "prefetches": {}},
        "balancing": [endpoint(40, 20.0)],
        "rooms": {"eu": {"rooms": 2, "participants": 4, "updates": 6}, "us": rooms},
    }
    jsonschema.validate(found, response_schema(Components))
