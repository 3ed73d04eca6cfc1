"""Serialization formats of messages, logs, stores and Redis records stay readable in both directions across upgrades and rollbacks.

`tests/vectors/forms/*.json` holds the formats of earlier builds, one file each. With each release, add this build's:
``python -m tests.across.compat.test_serialization_formats``.
"""

import importlib
import json
import pkgutil
from pathlib import Path
from typing import Any

import msgspec
import msgspec.inspect
import pytest

import agent

FORMS = Path(__file__).parents[2] / "vectors" / "forms"
KEPT = {
    "agent.consensus.member_state": ("MemberState",),
    "agent.cluster.wan_rpc": ("FarKeys", "FarPurge", "RegionKeys", "RegionPurged"),
    "agent.fleet.coordinator.agents": ("Bucket", "StoredAgent"),
    "agent.fleet.coordinator.audit_chain": ("Head", "Record"),
    "agent.fleet.coordinator.peers": ("Peer",),
    "agent.fleet.coordinator.rollouts.model": ("Restart", "Rollout"),
    "agent.fleet.coordinator.scaling.policy": ("ScalingPolicy", "ScalingStatus"),
    "agent.fleet.coordinator.shards.policy": ("OperatorOverrides", "PlacementHistory", "ShardPolicy"),
    "agent.fleet.placement.document": ("ShardMap",),
}
"""Stored or transmitted structs with named fields. Array-like structs are discovered automatically."""

