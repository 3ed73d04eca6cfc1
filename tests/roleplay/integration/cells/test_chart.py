"""The chart installs a cell from the manual's values."""

import json

import pytest
import yaml

from agent.app.settings import parse
from tests.across.integration.docs.test_examples import DOCS, blocks
from tests.fleet.integration.injector.test_chart import POD_VARIABLES, SETS
from tests.harness.kubernetes.chart import rendered
from tests.harness.kubernetes.validation import VERSIONS, problems

VALUES = SETS["production"] | yaml.safe_load(blocks(DOCS / "operations/cells.md", "yaml")[0])


def test_only_data_pods_link_cells():
    objects = {(one["kind"], one["metadata"]["name"]): one for one in rendered(VALUES)}
    owner = parse(objects["ConfigMap", "pilotfish-data"]["data"]["data.yaml"], POD_VARIABLES).cells
    sidecar = parse(objects["ConfigMap", "pilotfish-injector"]["data"]["agent.yaml"], POD_VARIABLES).cells
    assert (owner.name, owner.members["us"].capacity, sidecar.name, sidecar.keyring_file) == ("eu", 500_000, "eu", "")
    assert [name for name, one in objects.items() if "cell-keys" in json.dumps(one)] == [("StatefulSet", "pilotfish-data")]
    (container,) = objects["StatefulSet", "pilotfish-data"]["spec"]["template"]["spec"]["containers"]
    assert owner.keyring_file.rpartition("/")[0] in [mount["mountPath"] for mount in container["volumeMounts"]]
    service = objects["Service", "pilotfish-cell"]
    port = int(owner.bind.rpartition(":")[2])
    assert {"name": service["spec"]["ports"][0]["targetPort"], "containerPort": port} in container["ports"]
    assert {"ports": [{"port": port, "protocol": "TCP"}]} in objects["NetworkPolicy", "pilotfish-data"]["spec"]["ingress"]
    assert not problems(service, VERSIONS[-1])


def test_large_capacity_stays_an_integer():
    members = {"eu": {**VALUES["cells"]["members"]["eu"], "capacity": 2_000_000}}
    files = [one["data"] for one in rendered(VALUES | {"cells": VALUES["cells"] | {"members": members}}) if one["kind"] == "ConfigMap"]
    (text,) = (data["data.yaml"] for data in files if "data.yaml" in data)
    assert parse(text, POD_VARIABLES).cells.members["eu"].capacity == 2_000_000


@pytest.mark.parametrize(("change", "error"), [({"keysSecret": ""}, "cells.keysSecret"), ({"directory": "ap"}, "one of cells.members")])
def test_incomplete_values_are_refused(change, error):
    with pytest.raises(Exception, match=error):
        rendered(VALUES | {"cells": VALUES["cells"] | change})
