"""The change streams between one log and its peers. Connected peers subscribe to each other's logs."""

from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Final

from msgspec.msgpack import encode

from agent.documents.replica import Replica
from agent.documents.replication import forks
from agent.documents.replication.core.clock import EMPTY
from agent.documents.replication.core.messages import Changes, Heartbeat, LogSample, Message, StreamMessage, Subscribe
from agent.documents.replication.receiver import Receiver
from agent.documents.replication.sender import WINDOW_BYTES, Sender

CONGESTED_ACK_S: Final = 2.0
"""A full inbox delays acknowledgements by this much, times its congestion. Stopping its senders could withhold the changes for which
another partition waits."""


@dataclass(slots=True)
class Peer:
    receiver: Receiver
    sender: Sender | None = None
    requested: int = 0
    subscribe_due: bool = True
    heartbeat_due: bool = False
    wants_reply: bool = False
    unacknowledged_bytes: int = 0
    acknowledged_at: float = 0.0
    forked: dict[forks.Source, int] = field(default_factory=dict)
    """The sources whose changes differ from the peer's, each with the last number that both have used."""
    is_compared: bool = False
    """Our log has no unrepaired fork from the peer's, so its changes are safe to apply."""


def peer_name(region: str, agent: str) -> str:
    return f"{region}/{agent}"


def region_of(peer: str) -> str:
    return peer.partition("/")[0]


