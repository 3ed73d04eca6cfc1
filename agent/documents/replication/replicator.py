"""The replication protocol of one replica. It does no network I/O: the agent or a simulation carries its messages.

Connected peers subscribe to each other's logs. A log includes changes from third parties, so any chain of links is enough.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

from msgspec.msgpack import Decoder, encode

from agent.core.replication.messages import Heartbeat, Message, Progress, StreamMessage, Subscribe
from agent.core.replication.roster import KnownReplica, Roster
from agent.documents.erasure import ERASURES
from agent.documents.replica import Replica
from agent.documents.replication.receiver import Receiver
from agent.documents.replication.sender import Sender
from agent.documents.stats import DocumentStats

HEARTBEAT_S: Final = 0.2
LEASE_S: Final = 3.0
"""Of the agents that share a database, the lease holder replicates. Two holders at once would only duplicate work."""

decode_message = Decoder(Message).decode
_decode_roster = Decoder(dict[str, KnownReplica]).decode


@dataclass(slots=True)
class Peer:
    receiver: Receiver
    sender: Sender | None = None
    requested: int = 0
    subscribe_due: bool = True
    heartbeat_due: bool = False
    relayed: dict[str, Progress] = field(default_factory=dict)


def peer_name(region: str, agent: str) -> str:
    return f"{region}/{agent}"


def region_of(peer: str) -> str:
    return peer.partition("/")[0]


class Replicator:
    """Call `tick` and `receive`, commit the replica, then send what `flush` returns."""

    def __init__(self, replica: Replica, agent: str, stats: DocumentStats) -> None:
        self.roster = Roster({})
        self.active = False
        self._replica = replica
        self._agent = agent
        self._stats = stats
        self._holder = f"{agent}.{replica.random.getrandbits(32)}"
        self._term = 0
        self._announced: Progress | None = None
        self._peers: dict[str, Peer] = {}
        self._saved_members: set[str] = set()
        self._write_times: list[float] = []

    @property
    def name(self) -> str:
        return f"postgres-{self._replica.lineage}" if self._replica.database.shared else self._agent

    @property
    def has_work(self) -> bool:
        return any(peer.sender is not None and peer.sender.has_work for peer in self._peers.values())

    def reset(self) -> None:
        """Drop all streams, whose positions are invalid after a failed transaction."""
        for peer in self._peers.values():
            if peer.sender is not None:
                peer.sender.close()
        self._peers.clear()
        self._write_times.clear()
        self.active = False

    def tick(self, connected: Iterable[str]) -> None:
        """Call every HEARTBEAT_S."""
        replica = self._replica
        if replica.database.shared or not self.active:
            self._check_lease()
        if not self.active:
            return
        names = sorted(connected)
        for name in sorted(self._peers.keys() - names):
            peer = self._peers.pop(name)
            peer.receiver.discard_staged()
            if peer.sender is not None:
                peer.sender.close()
        for name in names:
            self._peer(name).heartbeat_due = True
        self._update_roster()
        replica.id_verified = replica.id_verified or all(map(self._has_synced, self.roster.active()))
        replica.trim_log()

    def _has_synced(self, known: KnownReplica) -> bool:
        allows, region = self._replica.config.allows, self._replica.region
        return known.synced_at > 0 and all(at > 0 for name, at in known.behind.items() if allows(name, region))

    def retire(self, replica_id: str) -> None:
        """Queue the request in the database, because another agent may hold the lease."""
        self._replica.begin()
        self._replica.database.execute("INSERT INTO retirements VALUES (?)", replica_id)

    def release(self) -> None:
        """Let another agent take over without waiting for the lease to expire."""
        if self.active and self._replica.database.shared:
            self._replica.database.query("UPDATE replicator SET expires = 0 WHERE holder = ?", self._holder)
        self.reset()

    def _check_lease(self) -> None:
        replica, database = self._replica, self._replica.database
        with replica.reading():
            ((holder, expires, term, saved),) = database.query("SELECT holder, expires, term, roster FROM replicator")
        if self.active and holder == self._holder:
            return
        self.reset()
        now = database.now()
        replicas = _decode_roster(saved) if saved else {}
        if database.shared and holder != self._holder and expires > now:
            self.roster = Roster(replicas)
            return
        # Times from an earlier term may come from another clock.
        self.roster = Roster({name: KnownReplica(known.progress, now, now) for name, known in replicas.items()})
        self._saved_members = {known.progress.replica for known in self.roster.active()}
        replica.begin()
        if database.query("SELECT term FROM replicator") == [(term,)]:
            self._term = max(term + 1, int(database.now()))  # keeps rising even if the store was rolled back
            database.execute("UPDATE replicator SET holder = ?, expires = ?, term = ?", self._holder, database.now() + LEASE_S, self._term)
            database.execute("DELETE FROM snapshot_chunks")
            self.active = True

    def _update_roster(self) -> None:
        replica, database = self._replica, self._replica.database
        now = database.now()
        for (retired,) in database.query("SELECT replica FROM retirements"):
            self.roster.retire(retired, now)
            replica.begin()
            database.execute("DELETE FROM retirements WHERE replica = ?", retired)
        self.roster.expire(self.name, replica.region, replica.config.retire_after, now)
        members = {known.progress.replica for known in self.roster.active()}
        if database.shared or members != self._saved_members:
            replica.begin()
            values = now + LEASE_S, encode(self.roster.replicas), self._holder
            database.execute("UPDATE replicator SET expires = ?, roster = ? WHERE holder = ?", *values)
            self._saved_members = members

    def _peer(self, name: str) -> Peer:
        if name not in self._peers:
            self._peers[name] = Peer(Receiver(self._replica, self._stats, self._write_times))
        return self._peers[name]

    def _resubscribe(self, peer: Peer) -> None:
        peer.receiver.discard_staged()
        peer.receiver = Receiver(self._replica, self._stats, self._write_times)
        peer.subscribe_due = True

    def receive(self, name: str, message: Message) -> None:
        if not self.active:
            return
        peer = self._peer(name)
        if isinstance(message, Subscribe):
            self._on_subscribe(peer, region_of(name), message)
        elif isinstance(message, Heartbeat):
            self._on_heartbeat(peer, message)
        elif message.stream == peer.receiver.stream:
            self._on_stream(peer, message)

    def _on_subscribe(self, peer: Peer, region: str, request: Subscribe) -> None:
        if peer.sender is not None:
            if peer.sender.stream == request.stream:
                return
            peer.sender.close()
        replica = self._replica
        replica.begin()
        if any(seen.get(replica.id, 0) > replica.clock(name).seen.get(replica.id, 0) for name, seen in request.seen.items()):
            # The peer holds writes of ours that we lack: this store was rolled back, and must not reuse their numbers.
            replica.change_identity()
            self._stats.identity_changes += 1
        peer.sender = Sender(replica, region, request)
        peer.relayed.clear()

    def _on_heartbeat(self, peer: Peer, heartbeat: Heartbeat) -> None:
        replica, receiver = self._replica, peer.receiver
        if peer.sender is not None and heartbeat.received[0] == peer.sender.stream:
            peer.sender.acknowledge(heartbeat.received[1])
        # Until the peer has seen one of our later heartbeats, the subscription may still be in flight.
        if heartbeat.sent != (receiver.stream, receiver.number) and (receiver.number or heartbeat.requested == receiver.stream):
            self._resubscribe(peer)
        peer.requested = heartbeat.received[0]
        for progress in heartbeat.progress:
            self.roster.observe(progress, replica.id, self._term, replica.clocks, replica.database.now())
            peer.relayed[progress.replica] = progress

    def _on_stream(self, peer: Peer, message: StreamMessage) -> None:
        if not peer.receiver.receive(message):
            self._resubscribe(peer)
        elif peer.sender is not None:
            for collection, version in peer.receiver.delivered.items():
                peer.sender.peer_has(collection, version)

    def flush(self) -> list[tuple[str, bytes]]:
        """The messages to send, by peer. Call again while `has_work`."""
        now = self._replica.wall_time()
        for written in self._write_times:
            self._stats.record_lag(written, now)
        self._write_times.clear()
        progress = self._progress() if any(peer.heartbeat_due for peer in self._peers.values()) else []
        messages = []
        for name, peer in self._peers.items():
            sender, receiver = peer.sender, peer.receiver
            if peer.subscribe_due:
                messages.append((name, encode(receiver.subscription())))
            if sender is not None and sender.has_work and (data := sender.next_message()):
                messages.append((name, data))
            if peer.heartbeat_due:
                news = [item for item in progress if peer.relayed.get(item.replica) != item]
                peer.relayed = {item.replica: item for item in progress}
                sent = (sender.stream, sender.number) if sender is not None else (0, 0)
                messages.append((name, encode(Heartbeat(sent, (receiver.stream, receiver.number), peer.requested, news))))
            peer.subscribe_due = peer.heartbeat_due = False
        return messages

    def _progress(self) -> list[Progress]:
        """Our own progress, and the latest that we know of every other replica."""
        replica = self._replica
        with replica.reading():  # the heads must be at least as recent as the echoed beats
            own = Progress(
                replica.id,
                self.name,
                replica.region,
                replica.lineage,
                replica.created,
                beat=(self._term, replica.database.now()),
                echoes={known.progress.replica: known.progress.beat for known in self.roster.active()},
                heads={name: clock.heads for name, clock in replica.clocks.items()},
                counts={name: sum(clock.seen.values()) for name, clock in replica.clocks.items()},
                erasures=replica.clock(ERASURES).seen,
            )
        previous, self._announced = self._announced, own
        if previous is not None and previous.replica != own.replica:
            self.roster.observe(previous, own.replica, self._term, replica.clocks, own.beat[1])
            self.roster.retire(previous.replica, own.beat[1])
        return [own, *(known.progress for known in self.roster.replicas.values())]
