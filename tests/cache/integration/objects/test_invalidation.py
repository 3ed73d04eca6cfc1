"""Nobody gets another's private page, and an invalidated value never comes back: seeded users, changes and faults against real agents.

`COHERENCE_SEEDS=10` runs ten schedules. Another test undoes one rule at a time, and requires the check to notice.
"""

import tempfile
from pathlib import Path

import pytest

from tests.harness.agent import ROOT
from tests.harness.objects.application import PRIVATE, Application
from tests.harness.objects.campaign import Campaign
from tests.harness.objects.conditional_puts import conditional_puts
from tests.harness.objects.faults import (
    BOUND_S,
    QUEUE_BYTES,
    burst,
    frozen_agent,
    full_l2,
    full_l3,
    healthy,
    l2_outage,
    l3_outage,
    many_tags,
    new_agent,
    planned_failover,
    restored_l2,
    skewed_clocks,
    stalled_link,
    writer_stops_in_outage,
)
from tests.harness.objects.fleet import SEEDS, broken
from tests.harness.objects.sharing import (
    auth_at_the_server,
    errors_under_a_lifetime_rule,
    files_with_a_date,
    mtls_callers,
    open_streams,
    other_namespace,
)
from tests.harness.objects.sites import Peers, Regions, RegionsWithoutL3
from tests.harness.process.wallclock import COMPILER, WallClocks
from tests.harness.proxy.upstream import Upstream

pytestmark = [pytest.mark.xdist_group("objects invalidation"), pytest.mark.skipif(not COMPILER, reason="needs a C compiler")]

FAULTS = {
    Regions: [
        healthy,
        new_agent,
        l2_outage,
        l3_outage,
        stalled_link,
        full_l2,
        full_l3,
        planned_failover,
        restored_l2,
        skewed_clocks,
        burst,
        many_tags,
        writer_stops_in_outage,
    ],
    RegionsWithoutL3: [healthy, restored_l2, skewed_clocks, burst, many_tags],
    Peers: [healthy, new_agent, frozen_agent, skewed_clocks, burst, many_tags],
}
EVENTS = [
    conditional_puts,
    errors_under_a_lifetime_rule,
    other_namespace,
    files_with_a_date,
    open_streams,
    auth_at_the_server,
    mtls_callers,
]
LAYERS = {Regions: {"l2", "l3"}, RegionsWithoutL3: {"l2"}, Peers: {"peer"}}


def problems(deployment, seed, faults, environ=None, events=()):
    application = Application(seed)
    objects = {"behind_bytes_max": QUEUE_BYTES} if {l2_outage, l3_outage} & set(faults) else {}
    with tempfile.TemporaryDirectory() as folder, Upstream(application.serve_page) as upstream:
        clocks = WallClocks(Path(folder))
        with deployment(upstream.address, objects, environ, clocks.wrapper) as site:
            campaign = Campaign(site, application, clocks, seed)
            campaign.run(faults, events)
    layers = {read.layer for read in application.reads}
    expected = {"l1", "pilotfish", *LAYERS[deployment]}
    unused = [f"no read from {layer}" for layer in expected - layers]
    if deployment is Regions and not any(read.agent.startswith("eu") and read.layer == "l1" for read in application.reads):
        unused.append("no read from l1 in the far region")
    if not any(read.row.space == PRIVATE and read.user and read.layer != "miss" for read in application.reads):
        unused.append("no hit for a signed-in user")
    return campaign.problems + application.leaks() + application.old_reads(BOUND_S) + unused


def test_a_short_campaign_finds_no_leak_and_no_invalidated_value():
    assert problems(RegionsWithoutL3, 1, [restored_l2, skewed_clocks, burst]) == []


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("deployment", FAULTS)
def test_no_read_returns_a_private_page_or_an_invalidated_value(deployment, seed):
    assert problems(deployment, seed, FAULTS[deployment], events=EVENTS) == []


