"""The etcd client logs in again when its token is outdated, and shows errors that are not JSON."""

import pytest
import uvloop

from agent.fleet.coordinator.config import CoordinatorStore
from agent.fleet.coordinator.store.etcd import EtcdClient, coded
from agent.fleet.coordinator.store.interfaces import StoreUnavailable
from tests.harness.coordinator.etcd import Etcd
from tests.harness.programs import require_program
from tests.harness.proxy.upstream import Upstream, response


def test_logs_in_again_after_the_auth_revision_changes(tmp_path):
    async def scenario():
        client = EtcdClient(CoordinatorStore(endpoints=tuple(etcd.urls), user="root", password_file=str(secret), timeout=60))
        await client.call("/v3/auth/role/add", {"name": "other"}, writes=True)  # outdates every JWT
        await client.call("/v3/kv/put", {"key": coded("a"), "value": coded("b")}, writes=True)
        assert (await client.call("/v3/kv/range", {"key": coded("a")}))["kvs"][0]["value"] == coded("b")
        await client.close()

    require_program("etcd")
    secret = tmp_path / "secret"
    secret.write_text("secret")
    with Etcd(flags=("--auth-token", f"jwt,priv-key={secret},sign-method=HS256", "--bcrypt-cost", "4")) as etcd:
        etcd.post("/v3/auth/user/add", {"name": "root", "password": "secret"})
        etcd.post("/v3/auth/user/grant", {"user": "root", "role": "root"})
        etcd.post("/v3/auth/enable", {})
        uvloop.run(scenario())


def test_error_shows_a_body_that_is_not_json():
    async def scenario():
        client = EtcdClient(CoordinatorStore(endpoints=(f"http://{proxy.address}",), timeout=60))
        with pytest.raises(StoreUnavailable, match="HTTP 503: 'no healthy upstream'"):
            await client.call("/v3/kv/range", {})
        await client.close()

    with Upstream(response("no healthy upstream\n", 503)) as proxy:
        uvloop.run(scenario())
