"""Recovery of agents that own shards or lead, and its undoing, under traffic."""

import json
from contextlib import ExitStack

import pytest

from tests.fleet.integration.insights.test_recovery import FAST, audited, reaches, replica
from tests.harness.cluster.mesh import Mesh
from tests.harness.cluster.serf import PORT
from tests.harness.consensus.group import TIMING, Client, Group
from tests.harness.consensus.regions import RegionGroups
from tests.harness.coordinator.processes import CoordinatorProcess, Coordinators, with_ports
from tests.harness.coordinator.shards import SET, Owner, ShardFleet, Traffic, overlaps
from tests.harness.documents.regions import DocumentRegions
from tests.harness.postgres.server import PostgresServer
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until

pytestmark = pytest.mark.slow
SHARDS = {"set": SET, "key": ["path:/carts/{key}"]}
CONTROL = {"interval": "200ms", "security": {"plaintext": True}}
SERVICES = {SET: {"hosts": ["*"], "shards": SHARDS}, "announced": {"hosts": ["announced"], "discovered": True}}


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


def coordinator_section(hook, folder, **recovery):
    (folder / "secret").write_text("0123456789abcdef")
    return {
        "insights": {"interval": "100ms"},
        "recovery": {"mode": "webhook", "webhook": f"http://{hook.address}/", "shift_delay": "1s", **recovery},
        "scaling": {"webhook_secret_file": str(folder / "secret")},
    }


def start_owner(stack, mesh, name, folder, control, **more):
    app, ingress = Owner(name, folder), f"{mesh.hosts[name]}:{PORT + 100}"
    stack.callback(app.kill)
    config = {
        "listen": {"ingress": ingress},
        "application": {"endpoints": [app.address], "shards": SHARDS},
        "announce": [{"service": "announced", "address": ingress}],
        "control": {**control, "service": SET},
        "insights": {"interval": "200ms", "cpu_limit": 8},
    }
    mesh.start_with(name, config | more)
    return app


def exhaust_pool(agent):
    agent.post("/load", {"metrics": {"pool": 20, "pool_limit": 20}, "ttl": 300})


@pytest.mark.parametrize(("mode", "names"), [("ordered", "abc"), ("fast", "abc"), ("byzantine", "abcd")])
def test_a_leader_hands_everything_over_before_its_own_restart(stack, tmp_path, mode, names):
    hook = stack.enter_context(Upstream())
    section = coordinator_section(hook, tmp_path, per_hour_max=1)
    timing = {**TIMING, "election": "1500ms", "replace_after": "5m"}
    group = stack.push(Coordinators(*names, section=section, consensus={"timing": timing, "mode": mode, "voters": len(names)}))

    def start(name):
        return start_owner(stack, group, name, tmp_path, CONTROL, consensus=group.section(name), api=group.api(name))

    apps = {name: start(name) for name in names}
    group.wait_for_mode(mode)
    shards = stack.enter_context(ShardFleet(list(group.agents.values()), "exclusive", interval="1s"))
    shards.settled(*names)
    shards.start("front")
    victim = group.leader_name()
    others = [name for name in names if name != victim]
    head = group.agents[others[0]]

    def make_victim_lead():
        if (leader := group.leader()) == victim:
            return True
        if b"only to the next voter" in head.call("/consensus/transfer", {"agent": victim})[1]:
            head.post("/consensus/transfer")
            wait_until(lambda: group.leader() != leader, "the next Byzantine primary")
        return False

    if mode == "byzantine":
        assert b"only to the next voter" in head.call("/consensus/transfer", {"agent": group.leader()})[1]
    wait_until(make_victim_lead, "the victim to lead consensus", interval_s=0.2)
    with Traffic([shards.agents["front"].egress], clients=2, takes_s=0.02) as traffic:
        wait_until(lambda: any(name == victim for _, _, name in traffic.answered), "the victim to serve")
        exhaust_pool(group.agents[victim])
        wait_until(lambda: hook.requests, "the webhook", 120)
        assert group.leader_name() != victim and group.leader() != victim
        group.agents[victim].kill()  # no graceful shutdown makes up for a missed handover
        apps[victim].kill()
        assert Client(group, others[0]).put("key", "value") < 300
        exhaust_pool(head)
        reaches(head, "blocked", "per_hour_max")  # the new leader knows the old one's budget
        start(victim)
        assert reaches(head, "done")["voter_of"] == group.status(others[0])["group_id"]
        shards.settled(*names)
    assert not traffic.failed and not overlaps(apps.values())
    assert {json.loads(call.body)["data"]["agent"] for call in hook.requests} == {victim}
    assert audited(head) == ["draining", "restarting", "replacing", "done"]


