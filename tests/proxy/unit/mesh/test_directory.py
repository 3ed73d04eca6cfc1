"""The endpoint directory as members join, leave and fail, and when this agent may be isolated."""

from agent.proxy.routing.directory import Directory
from agent.proxy.routing.endpoint import EndpointSpec

KEEP_S = 300.0


def rows(*members: str) -> dict[str, list[tuple[str, EndpointSpec]]]:
    return {"web": [(member, EndpointSpec("10.0.0.1", 80 + ord(member[-1]), 1, "", "", f"member {member}")) for member in members]}


def used(directory: Directory) -> set[str]:
    return {spec.origin.removeprefix("member ") for spec in directory.endpoints().get("web", [])}


def directory_of(*members: str) -> Directory:
    directory = Directory(KEEP_S)
    directory.update(rows(*members), dict.fromkeys(members, "alive"), 0.0)
    return directory


def test_failed_or_departed_member_is_removed_immediately() -> None:
    directory = directory_of("a", "b", "c")
    directory.update(rows("b", "c"), {"a": "dead", "b": "alive", "c": "alive"}, 1.0)
    assert used(directory) == {"b", "c"}
    directory.update(rows("c"), {"a": "dead", "b": "left", "c": "alive"}, 2.0)
    assert used(directory) == {"c"}


def test_isolation_restores_failed_members_endpoints() -> None:
    directory = directory_of("a", "b", "c")
    directory.update(rows("b", "c"), {"a": "dead", "b": "alive", "c": "alive"}, 1.0)
    directory.update(rows("c"), {"a": "dead", "b": "dead", "c": "suspect"}, 20.0)
    assert used(directory) == {"c"} and not directory.isolated
    directory.update(rows(), {"a": "dead", "b": "dead", "c": "dead"}, 30.0)
    assert used(directory) == {"a", "b", "c"} and directory.isolated and directory.kept == 3
    directory.poll({"a": "dead", "b": "dead", "c": "dead"}, 1.0 + KEEP_S)
    assert used(directory) == {"b", "c"}
    directory.poll({}, 30.0 + KEEP_S)  # reaped meanwhile
    assert used(directory) == set()


def test_those_that_left_or_withdrew_are_not_brought_back() -> None:
    directory = directory_of("a", "b", "c")
    directory.update(rows("b", "c"), {"a": "alive", "b": "alive", "c": "alive"}, 1.0)  # withdrawn
    directory.update(rows("c"), {"a": "alive", "b": "left", "c": "alive"}, 2.0)
    directory.update(rows(), {"a": "dead", "b": "left", "c": "dead"}, 3.0)
    assert used(directory) == {"c"}


def test_peer_return_keeps_only_announced_endpoints() -> None:
    directory = directory_of("a", "b")
    directory.update(rows(), {"a": "dead", "b": "dead"}, 1.0)
    assert used(directory) == {"a", "b"}
    directory.update(rows("a"), {"a": "alive", "b": "dead"}, 2.0)
    assert used(directory) == {"a"} and not directory.isolated


def test_duplicate_address_is_listed_once() -> None:
    directory = Directory(KEEP_S)
    spec = EndpointSpec("10.0.0.1", 80)
    directory.update({"web": [("b", spec), ("a", spec)]}, {}, 0.0)
    assert len(directory.endpoints()["web"]) == 1


def test_empty_cluster_at_startup_is_not_isolation() -> None:
    directory = Directory(KEEP_S)
    directory.poll({}, 0.0)
    assert not directory.isolated
