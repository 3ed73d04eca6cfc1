"""Agents that share objects as peers, without Redis."""

from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest

from pilotfish import Sidecar
from pilotfish.errors import Unavailable
from tests.harness.cluster.mesh import Mesh
from tests.harness.faults.injection import paused
from tests.harness.objects.agents import ObjectAgent
from tests.harness.objects.sites import Peers, RegionsWithoutL3
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("objects peers")]

NAMES = [f"name-{number}" for number in range(20)]


@pytest.fixture(scope="module")
def agents():
    with Upstream(lambda request: response("")) as upstream, Peers(upstream.address) as site:
        wait_until(
            lambda: all(agent.metric("pilotfish_peer_cache_members", space="objects") == 3 for agent in site.agents),
            "the peers to know each other",
        )
        yield site.agents


def claim(agent, target, value=b"", condition="If-None-Match: *"):
    return agent.ask("PUT", f"/v1/objects/{target}", value, condition, f"Idempotency-Key: {target}-{value.hex()}").status


def decided_claim(*request):
    """Retry as the SDK does, since an owner on a busy machine may respond late."""
    return wait_until(lambda: (status := claim(*request)) != 503 and status, "the owner's decision")


@pytest.mark.parametrize("namespace", ["rows", "assets"])
def test_one_of_several_concurrent_claims_wins(agents, namespace):
    with ThreadPoolExecutor(len(agents)) as pool:
        for name in NAMES:
            claims = [pool.submit(decided_claim, agent, f"{namespace}/{name}", b"%d" % at) for at, agent in enumerate(agents)]
            assert sorted(each.result() for each in claims) == [200, 412, 412]


def test_a_deleted_name_can_be_claimed_again(agents):
    first, second, third = agents
    for name in NAMES:
        assert decided_claim(first, f"again/{name}", b"first") == 200
        assert second.ask("DELETE", f"/v1/objects/again/{name}").status == 200
        wait_until(lambda name=name: decided_claim(third, f"again/{name}", b"third") == 200, "the deletion to reach the owner")
        wait_until(lambda name=name: first.read(f"again/{name}")[1] == b"third", "the new value")


def test_a_delete_removes_the_copies_of_a_claim_in_a_namespace_without_invalidations(agents):
    for name in NAMES:
        assert decided_claim(agents[0], f"assets/held-{name}", b"first") == 200
        assert agents[1].ask("DELETE", f"/v1/objects/assets/held-{name}").status == 200
        wait_until(lambda name=name: all(agent.read(f"assets/held-{name}")[1] is None for agent in agents), "every copy to go")


@pytest.mark.parametrize("is_conditional", [False, True])
def test_a_claim_does_not_outlast_a_shorter_lived_value_that_replaced_it(agents, is_conditional):
    for name in NAMES:
        target = f"assets/shortened-{is_conditional}-{name}"
        assert decided_claim(agents[0], target, b"first") == 200
        shorter = f"{target}?ttl=1s&stale=0s"
        if is_conditional:
            version = agents[0].ask("GET", f"/v1/objects/{target}").header("pilotfish-version")
            assert decided_claim(agents[1], shorter, b"second", f'If-Match: "{version}"') == 200
        else:
            agents[0].put(shorter, b"second")
    targets = [f"assets/shortened-{is_conditional}-{name}" for name in NAMES]
    wait_until(lambda: all(agent.read(target)[1] is None for agent in agents for target in targets), "every copy to go")
    assert {decided_claim(agents[2], target, b"third") for target in targets} == {200}


def test_only_one_put_replaces_a_version(agents):
    for name in NAMES:
        version = agents[0].put(f"versions/{name}", b"old")["version"]
        statuses = [decided_claim(agent, f"versions/{name}", b"new", f'If-Match: "{version}"') for agent in agents]
        assert statuses == [200, 412, 412]


def test_a_frozen_owner_does_not_decide_what_the_others_have_decided(agents):
    with ThreadPoolExecutor(len(NAMES)) as pool:
        with paused(agents[2].process.pid):
            assert set(pool.map(lambda name: decided_claim(agents[0], f"frozen/{name}", b"first"), NAMES)) == {200}
        assert set(pool.map(lambda name: decided_claim(agents[2], f"frozen/{name}", b"second"), NAMES)) == {412}


def test_regions_without_an_l3_decide_a_claim_only_at_its_home():
    with Upstream(lambda request: response("")) as upstream, RegionsWithoutL3(upstream.address) as site:
        agents = [site.members(region)[0] for region in site.regions]
        assert [claim(agent, "rows/anywhere") for agent in agents] == [503, 503]
        assert decided_claim(agents[0], "rows/home?affinity=eu") == 200
        assert claim(agents[1], "rows/home?affinity=eu") == 503
        assert [decided_claim(agent, "rows/own?affinity=local") for agent in agents] == [200, 200]


def test_a_gateway_that_has_just_restarted_refuses_a_claim_that_other_regions_could_make():
    with Upstream(lambda request: response("")) as upstream, RegionsWithoutL3(upstream.address) as site:
        [gateway] = site.members("us")
        assert gateway.stop() == 0
        with ObjectAgent(gateway.config) as restarted:
            assert claim(restarted, "rows/anywhere") == 503
            assert decided_claim(restarted, "rows/own?affinity=local") == 200


def test_peers_without_consensus_refuse_a_claim():
    with Mesh("a", "b", each=lambda name: {"peers": {"bind": "127.0.0.1:0"}}, api={"listen": "127.0.0.1:0"}, objects={}) as mesh:
        agent = mesh.agents["a"]
        rows = f"http://{agent.addresses['api'][0]}/v1/objects/rows"
        wait_until(lambda: len(agent.get("/cluster/members")) == 2, "the members to meet")
        reply = httpx.put(f"{rows}/name", content=b"a", headers={"If-None-Match": "*"}, trust_env=False)
        assert reply.status_code == 503 and "tiers.l2, or both consensus and cluster.peers" in reply.text
        with Sidecar(agent.addresses["api"][0], timeout_s=3600) as sidecar, pytest.raises(Unavailable, match="no common place"):
            sidecar.objects.namespace("rows").put("name", 1, if_absent=True)
        assert "conditional puts are refused" in agent.get("/status")["refused_writes"][0]
        assert httpx.put(f"{rows}/name", content=b"a", trust_env=False).status_code == 200
