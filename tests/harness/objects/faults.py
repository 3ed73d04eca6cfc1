"""What happens to a site during one of a campaign's rounds of changes."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from tests.harness.faults.injection import paused, refusing, stalled
from tests.harness.objects.application import LISTS
from tests.harness.redis.servers import GROUP
from tests.harness.wait import wait_until

BOUND_S = 7.0
"""The default `horizon` and `region_horizon`."""
QUEUE_BYTES = 8192
"""Smaller than the default, so that a short outage fills the queue."""
FLOOD_OBJECTS = 600
BURST_KEYS = 1_500
"""More than gossip sends in two seconds."""


@contextmanager
def healthy(campaign):
    yield


@contextmanager
def skewed_clocks(campaign):
    """The round has also cached its rows with these clocks."""
    yield


@contextmanager
def burst(campaign):
    """The changes follow more writes than gossip can carry at once."""
    campaign.writers = [campaign.random.choice(campaign.site.agents)]
    with ThreadPoolExecutor(1) as background:
        flooding = background.submit(campaign.flood, campaign.writers[0], BURST_KEYS)
        wait_until(lambda: campaign.writers[0].read("filler/filler-799")[1] or flooding.done(), "the burst to build up")
        yield
        flooding.result()


@contextmanager
def many_tags(campaign):
    """The round also purges pages by the last of their tags."""
    rows = campaign.new_rows("many_tags", (LISTS,), 6)
    campaign.read_everywhere(rows, campaign.site.agents)
    campaign.rows += rows
    yield
    for row in rows:
        campaign.application.change(campaign.random.choice(campaign.writers), row, "purge")


@contextmanager
def new_agent(campaign):
    yield
    campaign.site.add_agent(campaign.random.choice(campaign.site.regions))


@contextmanager
def frozen_agent(campaign):
    frozen = campaign.random.choice(campaign.site.agents)
    campaign.writers = [agent for agent in campaign.site.agents if agent is not frozen]
    campaign.application.is_disturbed = True
    with paused(frozen.process.pid):
        yield


@contextmanager
def l2_outage(campaign):
    campaign.writers = campaign.site.members("eu")[:1]
    with refusing(campaign.site.near_link):
        campaign.flood(campaign.writers[0], FLOOD_OBJECTS)
        yield


@contextmanager
def l3_outage(campaign):
    campaign.writers = campaign.site.members("eu")[:1]
    with refusing(campaign.site.far_link):
        campaign.flood(campaign.writers[0], FLOOD_OBJECTS)
        yield


@contextmanager
def writer_stops_in_outage(campaign):
    """The writer's queue is lost, so only the agents that received its gossip can repair the tiers."""
    site = campaign.site
    with site.guest("eu") as writer, refusing(site.near_link), refusing(site.far_link):
        campaign.writers = [writer]
        yield
        assert writer.stop() == 0


@contextmanager
def stalled_link(campaign):
    with stalled(campaign.random.choice((campaign.site.near_link, campaign.site.far_link))):
        yield


def full_l2(campaign):
    return _full(campaign, campaign.site.eu_l2)


def full_l3(campaign):
    return _full(campaign, campaign.site.l3)


@contextmanager
def _full(campaign, server):
    """The server stays full for longer than the bound, so invalidations must not wait for room."""
    campaign.writers = campaign.site.members("eu")
    server.fill()
    yield
    campaign.application.confirm_all()
    time.sleep(BOUND_S)
    campaign.read_everywhere(campaign.rows, campaign.site.agents)
    server.empty_out()


@contextmanager
def planned_failover(campaign):
    """The changes go to a primary whose replica no longer follows it, as between a promotion and its announcement."""
    group = campaign.site.us_l2
    former = group.primary
    (replica,) = [server for server in group.servers if server is not former]
    campaign.writers = campaign.site.members("us")
    campaign.application.is_disturbed = True
    former.cli("WAIT", 1, 2000)
    former.cli("ACL", "SETUSER", "default", "-psync", "-sync")
    former.cli("CLIENT", "KILL", "TYPE", "replica")
    yield
    group.sentinels[0].cli("SENTINEL", "FAILOVER", GROUP)
    wait_until(lambda: all(_uses(agent, replica) for agent in campaign.writers), "the agents to use the new primary", interval_s=0.1)


@contextmanager
def restored_l2(campaign):
    server = campaign.random.choice(campaign.site.restartable)
    campaign.application.is_disturbed = True
    server.cli("SAVE")
    yield
    campaign.site.wait_until_settled()
    server.restart()


def _uses(agent, server):
    return server.address in str(agent.get("/status")["tiers"])
