"""The requests that `pilotfish rollout` sends."""

import json

from tests.harness.command import pilotfish
from tests.harness.proxy.upstream import Upstream, response


def test_numeric_zone_names_stay_text():
    with Upstream(lambda _: response("{}")) as api:
        pilotfish("rollout", "restart", "start", "--zone", "1", "--settle", "5", "--json", "--coordinator", f"http://{api.address}")
        assert json.loads(api.requests[0].body) == {"zone": "1", "settle": 5}
