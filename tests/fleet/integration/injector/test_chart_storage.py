"""The chart refuses an upgrade that would leave the documents in their former storage."""

import json
import shutil

import pytest

from tests.harness.kubernetes.chart import CHART, helm, rendered

LOOKUP = 'lookup "v1" "ConfigMap" .Release.Namespace (print (include "pilotfish.name" .) "-data")'
SQLITE = {}
POSTGRES = {"postgresSecret": "documents"}


def values(platform):
    return {"mtls": {"mode": "strict"}, "coordinator": {"enabled": True}, "platform": {"enabled": True, **platform}}


def upgrade(folder, installed, wanted):
    """Helm's library has no cluster to look in, so a copy of the chart reads the installed ConfigMap from a file."""
    (running,) = (one for one in rendered(values(installed)) if (one["kind"], one["metadata"]["name"]) == ("ConfigMap", "pilotfish-data"))
    chart = shutil.copytree(CHART, folder / "pilotfish")
    (chart / "running.json").write_text(json.dumps(running))
    template = chart / "templates" / "refused.yaml"
    assert LOOKUP in template.read_text()
    template.write_text(template.read_text().replace(LOOKUP, '.Files.Get "running.json" | fromJson'))
    return rendered(values(wanted), folder=chart)


@pytest.mark.parametrize(
    ("installed", "wanted", "left_in"),
    [(SQLITE, POSTGRES, "sqlite"), (POSTGRES, SQLITE, "postgres"), (POSTGRES, {"documentsMovedTo": "postgres"}, "postgres")],
)
def test_change_of_storage_is_refused(tmp_path, installed, wanted, left_in):
    with pytest.raises(helm().HelmError, match=f"would leave the documents behind in {left_in}"):
        upgrade(tmp_path, installed, wanted)


@pytest.mark.parametrize(
    ("installed", "wanted"), [(SQLITE, SQLITE), (POSTGRES, POSTGRES), (SQLITE, {**POSTGRES, "documentsMovedTo": "postgres"})]
)
def test_same_storage_and_a_finished_move_are_accepted(tmp_path, installed, wanted):
    assert any(one["kind"] == "StatefulSet" for one in upgrade(tmp_path, installed, wanted))
