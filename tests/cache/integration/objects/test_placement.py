"""Copies of objects reach the regions that are named, or that read them."""

import time
from contextlib import ExitStack
from itertools import count

import pytest

from pilotfish import Sidecar
from tests.harness.agent import AgentProcess
from tests.harness.objects.fleet import l2
from tests.harness.redis.servers import RedisServer
from tests.harness.wait import wait_until

pytestmark = pytest.mark.xdist_group("objects placement")


class Member:
    def __init__(self, stack, name, near, shared):
        config = {
            "agent": {"id": name, "region": name[:2]},
            "api": {"listen": "127.0.0.1:0"},
            "tiers": {"l2": l2(near.address, timeout="10s"), "l3": l2(shared.address, timeout="10s")},
            "objects": {"coherence": {"region_horizon": "60s"}, "namespaces": {"pages": {"data_type": "static"}}},
        }
        self.agent = stack.enter_context(AgentProcess(config))
        self.objects = stack.enter_context(Sidecar(self.agent.addresses["api"][0], timeout_s=30)).objects


@pytest.fixture(scope="module")
def members():
    with ExitStack() as stack:
        shared, eu, us = (stack.enter_context(RedisServer()) for _ in range(3))
        started = [Member(stack, name, near, shared) for name, near in (("eu0", eu), ("us0", us), ("us1", us))]
        for member in started:
            wait_until(lambda member=member: member.agent.get("/status")["coherence"]["regions"]["trusted"], "the stream to be read")
        yield started


def first_read(writer, readers, namespace, key, value, **options):
    """Write, wait for the copy, and read once."""
    copies = sum(reader.agent.metric("pilotfish_object_promoted_total") for reader in readers)
    writer.objects.namespace(namespace).put(key, value, **options)
    wait_until(lambda: sum(reader.agent.metric("pilotfish_object_promoted_total") for reader in readers) > copies, "a copy")
    found = readers[0].objects.namespace(namespace).get(key)
    return found.value, found.layer


@pytest.mark.parametrize("namespace", ["profiles", "pages"])
@pytest.mark.parametrize("affinity", ["us", "ap,us"])
def test_a_named_region_gets_a_copy_before_its_first_read(members, namespace, affinity):
    eu, *us = members
    assert first_read(eu, us, namespace, f"named-{affinity}", 1, affinity=affinity) == (1, "l2")


def test_reads_by_different_agents_of_a_region_add_up(members):
    eu, *us = members
    copies = sum(member.agent.metric("pilotfish_object_promoted_total") for member in us)
    keys = count()

    def is_promoted():
        """The second read may overtake the record of the first, so each attempt has a new key."""
        key = f"twice-{next(keys)}"
        eu.objects.namespace("pages").put(key, 1)
        assert [member.objects.namespace("pages").get(key).layer for member in us] == ["l3", "l3"]
        return sum(member.agent.metric("pilotfish_object_promoted_total") for member in us) > copies

    wait_until(is_promoted, "a promotion after one read by each agent")


def test_a_region_that_keeps_reading_a_key_fetches_new_versions_ahead(members):
    eu, us, _ = members
    values = count()

    def finds_new_version_in_l2():
        value = next(values)
        eu.objects.namespace("profiles").put("learned", value)
        time.sleep(0.1)  # only makes success likelier: a read before the fetch is a miss, and the attempt is repeated
        found = wait_until(lambda: (one := us.objects.namespace("profiles").get("learned")) and one.value == value and one, "the write")
        return found.layer == "l2"

    wait_until(finds_new_version_in_l2, "a version that was fetched before its first read")