RENAMED: dict[str, str] = {
    "agent.cluster.asks.Answer": "agent.cluster.rpc.RpcResponse",
    "agent.cluster.asks.Ask": "agent.cluster.rpc.RpcRequest",
    "agent.cluster.consensus.messages.Answers": "agent.consensus.messages.QueryResults",
    "agent.cluster.consensus.messages.Ask": "agent.consensus.messages.ForwardedCommand",
    "agent.cluster.consensus.messages.Carried": "agent.consensus.messages.GlobalEnvelope",
    "agent.cluster.consensus.messages.Order": "agent.consensus.messages.AdminRequest",
    "agent.cluster.consensus.messages.Ordered": "agent.consensus.messages.AdminResponse",
    "agent.cluster.consensus.messages.Question": "agent.consensus.messages.Query",
    "agent.cluster.consensus.messages.Questions": "agent.consensus.messages.Queries",
    "agent.cluster.consensus.messages.Told": "agent.consensus.messages.CommandResult",
    "agent.cluster.consensus.standing.Standing": "agent.consensus.member_state.MemberState",
    "agent.documents.crdt.partial.Summary": "agent.documents.crdt.entries.Summary",
    "agent.cluster.far.FarKeys": "agent.cluster.wan_rpc.FarKeys",
    "agent.cluster.far.FarPurge": "agent.cluster.wan_rpc.FarPurge",
    "agent.cluster.far.RegionKeys": "agent.cluster.wan_rpc.RegionKeys",
    "agent.cluster.far.RegionPurged": "agent.cluster.wan_rpc.RegionPurged",
    "agent.cluster.hierarchy.messages.Across": "agent.consensus.hierarchy.messages.RegionEnvelope",
    "agent.cluster.hierarchy.messages.Answers": "agent.consensus.hierarchy.messages.QueryResults",
    "agent.cluster.hierarchy.messages.Look": "agent.consensus.hierarchy.messages.StatusRequest",
    "agent.cluster.hierarchy.messages.Looked": "agent.consensus.hierarchy.messages.StatusResponse",
    "agent.cluster.hierarchy.messages.Order": "agent.consensus.hierarchy.messages.AdminRequest",
    "agent.cluster.hierarchy.messages.Ordered": "agent.consensus.hierarchy.messages.AdminResponse",
    "agent.cluster.hierarchy.messages.Questions": "agent.consensus.hierarchy.messages.Queries",
    "agent.fleet.coordinator.agents.Stored": "agent.fleet.coordinator.agents.StoredAgent",
    "agent.fleet.coordinator.chain.Record": "agent.fleet.coordinator.audit_chain.Record",
    "agent.fleet.coordinator.replicas.Replica": "agent.fleet.coordinator.peers.Peer",
    "agent.fleet.coordinator.scaling.policy.Standing": "agent.fleet.coordinator.scaling.policy.ScalingStatus",
    "agent.fleet.coordinator.shards.policy.Hands": "agent.fleet.coordinator.shards.policy.OperatorOverrides",
    "agent.fleet.coordinator.shards.policy.Remembered": "agent.fleet.coordinator.shards.policy.PlacementHistory",
    "agent.fleet.control.core.messages.Again": "agent.fleet.control.core.messages.FullReportRequest",
    "agent.fleet.control.core.messages.Beat": "agent.fleet.control.core.messages.Heartbeat",
    "agent.fleet.control.core.messages.Done": "agent.fleet.control.core.messages.CommandAck",
    "agent.fleet.control.core.messages.Elsewhere": "agent.fleet.control.core.messages.Redirect",
    "agent.fleet.control.core.messages.Enter": "agent.fleet.control.core.messages.Register",
    "agent.fleet.control.core.messages.Follow": "agent.fleet.control.core.messages.Subscribe",
    "agent.fleet.control.core.messages.Order": "agent.fleet.control.core.messages.AgentCommand",
    "agent.fleet.control.core.messages.Pace": "agent.fleet.control.core.messages.ReportInterval",
    "agent.fleet.control.core.messages.Pulse": "agent.fleet.control.core.messages.HeartbeatAck",
    "agent.fleet.control.core.messages.Took": "agent.fleet.control.core.messages.DocumentAck",
    "agent.fleet.control.core.picture.Delta": "agent.fleet.control.core.report_delta.Delta",
    "agent.core.fleet.messages.Answer": "agent.cache.peers.core.messages.PeerResponse",
    "agent.core.fleet.messages.Ask": "agent.cache.peers.core.messages.PeerRequest",
    "agent.core.fleet.response.Signpost": "agent.cache.peers.core.response.VaryMarker",
    "agent.core.fleet.response.Written": "agent.cache.peers.core.response.StoredResponse",
    "agent.cluster.gossip.facts.Announced": "agent.cluster.gossip.facts.EndpointFact",
    "agent.cluster.gossip.facts.Asked": "agent.cluster.gossip.facts.HotObjects",
    "agent.cluster.gossip.facts.Chair": "agent.cluster.gossip.facts.CoordinatorEndpoint",
    "agent.cluster.gossip.facts.Door": "agent.cluster.gossip.facts.RegionEndpoint",
    "agent.cluster.gossip.facts.Doors": "agent.cluster.gossip.facts.RegionEndpoints",
    "agent.cluster.gossip.facts.Far": "agent.cluster.gossip.facts.RemoteEndpoints",
    "agent.cluster.gossip.facts.FarRegions": "agent.cluster.gossip.facts.RemoteRegions",
    "agent.cluster.gossip.facts.Judgements": "agent.cluster.gossip.facts.EndpointReports",
    "agent.cluster.gossip.facts.Seat": "agent.cluster.gossip.facts.MemberInfo",
    "agent.cluster.gossip.facts.Shares": "agent.cluster.gossip.facts.CacheSharing",
    "agent.cluster.gossip.messages.Ask": "agent.cluster.gossip.messages.RepairRequest",
    "agent.cluster.gossip.messages.Lost": "agent.cluster.gossip.messages.RepairUnavailable",
    "agent.consensus.hierarchy.core.commands.Found": "agent.consensus.hierarchy.core.commands.BootstrapGlobal",
    "agent.consensus.hierarchy.core.commands.Keep": "agent.consensus.hierarchy.core.commands.PersistGlobal",
    "agent.consensus.hierarchy.core.commands.Piece": "agent.consensus.hierarchy.core.commands.SnapshotChunk",
    "agent.consensus.machine.commands.Once": "agent.consensus.machine.commands.Idempotent",
    "agent.consensus.machine.envelope.Sealed": "agent.consensus.machine.envelope.OpaqueEnvelope",
    "agent.consensus.modes.core.epoch.Kept": "agent.consensus.modes.core.epoch.StoredEpoch",
    "agent.consensus.modes.core.messages.Ask": "agent.consensus.modes.core.messages.EpochRequest",
    "agent.consensus.modes.core.messages.Ended": "agent.consensus.modes.core.messages.EpochEnded",
    "agent.consensus.pbft.durable.Piece": "agent.consensus.pbft.durable.RequestHeader",
    "agent.consensus.pbft.ending.EndProof": "agent.consensus.pbft.core.EndProof",
    "agent.consensus.pbft.messages.ReadAsk": "agent.consensus.pbft.messages.ReadRequest",
    "agent.consensus.pbft.messages.Vouch": "agent.consensus.pbft.messages.SnapshotAttestation",
    "agent.core.placement.deaths.Death": "agent.core.placement.poison_keys.OwnerCrash",
    "agent.fleet.placement.document.Place": "agent.fleet.placement.document.MemberAddress",
    "agent.consensus.raft.messages.Held": "agent.consensus.raft.messages.WitnessedCommand",
    "agent.consensus.wal.core.records.Place": "agent.consensus.wal.core.records.EntryPosition",
    "agent.documents.queries.FeedItem": "agent.documents.changes.feed.FeedItem",
    "agent.documents.queries.FeedPart": "agent.documents.changes.feed.FeedPart",
    "agent.documents.queries.FeedQuery": "agent.documents.changes.feed.FeedQuery",
    "agent.consensus.state.questions.Question": "agent.consensus.state.queries.ReadRequest",
    "agent.consensus.state.questions.Told": "agent.consensus.state.queries.ReadResponse",
    "agent.consensus.state.remote_reads.ReadRequest": "agent.consensus.state.queries.ReadRequest",
    "agent.consensus.state.remote_reads.ReadResponse": "agent.consensus.state.queries.ReadResponse",
}
"""A struct's dotted name in the old vectors -> its name today. Add an entry when a struct moves; never regenerate old vectors."""
MOVED = {
    "agent.documents.erasure.external": "agent.documents.subjects.external",
    "agent.cluster.consensus": "agent.consensus",
    "agent.cluster.hierarchy": "agent.consensus.hierarchy",
    "agent.documents.external": "agent.documents.subjects.external",
    "agent.documents.feed": "agent.documents.changes.feed",
    "agent.documents.forwarding": "agent.documents.forwarding.forwarder",
    "agent.documents.personas": "agent.roleplay.chat",
    "agent.documents.revocation": "agent.documents.subjects.revocation",
    "agent.documents.routes": "agent.documents.api.routes",
    "agent.documents.rpc": "agent.documents.forwarding.rpc",
    "agent.documents.subjects": "agent.documents.api.subjects",
    "agent.documents.subscriptions": "agent.documents.changes.subscriptions",
    "agent.documents.webhooks": "agent.documents.events",
    "agent.documents.yjs": "agent.roleplay.rooms.storage.documents",
    "agent.documents.yjs_entries": "agent.roleplay.rooms.storage.entries",
    "agent.documents.yjs_versions": "agent.roleplay.rooms.storage.versions",
    "agent.roleplay.chat.embeddings.meaning": "agent.documents.search.meaning",
    "agent.roleplay.chat.scoring.meaning": "agent.documents.search.meaning",
    "agent.roleplay.chat.indexes.message_index": "agent.documents.text_index.log_index",
    "agent.roleplay.chat.search.message_index": "agent.documents.text_index.log_index",
    "agent.roleplay.chat.message_index": "agent.documents.text_index.log_index",
    "agent.documents.personas.message_index": "agent.documents.text_index.log_index",
    "agent.roleplay.cells.links": "agent.documents.cells.links",
    "agent.roleplay.cells.directory.births": "agent.documents.cells.births",
    "agent.roleplay.events": "agent.documents.events",
}
"""The same for whole modules and packages."""
RENAMED_FIELDS = {"personas_are_spread": "follows_layouts"}
"""Fields of array-like structs, whose names are not written."""


