"""The API server accepts every object of the chart as a company installs it."""

import json

from tests.harness.kubernetes.company import company_values, parent_chart


def test_api_server_accepts_a_stamped_dependency(cluster, tmp_path):
    values = tmp_path / "values.json"
    values.write_text(json.dumps({"pilotfish": company_values()}))
    command = ("helm", "template", "company", parent_chart(tmp_path / "company"), "--values", values)

    manifests = cluster.run(*command)
    accepted = cluster.kubectl("apply --server-side --dry-run=server --validate=strict -o name -f -", manifests)

    assert len(accepted.split()) == manifests.count("\nkind: ") > 50
    assert not cluster.run(*command, "--set", "pilotfish.enabled=false").strip()