FILL_STAMPED_AT_ITS_END = """
from agent.cache.objects.filling import Filler
check = Filler._valid_lease
def restamped(self, namespace, key, put_request):
    lease = self.leases.get(store.name_of(namespace.name, key), put_request.token, self._writer.loop.time())
    if lease is not None:
        lease.is_outdated, lease.stamp = False, self._writer.stamp()
    return check(self, namespace, key, put_request)
Filler._valid_lease = restamped
"""
ONLY_THE_ASKED_AGENT_WRITES_A_PURGE = """
from agent.proxy.remote_cache.service import RemoteCache
write = RemoteCache.on_purge
RemoteCache.on_purge = lambda self, *purge: None if purge[2] else write(self, *purge)
"""
PURGES_ARE_NOT_COPIED_TO_L2 = """
from agent.cache.redis.purge_log import PurgeFollower
async def skip(self, nearer): pass
PurgeFollower._relay_to = skip
"""
A_FULL_QUEUE_DROPS_DELETES = """
from agent.cache.objects.write_behind import WriteBehindQueue
add = WriteBehindQueue.add
WriteBehindQueue.add = lambda self, *write, **named: self.bytes < self._bytes_max and add(self, *write, **named)
"""
ONE_INVALIDATION_PER_ROUND_TRIP = """
import agent.cache.objects.region_stream as stream
stream.PUBLISH_BATCH = 1
async def publish(self, message):
    if self._waiting or await self._add(message): self._enqueue(message)
    return ''
stream.StreamPublisher.publish = publish
"""
L3_HAS_THE_TIMEOUT_OF_L2 = """
import agent.cache.redis.urls as urls
urls.L3_DEFAULTS = {"timeout": 0.05}
"""
A_FULL_SERVER_KEEPS_OLD_VALUES = """
from agent.cache.redis.tier import RedisTier
RedisTier.delete = lambda self, key, tombstone, ttl_ms: self.put(key, tombstone, ttl_ms)
import agent.cache.objects.region_stream as stream
stream._ADD_WHEN_FULL = stream._ADD_WHEN_FULL.replace("redis.call('DEL', KEYS[2])", "")
"""
A_FAILOVER_UNDOES_WRITES = """
from agent.cache.redis.tier import RedisTier
RedisTier.on_failover = lambda self, callback: False
"""
GOSSIP_DOES_NOT_REACH_L2 = """
from agent.cache.objects.coherence import Coherence
on_gossip = Coherence.on_gossip
Coherence.on_gossip = lambda self, kind, host, value, is_for_tiers: on_gossip(self, kind, host, value)
"""
"""Also undone with the rules for failing tiers, since it would make up for them."""
A_SNAPSHOT_IS_TRUSTED = """
import agent.cache.redis.node as restored
restored.may_be_restored = lambda info: False
"""
CREDENTIALS_ARE_IGNORED = """
import agent.cache.http.storability as storability
storability._is_public = lambda rules, stated: True
"""
CLOCKS_ARE_TRUSTED = """
from agent.cache.objects.coherence import SkewRepair
SkewRepair.on_write = SkewRepair.on_purge = lambda self, namespace, *message: None
store.ObjectStore.on_gossiped_purge = store.ObjectStore.purge
from agent.cache.redis.tier import RedisTier
async def unknown(self, namespace): return 0
RedisTier._read_newest = unknown
"""
A_BURST_LOSES_INVALIDATIONS = """
from agent.cache.objects.gossip import GossipSender
GossipSender.deliver = GossipSender.offer
import agent.cache.http.outbox as outbox
outbox.RATE = 5.0
"""
"""At the usual rate, the queue has room again within milliseconds, so whether a change meets a full queue would be a matter of luck."""
THE_STREAM_IS_OFF = """
import agent.cache.objects.coherence as coherence
async def skip(self, tier, found): pass
coherence.Coherence.apply_remote = skip
"""
ONLY_64_TAGS_ARE_KEPT = """
import agent.cache.http.storability as tags
tags.tags_of.__code__ = (lambda name, value: value.split()[:64]).__code__
"""
BUGS = {
    "many tags": (Peers, many_tags, ONLY_64_TAGS_ARE_KEPT),
    "stopped writer": (Regions, writer_stops_in_outage, GOSSIP_DOES_NOT_REACH_L2),
    "shared private pages": (Peers, healthy, CREDENTIALS_ARE_IGNORED),
    "clocks with peers": (Peers, skewed_clocks, CLOCKS_ARE_TRUSTED),
    "clocks with Redis": (Regions, skewed_clocks, CLOCKS_ARE_TRUSTED),
    "burst": (Peers, burst, A_BURST_LOSES_INVALIDATIONS),
    "no stream": (Regions, healthy, THE_STREAM_IS_OFF),
    "snapshot": (RegionsWithoutL3, restored_l2, A_SNAPSHOT_IS_TRUSTED),
    "no L3": (RegionsWithoutL3, healthy, GOSSIP_DOES_NOT_REACH_L2),
    "late stamp with peers": (Peers, healthy, FILL_STAMPED_AT_ITS_END),
    "late stamp with Redis": (Regions, healthy, FILL_STAMPED_AT_ITS_END),
    "purge of pages stays in its region": (Regions, healthy, ONLY_THE_ASKED_AGENT_WRITES_A_PURGE + PURGES_ARE_NOT_COPIED_TO_L2),
    "purge of objects stays in its region": (Regions, healthy, PURGES_ARE_NOT_COPIED_TO_L2),
    "dropped deletes": (Regions, l2_outage, A_FULL_QUEUE_DROPS_DELETES + GOSSIP_DOES_NOT_REACH_L2),
    "slow catching up": (Regions, l3_outage, ONE_INVALIDATION_PER_ROUND_TRIP + GOSSIP_DOES_NOT_REACH_L2),
    "full server": (Regions, full_l3, A_FULL_SERVER_KEEPS_OLD_VALUES + GOSSIP_DOES_NOT_REACH_L2),
    "failover": (Regions, planned_failover, A_FAILOVER_UNDOES_WRITES),
}