def name_today(old_name: str, present: dict[str, type[msgspec.Struct]]) -> str:
    """A struct that has moved within its package, such as `agent.roleplay.chat`, needs no entry while its class name is unique there."""
    if old_name in RENAMED:
        return RENAMED[old_name]
    moved = [new + old_name.removeprefix(old) for old, new in MOVED.items() if old_name.startswith(f"{old}.")]
    for name in (*moved, old_name):
        if name in present:
            return name
    *packages, class_name = (moved or [old_name])[0].split(".")
    for depth in (2, 3):
        package = ".".join(packages[:depth])
        namesakes = [name for name in present if name.startswith(f"{package}.") and name.endswith(f".{class_name}")]
        if len(namesakes) == 1:
            return namesakes[0]
    return old_name


def structures() -> dict[str, type[msgspec.Struct]]:
    found: dict[str, type[msgspec.Struct]] = {}
    for module in pkgutil.walk_packages(agent.__path__, "agent."):
        if module.name.endswith("__main__") or module.name.startswith(("agent.tools.sim", "agent.ml")):
            continue
        loaded = importlib.import_module(module.name)
        for name, kind in vars(loaded).items():
            if not isinstance(kind, type) or not issubclass(kind, msgspec.Struct) or kind.__module__ != module.name:
                continue
            if kind.__struct_config__.array_like or name in KEPT.get(module.name, ()):
                found[f"{module.name}.{name}"] = kind
    return found


