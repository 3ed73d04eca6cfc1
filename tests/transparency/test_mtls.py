"""The hop between two sidecars."""

import httpx
import pytest

from tests.harness.net.certificate_authority import Authority
from tests.harness.proxy.sidecars import sidecars
from tests.transparency.clients import script

pytestmark = pytest.mark.xdist_group("transparency")


def test_authorities_may_hold_only_an_intermediate_ca(deployments):
    with sidecars(deployments("node").paths[0].address, Authority("issuing CA", Authority("root"))) as (client, _):
        assert httpx.get(client.url, headers=script(text="ok")).text == "ok"
