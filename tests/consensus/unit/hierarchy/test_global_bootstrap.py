"""Global group bootstrap, and which regions may not act in it."""

from agent.cluster.gossip.facts import RegionEndpoint
from agent.consensus.hierarchy.bootstrap import GlobalBootstrap, id_of, member_of
from agent.consensus.hierarchy.core.commands import BootstrapGlobal
from agent.consensus.hierarchy.core.part import GlobalPart
from agent.consensus.machine.config import Limits
from agent.consensus.machine.shared import SharedState
from agent.consensus.replica.log import Members

REGIONS = ("us", "eu", "ap")
SETTLE_S = 1.0
IDS = {"eu": 11, "us": 22, "ap": 33}


def part() -> GlobalPart:
    return GlobalPart(SharedState(Limits()))


def founding(region: str, regions: tuple[str, ...] = REGIONS) -> GlobalBootstrap:
    return GlobalBootstrap("blue", "main", region, regions, SETTLE_S)


def doors(*regions: str, group: int = 0, **members: int) -> dict[str, dict[str, RegionEndpoint]]:
    ids = {**IDS, **members}
    return {region: {f"{region}-1": RegionEndpoint(ids[region], group, "10.0.0.1", 7949, True, f"{region}-1")} for region in regions}


def wish(
    one: GlobalBootstrap, seen: dict[str, dict[str, RegionEndpoint]], home: int, of: GlobalPart | None = None
) -> BootstrapGlobal | None:
    of = of or part()
    assert one.next_step(0.0, of, home, seen) is None
    return one.next_step(SETTLE_S, of, home, seen)


def test_all_regions_propose_the_same_group() -> None:
    found = [wish(founding(region), doors(*(other for other in REGIONS if other != region)), IDS[region]) for region in REGIONS]
    groups = {one.group for one in found if one is not None}
    assert len(groups) == 1 and 0 not in groups
    assert {one.members for one in found if one is not None} == {found[0].members} if found[0] else False
    assert [one.me for one in found if one is not None] == [IDS[region] for region in REGIONS]
    assert found[0] is not None and found[0].members.voters == (11, 22, 33)


def test_bootstrap_waits_for_missing_or_new_regions() -> None:
    one = founding("eu")
    assert one.next_step(0.0, part(), 11, doors("us")) is None and "ap" in one.why
    assert one.next_step(9.0, part(), 11, doors("us", "ap")) is None
    assert one.next_step(9.5, part(), 11, doors("us", "ap", ap=34)) is None  # it has recreated its group meanwhile
    assert one.next_step(10.0, part(), 11, doors("us", "ap", ap=34)) is None
    found = one.next_step(10.5, part(), 11, doors("us", "ap", ap=34))
    assert found is not None and 34 in found.members.voters


def test_bootstrap_waits_for_a_region_with_conflicting_identity() -> None:
    torn = {"a": RegionEndpoint(1, 0, "", 1, False, "a"), "b": RegionEndpoint(2, 0, "", 1, False, "b")}
    assert member_of(torn) == 0
    assert member_of({**torn, "c": RegionEndpoint(2, 0, "", 1, True, "c")}) == 2
    assert member_of({}) == 0


def test_region_joins_an_existing_group() -> None:
    seen = doors("eu", "us", group=77)
    for one in (founding("ap"), founding("ap", ("eu", "us")), founding("ap", ())):
        assert wish(one, seen, 34) == BootstrapGlobal(34, Members(), 77, 34)
        assert "regions add ap" in one.why
    # It belongs to the group that it would bootstrap itself.
    group = id_of("blue", "main", _members())
    found = wish(founding("ap"), doors("eu", "us", group=group), 33)
    assert found is not None and found.members == _members()


def _members() -> Members:
    found = wish(founding("eu"), doors("us", "ap"), 11)
    assert found is not None
    return found.members


def test_region_waits_on_rival_groups_or_without_bootstrap() -> None:
    one = founding("ap", ())
    assert wish(one, {**doors("eu", group=5), **doors("us", group=6)}, 33) is None and "2 global groups" in one.why
    assert wish(one, doors("eu", "us"), 33) is None and "not configured to create one" in one.why


def test_recreated_log_is_a_new_member() -> None:
    kept = part()
    kept.on_found(BootstrapGlobal(11, _members(), 77, 11))
    one = founding("eu")
    assert one.next_step(0.0, kept, 11, {}) is None and one.why == ""
    found = one.next_step(0.0, kept, 12, {})
    assert found == BootstrapGlobal(12, Members(), 77, 12, True)
    kept.on_found(found)
    assert (kept.me, kept.home, kept.applied, kept.members) == (12, 12, 0, Members())
    assert kept.on_found(BootstrapGlobal(13, Members(), 77, 13)).error == "conflict"
    assert kept.on_found(found).error == "conflict"  # a retry