def encoded_as(field_type: msgspec.inspect.Type) -> str:
    """A named tuple is an array, as a plain one is."""
    return type(field_type).__name__.removesuffix("Type").replace("NamedTuple", "Tuple")


def form(kind: type[msgspec.Struct]) -> dict[str, Any]:
    config = kind.__struct_config__
    told = msgspec.inspect.type_info(kind)
    assert isinstance(told, msgspec.inspect.StructType)
    fields = [[field.encode_name, encoded_as(field.type), field.required] for field in told.fields]
    return {"array": config.array_like, "strict": config.forbid_unknown_fields, "tag": config.tag, "fields": fields}


def complaint(old: dict[str, Any], new: dict[str, Any]) -> str:
    """Describe the incompatibility between two builds; empty if there is none."""
    if (old["array"], old["tag"]) != (new["array"], new["tag"]):
        return "is written in another way"
    known = {field[0]: field for field in old["fields"]}
    if old["array"] and [field[0] for field in new["fields"]][: len(known)] != list(known):
        return "has other fields, or in another order: new ones go to the end"
    if gone := known.keys() - {field[0] for field in new["fields"]}:
        return f"has lost {', '.join(sorted(gone))}"
    old_types = {name: kind.replace("NamedTuple", "Tuple") for name, kind, _ in old["fields"]}
    changed = [f"{name} ({old_types[name]} before)" for name, kind, _ in new["fields"] if old_types.get(name, kind) != kind]
    if changed:
        return f"has another type of {', '.join(changed)}"
    added = [field for field in new["fields"] if field[0] not in known]
    if added and added[0][2]:
        return f"{added[0][0]} needs a default: earlier builds do not write it"
    if added and old["strict"]:
        return f"earlier builds refuse it with {added[0][0]}"
    return ""


PASSED = {
    "agent.documents.api.records.WriteRecord": "an owner refuses the operation, and the sender then forwards the request",
    "agent.core.clocks.dotted.DottedSet": "no build stored or sent it",
    "agent.core.clocks.dotted.Entry": "no build stored or sent it",
    "agent.consensus.member_state.MemberState": "floor is written while a group is founded, and no longer",
}
"""Changes that are compatible after all, with the reason."""
RETIRED = (".layout.MoveRequest", ".mover.MoveRequest", ".peer_comparison.Comparison")
"""The ends of the names of messages that were never stored, and that the last release does not send or that are refused unread."""


@pytest.mark.parametrize("file", sorted(FORMS.glob("*.json")), ids=lambda file: str(file.stem))
def test_formats_are_compatible_with_earlier_builds(file: Path) -> None:
    present = structures()
    wrong = {}
    for old_name, old in json.loads(file.read_bytes()).items():
        name = name_today(old_name, present)
        if old["array"]:
            old["fields"] = [[RENAMED_FIELDS.get(field, field), *rest] for field, *rest in old["fields"]]
        if name in PASSED or old_name.endswith(RETIRED):
            continue
        why = complaint(old, form(present[name])) if name in present else "is gone, and earlier builds write it"
        if why:
            wrong[name] = why
    assert not wrong


def test_listed_stored_structs_exist() -> None:
    assert {f"{module}.{name}" for module, names in KEPT.items() for name in names} <= structures().keys()


def test_incompatible_changes_are_detected() -> None:
    class Old(msgspec.Struct, array_like=True):
        a: int
        b: str = ""

    class Longer(msgspec.Struct, array_like=True):
        a: int
        b: str = ""
        c: int = 0

    class Swapped(msgspec.Struct, array_like=True):
        b: str
        a: int

    class Strict(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
        a: int
        b: str = ""

    assert complaint(form(Old), form(Longer)) == ""
    assert "order" in complaint(form(Old), form(Swapped))
    assert "lost b" in complaint({**form(Old), "array": False}, {**form(Old), "array": False, "fields": [["a", "Int", True]]})
    assert "refuse it with c" in complaint(form(Strict), form(Longer))


if __name__ == "__main__":
    print("{" + ",\n".join(f"{json.dumps(name)}: {json.dumps(form(kind))}" for name, kind in sorted(structures().items())) + "}")