def test_a_drain_moves_leadership_and_document_partitions_until_the_prediction_ends(stack, tmp_path):
    head = stack.enter_context(CoordinatorProcess({"insights": FAST["insights"], "recovery": {"mode": "drain", "shift_delay": 0}}))
    watched = {"control": {**CONTROL, "coordinators": head.addresses["agents"], "service": "shop"}, "insights": {"interval": "100ms"}}
    postgres = {"eu": stack.enter_context(PostgresServer()).url()}
    region = stack.enter_context(VotingRegion(tmp_path, *VotingRegion.NAMES, postgres=postgres, relayed=False, **watched))
    for agent in region.agents.values():
        agent.post("/load", {"ai": 0.1, "ttl": 300})
    wait_until(lambda: len(region.status("eu")["partitions"]) == 3, "three owners")
    victim = wait_until(region.leader, "a leader")
    document = region.client(victim).documents.document("saves", "ann")
    document.put({"level": 1})

    exhaust_pool(region.agents[victim])
    reaches(head, "draining", "until the application restarts")
    assert wait_until(region.leader, "a leader") != victim
    wait_until(lambda: f"eu/{victim}" not in region.status("eu")["partitions"], "the partitions to move")
    assert document.get().value == {"level": 1}

    region.agents[victim].post("/load", {"metrics": {"pool": 1, "pool_limit": 20}, "ttl": 300})
    assert reaches(head, "done")["reason"] == ""
    wait_until(lambda: f"eu/{victim}" in region.status("eu")["partitions"], "the partitions to return")


class VotingRegion(DocumentRegions):
    NAMES = ("eu", "eu-2", "eu-3")

    def config(self, name):
        consensus = {"bind": f"{self.hosts[name]}:{PORT + 101}", "data": str(self.directory / name), "bootstrap": self.NAMES}
        return super().config(name) | {"consensus": consensus | {"timing": {**TIMING, "election": "1500ms", "replace_after": "5m"}}}

    def leader(self):
        return next((name for name, agent in self.agents.items() if agent.get("/consensus")["role"] == "leader"), None)


def test_the_only_voter_is_not_restarted(stack, tmp_path):
    hook = stack.enter_context(Upstream())
    head = stack.enter_context(CoordinatorProcess(coordinator_section(hook, tmp_path)))
    group = stack.push(Group("a", "b", founders=("a",), consensus={"voters": 1}))
    control = {**CONTROL, "coordinators": head.addresses["agents"]}
    for name in "ab":
        start_owner(stack, group, name, tmp_path, control, consensus=group.section(name), api=group.api(name))
    assert Client(group, "b").put("key", "value") < 300
    exhaust_pool(group.agents["a"])
    reaches(head, "blocked", "no quorum without it")
    assert not hook.requests and not group.agents["a"].event("retiring")


def test_global_writes_continue_after_the_leading_region_replaces_its_leader(stack, tmp_path):
    hook = stack.enter_context(Upstream())
    head = stack.enter_context(CoordinatorProcess(coordinator_section(hook, tmp_path)))
    timing = {**TIMING, "election": "1500ms", "replace_after": "5m"}
    more = {"control": {**CONTROL, "coordinators": head.addresses["agents"], "service": "shop"}, "insights": {"interval": "200ms"}}
    group = stack.enter_context(RegionGroups({"eu": ("a", "b", "c"), "us": ("x", "y", "z")}, consensus={"timing": timing}, **more))
    for agent in group.agents.values():
        agent.post("/load", {"ai": 0.1, "ttl": 300})
    members = group.regions[group.leading()]
    victim = group.leader(*members)
    client = Client(group, next(name for name in group.agents if name not in members))
    assert client.put("before?scope=global", "1") < 300
    exhaust_pool(group.agents[victim])
    wait_until(lambda: hook.requests, "the webhook", 120)
    assert group.leader(*members) != victim
    group.agents[victim].kill()
    assert client.put("after?scope=global&timeout=30s", "2") < 300
    group.start(victim)
    reaches(head, "done")
    assert [Client(group, victim).get(key, "?scope=global&timeout=30s") for key in ("before", "after")] == ["1", "2"]


