"""Finds transactions that a failover or restore has left applied on only some of their shards.

Each shard of a two-phase commit stores a receipt in its own part of the transaction. The receipts are compared whenever a server has
started since the last comparison, and deleted only afterwards.

A shard that has neither the receipt nor the prepared part has lost it. The supervisor deletes receipts after five minutes, and only while
all shards are up and compared. Without a supervisor, routers delete them after a day.
"""

from datetime import datetime
from typing import Final, NamedTuple

from agent.database.admin import prepared
from agent.database.admin.cluster import Cluster, Server
from agent.database.messages import PartialTransaction
from agent.database.migrations import has_receipts
from agent.database.sql import two_phase

_KEPT_FOR: Final = "5 minutes"
_LISTED_MAX: Final = 20
_RESTARTED: Final = t"SELECT compared_server_start IS DISTINCT FROM pg_postmaster_start_time() FROM pilotfish.receipt_state"


class _Receipt(NamedTuple):
    shards: list[str]
    decided_at: datetime


def check(cluster: Cluster, always: bool = False) -> None:
    """Compare the receipts if a server has restarted, and delete old ones. Does nothing unless every shard is up."""
    if not has_receipts(cluster.map.schema) or not cluster.map.shards.keys() <= cluster.stored.keys():
        return
    servers = cluster.servers()
    if always or any(server.value(_RESTARTED) for server in servers):
        _compare(cluster)
        for server in servers:
            server.run(t"UPDATE pilotfish.receipt_state SET compared_server_start = pg_postmaster_start_time()")
    for server in servers:
        server.run(t"SELECT pilotfish.prune_receipts({_KEPT_FOR})")


def _compare(cluster: Cluster) -> None:
    receipts: dict[str, _Receipt] = {}
    present: dict[str, set[str]] = {}
    for server in cluster.servers():
        rows = server.run(t"SELECT id, shards, decided_at FROM pilotfish.receipts")
        receipts.update((decision, _Receipt(shards, decided_at)) for decision, shards, decided_at in rows)
        present[server.name] = {decision for decision, _, _ in rows}

    lost_on: dict[str, list[str]] = {}
    for server in cluster.servers():
        expected = {decision for decision, receipt in receipts.items() if server.name in receipt.shards}
        absent = {decision: receipts[decision] for decision in expected - present[server.name]}
        for decision in _lost(cluster, server, absent):
            lost_on.setdefault(decision, []).append(server.name)
    for decision, shards in lost_on.items():
        finding = t"{decision}, {receipts[decision].decided_at}, {shards}"
        cluster[cluster.map.home].run(t"INSERT INTO pilotfish.partial_transactions VALUES ({finding:q}) ON CONFLICT DO NOTHING")


def _lost(cluster: Cluster, server: Server, absent: dict[str, _Receipt]) -> list[str]:
    """Those that the shard has neither prepared, committed nor pruned. A part passes these states in the order in which they are read."""
    still_prepared = {two_phase.parse_name(name).decision for name in prepared.in_doubt(cluster, server)}
    committed = set(server.column(t"SELECT id FROM pilotfish.receipts WHERE id = ANY ({list(absent)})"))
    pruned_before = server.value(t"SELECT pruned_before FROM pilotfish.receipt_state")
    missing = absent.keys() - still_prepared - committed
    return [decision for decision in missing if absent[decision].decided_at >= pruned_before]


def findings(cluster: Cluster) -> tuple[int, list[PartialTransaction]]:
    """The number of half-applied transactions that nobody has dismissed, and the earliest of them."""
    if not has_receipts(cluster.map.schema) or cluster.map.home not in cluster.stored:
        return 0, []
    home = cluster[cluster.map.home]
    open_findings = t"pilotfish.partial_transactions WHERE NOT dismissed"
    earliest = home.run(t"SELECT decided_at, lost_on FROM {open_findings:q} ORDER BY decided_at LIMIT {_LISTED_MAX}")
    listed = [PartialTransaction(decided_at.isoformat(timespec="milliseconds"), shards) for decided_at, shards in earliest]
    return home.value(t"SELECT count(*) FROM {open_findings:q}"), listed


def dismiss(cluster: Cluster) -> None:
    cluster[cluster.map.home].run(t"UPDATE pilotfish.partial_transactions SET dismissed = true WHERE NOT dismissed")
