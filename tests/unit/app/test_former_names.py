"""Renamed metrics, log events and JSON fields are available under both names."""

import json

from agent.app.reference import CATALOGUE, DOCUMENT
from agent.app.registry import FEATURES
from agent.core import former_names
from agent.features.coordinator.feature import document
from agent.framework.metrics import Families
from agent.runtime.log import Logger


def test_metric_is_exported_under_both_names():
    assert former_names.METRICS.keys() <= CATALOGUE.keys() and not CATALOGUE.keys() & former_names.METRICS.values()
    families = Families(CATALOGUE)
    families.add("pilotfish_prefetch_predictions", ("web", "fetched"), 3)
    samples = {sample.name: (sample.labels["service"], sample.value) for metric in families.metrics() for sample in metric.samples}
    assert samples == dict.fromkeys(("pilotfish_prefetch_predictions_total", "pilotfish_prefetch_guesses_total"), ("web", 3))


def test_event_is_logged_under_both_names(capfd):
    Logger().info("wal_created", group="g")
    lines = map(json.loads, capfd.readouterr().err.splitlines())
    assert [(line["event"], line["group"]) for line in lines] == [("wal_made", "g"), ("wal_created", "g")]


def test_fields_are_copied_only_at_their_path():
    response = {"of": [{"of": 1}], "regions": {"of": {"of": 2}, "eu": None}}
    former_names.add_plain_fields(response, {"regions.*.of": "total"})
    assert response == {"of": [{"of": 1}], "regions": {"of": {"of": 2, "total": 2}, "eu": None}}


def test_every_former_field_exists_and_its_new_name_is_described():
    for described, fields in ((DOCUMENT, former_names.ADMIN_FIELDS), (document(FEATURES), former_names.COORDINATOR_FIELDS)):
        for route, renamed in fields.items():
            for path, new in renamed.items() if route != "/why" else ():  # its steps have no fixed fields
                assert '"probe"' in json.dumps(former_names.with_plain_fields(described, {route: {path: "probe"}})), (route, path)
                assert f'"{new}"' in json.dumps(described)