class Streams:
    def __init__(self, replica: Replica, snapshotting: set[Sender]) -> None:
        self.replica = replica
        self.peers: dict[str, Peer] = {}
        self._snapshotting = snapshotting

    @property
    def has_work(self) -> bool:
        return bool(self._busy_senders())

    @property
    def needs_flush(self) -> bool:
        for peer in self.peers.values():
            has_changes = peer.sender is not None and peer.sender.has_work
            if has_changes or peer.subscribe_due or peer.heartbeat_due:
                return True
        return False

    @property
    def is_catching_up(self) -> bool:
        return any(sender.is_catching_up for sender in self._busy_senders())

    def _busy_senders(self) -> list[Sender]:
        return [peer.sender for peer in self.peers.values() if peer.sender is not None and peer.sender.has_work]

    def close(self) -> None:
        for peer in self.peers.values():
            if peer.sender is not None:
                peer.sender.close()
        self.peers.clear()

    def tick(self, connected: Collection[str]) -> None:
        for name in sorted(self.peers.keys() - connected):
            peer = self.peers.pop(name)
            peer.receiver.discard_staged()
            if peer.sender is not None:
                peer.sender.close()
        for name in sorted(connected):
            self._peer(name).heartbeat_due = True

    def peers_awaiting_control(self) -> list[str]:
        """Those for which the next flush has a heartbeat or a subscription."""
        return [name for name, peer in self.peers.items() if peer.heartbeat_due or peer.subscribe_due]

    def request_acknowledgements(self) -> None:
        """Have the peers confirm what they have been sent, without waiting for their next heartbeat."""
        for peer in self.peers.values():
            peer.heartbeat_due = peer.wants_reply = True

    def _peer(self, name: str) -> Peer:
        if name not in self.peers:
            self.peers[name] = Peer(Receiver(self.replica), is_compared=not self.replica.received)
        return self.peers[name]

    def _resubscribe(self, peer: Peer) -> None:
        peer.receiver.discard_staged()
        peer.receiver = Receiver(self.replica)
        peer.subscribe_due = True

    def receive(self, name: str, message: Message) -> None:
        peer = self._peer(name)
        if isinstance(message, Subscribe):
            self._on_subscribe(peer, region_of(name), message)
        elif isinstance(message, Heartbeat):
            self._on_heartbeat(peer, message)
        elif message.stream == peer.receiver.stream and peer.is_compared:
            self._on_stream(peer, message)

    def _on_subscribe(self, peer: Peer, region: str, request: Subscribe) -> None:
        if peer.sender is not None:
            if peer.sender.stream == request.stream:
                return
            peer.sender.close()
            peer.sender = None
        replica = self.replica
        replica.begin()
        own = replica.origin
        found = forks.find(replica, request.samples)
        is_behind = any(seen.get(own, 0) > replica.received.get(name, EMPTY).seen.get(own, 0) for name, seen in request.seen.items())
        if is_behind or any(fork.source.origin == own for fork in found):
            # The peer holds writes of ours that we lack: this store was rolled back, and must not reuse their numbers.
            replica.store.change_identity()
            replica.store.stats.identity_changes += 1
        peer.is_compared = self._repair(peer, found)
        if peer.is_compared:  # otherwise the peer's heartbeats notice that no stream has begun, and it subscribes again
            peer.sender = Sender(replica, region, request, self._snapshotting)

    def _repair(self, peer: Peer, found: list[forks.Fork]) -> bool:
        """Reissue our branches, and send the peer what it needs to reissue its own. Returns whether ours are done."""
        if any(fork.source not in peer.forked for fork in found):
            self._resubscribe(peer)
        peer.forked.update((fork.source, fork.end) for fork in found)
        return all(forks.repair(self.replica, fork) for fork in found)

    def _on_heartbeat(self, peer: Peer, heartbeat: Heartbeat) -> None:
        receiver = peer.receiver
        if peer.sender is not None and heartbeat.received[0] == peer.sender.stream:
            peer.sender.acknowledge(heartbeat.received[1])
        # Until the peer has seen one of our later heartbeats, the subscription may still be in flight.
        if heartbeat.sent != (receiver.stream, receiver.number) and (receiver.number or heartbeat.requested == receiver.stream):
            self._resubscribe(peer)
        peer.requested = heartbeat.received[0]
        peer.heartbeat_due |= heartbeat.wants_reply

    def _on_stream(self, peer: Peer, message: StreamMessage) -> None:
        if not peer.receiver.receive(message):
            self._resubscribe(peer)
            return
        acknowledge_after = WINDOW_BYTES // 8
        peer.unacknowledged_bytes += len(message.data) if isinstance(message, Changes) else acknowledge_after
        peer.heartbeat_due |= peer.unacknowledged_bytes >= acknowledge_after
        if peer.sender is not None:
            for collection, version in peer.receiver.delivered.items():
                peer.sender.peer_has(collection, version)

    def flush(self, *, catch_up: bool = True, is_unread: bool = False) -> list[tuple[str, bytes]]:
        """The messages to send, by peer. Call it after the commit, and again while `has_work`.

        Without `catch_up`, the senders that would have to read the database wait.
        """
        messages = []
        for name, peer in self.peers.items():
            sender = peer.sender
            if peer.subscribe_due:
                samples = self._samples(name, peer)
                messages.append((name, encode(peer.receiver.subscription(samples))))
            may_send = sender is not None and sender.has_work and (catch_up or not sender.is_catching_up)
            if sender is not None and may_send and (data := sender.next_message()):
                messages.append((name, data))
            if peer.heartbeat_due:
                messages.append((name, encode(self._heartbeat(peer, is_unread))))
            peer.subscribe_due = peer.heartbeat_due = peer.wants_reply = False
        return messages

    def _samples(self, name: str, peer: Peer) -> list[LogSample]:
        allows = self.replica.config.allows
        return [sample for sample in forks.samples(self.replica, peer.forked) if allows(sample.collection, region_of(name))]

    def _heartbeat(self, peer: Peer, is_unread: bool) -> Heartbeat:
        sent = (peer.sender.stream, peer.sender.number) if peer.sender is not None else (0, 0)
        now = self.replica.database.now()
        acknowledged = 0
        congestion = self.replica.congestion
        if congestion <= 1.0 or now - peer.acknowledged_at > CONGESTED_ACK_S * congestion:
            acknowledged = peer.receiver.number
            peer.acknowledged_at = now
            peer.unacknowledged_bytes = 0
        return Heartbeat(sent, (peer.receiver.stream, acknowledged), peer.requested, [], peer.wants_reply, is_unread)