def test_a_recovery_outlives_the_leader_that_began_it(stack, tmp_path):
    hook = stack.enter_context(Upstream())
    group = stack.enter_context(Coordinators("x", "y", "z", section=coordinator_section(hook, tmp_path, shift_delay="3s")))
    mesh, shards, front = start_fleet(stack, list(group.agents.values()), tmp_path)
    leader = group.agents[group.leader_name()]
    with Traffic([front.egress], clients=2, takes_s=0.02) as traffic:
        exhaust_pool(mesh.agents["a"])
        wait_until(lambda: mesh.agents["a"].event("retiring"), "the drain", 120)
        leader.kill()
        reaches(group.agents[group.leader_name()], "replacing")
        mesh.agents["a"].kill()
        shards.settled("b")
        served = len(traffic.answered)
        wait_until(lambda: len(traffic.answered) > served + 50, "more requests")
    assert not traffic.failed and len({call.header("webhook-id") for call in hook.requests}) == 1


def start_fleet(stack, heads, folder):
    control = {**CONTROL, "coordinators": [head.addresses["agents"][0] for head in heads]}
    mesh, shards = stack.push(Mesh("a", "b", "front")), stack.enter_context(ShardFleet(heads))
    for name in "ab":
        start_owner(stack, mesh, name, folder, control)
    shards.settled("a", "b")
    front = mesh.start_with("front", {"control": control, "services": SERVICES})
    wait_until(lambda: in_service(mesh), "discovery")
    return mesh, shards, front


def in_service(mesh):
    announced = mesh.agents["front"].metric("pilotfish_endpoint_usable", service="announced", endpoint=f"{mesh.hosts['a']}:{PORT + 100}")
    return announced and mesh.agents["a"].call("/readyz")[0] == 200


@pytest.mark.parametrize("cause", ["refused restart", "lost coordinator", "overload"])
def test_a_failed_recovery_returns_the_instance_to_service(stack, tmp_path, cause):
    hook = stack.enter_context(Upstream(response(status=403)))
    head = stack.enter_context(CoordinatorProcess(coordinator_section(hook, tmp_path, timeout="5m" if cause == "overload" else "4s")))
    mesh, shards, front = start_fleet(stack, [head], tmp_path)
    victim = mesh.agents["a"]
    with Traffic([front.egress], clients=2, takes_s=0.02) as traffic:
        exhaust_pool(victim)
        wait_until(lambda: victim.event("retiring"), "the drain", 120)
        if cause == "overload":
            shards.settled("b")
            assert not in_service(mesh)
            mesh.agents["b"].post("/load", {"ai": 1.0, "ttl": 300})
        if cause == "lost coordinator":
            head.kill()
        else:
            reaches(head, "failed", "80% utilization" if cause == "overload" else "timed out")
            shards.settled("a", "b")
        wait_until(lambda: victim.event("retirement undone") and in_service(mesh), "the instance to return")
    assert not traffic.failed


def test_a_failed_recovery_does_not_cancel_a_shutdown(stack, tmp_path):
    hook = stack.enter_context(Upstream(response(status=403)))
    head = stack.enter_context(CoordinatorProcess(coordinator_section(hook, tmp_path) | FAST))
    other, victim = replica(stack, head, "b"), replica(stack, head, "a", pool=20)
    wait_until(lambda: victim.event("retiring"), "the drain", 120)
    victim.post("/withdraw")
    other.kill()
    reaches(head, "failed", "no other replica")
    wait_until(lambda: victim.event("retirement undone"), "the command")
    assert victim.call("/readyz")[0] == 503


def test_an_agent_finds_the_coordinator_in_its_own_process():
    with Mesh("a", coordinator=with_ports({}), control=CONTROL) as mesh:
        assert wait_until(lambda: mesh.agents["a"].event("coordinator_found"), "the connection")["coordinator"] == "a"