@pytest.mark.slow
@pytest.mark.parametrize("bug", BUGS)
def test_the_campaign_finds_each_undone_rule(bug, tmp_path, monkeypatch):
    monkeypatch.setenv("PILOTFISH_TEST_BUILD", "source")  # compiled modules cannot be patched
    deployment, fault, patch = BUGS[bug]
    environ = broken(tmp_path, ROOT, patch)
    symptom = "private page" if patch is CREDENTIALS_ARE_IGNORED else "after a"
    assert any(symptom in problem for seed in (1, 2, 3) for problem in problems(deployment, seed, [fault], environ))


EACH_AGENT_COMPARES = """
from agent.cache.objects.conditional_puts import ConditionalPuts
ConditionalPuts.put = lambda self, *put: self._writer.put(*put)
"""
A_RULE_COVERS_EVERY_STATUS = """
import agent.cache.http.freshness as freshness
freshness.HEURISTIC_STATUSES = frozenset(range(200, 600))
"""
NAMESPACES_SHARE_A_KEY_SPACE = """
import agent.proxy.remote_cache.spaces as spaces
spaces._qualifier = lambda: ""
"""
EVENT_BUGS = {
    "conditional puts with peers": (Peers, conditional_puts, EACH_AGENT_COMPARES, "writers won"),
    "conditional puts with Redis": (RegionsWithoutL3, conditional_puts, EACH_AGENT_COMPARES, "writers won"),
    "stored errors": (Peers, errors_under_a_lifetime_rule, A_RULE_COVERS_EVERY_STATUS, "after the origin recovered"),
    "namespaces": (RegionsWithoutL3, other_namespace, NAMESPACES_SHARE_A_KEY_SPACE, "other namespace"),
    "shared streams": (Peers, open_streams, CREDENTIALS_ARE_IGNORED, "stream of"),
}


@pytest.mark.slow
@pytest.mark.parametrize("bug", EVENT_BUGS)
def test_an_event_finds_its_undone_rule(bug, tmp_path, monkeypatch):
    monkeypatch.setenv("PILOTFISH_TEST_BUILD", "source")
    deployment, event, patch, symptom = EVENT_BUGS[bug]
    assert any(symptom in problem for problem in problems(deployment, 1, [], broken(tmp_path, ROOT, patch), [event]))


@pytest.mark.slow
def test_the_campaign_finds_a_timeout_too_short_for_l3(tmp_path, monkeypatch):
    monkeypatch.setenv("PILOTFISH_TEST_BUILD", "source")
    with pytest.raises(AssertionError, match="follow the stream"):
        problems(Regions, 1, [healthy], broken(tmp_path, ROOT, L3_HAS_THE_TIMEOUT_OF_L2))
