"""Member state transitions and the precedence of conflicting updates (SWIM section 4.2, memberlist's state.go).

A higher incarnation wins; of the same incarnation, dead beats suspect beats alive. Only a member itself raises its incarnation.
"""

from collections.abc import Callable
from typing import Final

from msgspec import structs

from agent.cluster.swim.context import QUIET, REAP, SUSPICION, SwimContext
from agent.cluster.swim.members import Member, Suspicion, place_of
from agent.cluster.swim.messages import ALIVE, DEAD, LEFT, SUSPECT, Alive, Dead, NodeState, Suspect
from agent.core.host_port import Place

INCARNATION_MAX: Final = 0xFFFFFFFF - 1
"""memberlist uses 32 bits. An accusation at the maximum could never be refuted, so it is ignored."""
NAME_MAX: Final = 255


def overlaps(ours: tuple[int, ...], theirs: tuple[int, ...]) -> bool:
    """Whether both the protocol and the delegate version ranges overlap. Each is (minimum, maximum, current)."""
    minimum, maximum = theirs[0], theirs[1]
    if minimum < 1 or maximum < minimum or theirs[4] < theirs[3]:
        return False
    return max(ours[0], minimum) <= min(ours[1], maximum) and max(ours[3], theirs[3]) <= min(ours[4], theirs[4])


class Rules:
    def __init__(self, context: SwimContext, objection: Callable[[str, bytes], str]) -> None:
        self._context = context
        self._objection = objection

    def announce(self) -> None:
        """Gossip this member's current state."""
        own = self._context.own.node
        alive = Alive(own.incarnation, own.name, own.address, own.port, own.meta, own.versions)
        self._context.spread(own.name, alive)

    def on_alive(self, alive: Alive) -> None:
        context = self._context
        if alive.node == context.name:
            self._on_alive_of_self(alive)
            return
        member = context.members.by_name.get(alive.node)
        if member is None:
            self._add_member(alive)
            return
        node = member.node
        moved = alive.address != node.address or alive.port != node.port
        if moved and len(alive.address) not in (4, 16):
            context.counters.ignored += 1
            return
        if moved and node.state < DEAD:
            # Two processes claim one name, or the member restarted elsewhere undetected. The known member keeps the name. Once it is dead,
            # a higher incarnation can reclaim it, which memberlist allows only with DeadNodeReclaimTime.
            host, port = place_of(alive.address, alive.port)
            context.emit("conflict", node, f"also claimed from {host} port {port}")
            return
        if alive.incarnation <= node.incarnation:
            return
        if not self._is_acceptable(alive):
            return
        now = context.now
        changed = alive.meta != node.meta or alive.versions != node.versions
        context.members.change(
            member, NodeState(alive.node, alive.address, alive.port, alive.incarnation, ALIVE, alive.meta, alive.versions), now
        )
        member.suspicion = None
        context.spread(alive.node, alive)
        if node.state >= DEAD:
            context.emit("join", member.node)
        else:
            if node.state == SUSPECT:
                context.emit("refute", member.node)
            if changed:
                context.emit("update", member.node)

    def _add_member(self, alive: Alive) -> None:
        """Add a previously unknown member."""
        context = self._context
        if (
            not 0 < len(alive.node) <= NAME_MAX
            or len(context.members.by_name) >= context.config.members_max
            or not self._is_acceptable(alive)
        ):
            context.counters.ignored += 1
            return
        node = NodeState(alive.node, alive.address, alive.port, alive.incarnation, ALIVE, alive.meta, alive.versions)
        context.members.add(node, context.now)
        context.spread(alive.node, alive)
        context.emit("join", node)

    def _is_acceptable(self, alive: Alive) -> bool:
        is_valid = (
            alive.incarnation <= INCARNATION_MAX
            and len(alive.address) in (4, 16)
            and len(alive.meta) <= self._context.config.meta_bytes_max
            and overlaps(self._context.own.node.versions, alive.versions)
        )
        if not is_valid:
            return False
        objection = self._objection(alive.node, alive.meta)
        if objection:
            refused = NodeState(alive.node, alive.address, alive.port, alive.incarnation, ALIVE, alive.meta, alive.versions)
            self._context.emit("refuse", refused, objection)
        return not objection

    def _on_alive_of_self(self, alive: Alive) -> None:
        """Handle an `Alive` with our name: an echo, a message from before a restart, or a name conflict."""
        context = self._context
        own = context.own.node
        if context.leaving or alive.incarnation > INCARNATION_MAX or len(alive.address) not in (4, 16):
            return
        if alive.address != own.address or alive.port != own.port:
            # Report even an older incarnation, because peers ignore us while that member is alive.
            other = NodeState(alive.node, alive.address, alive.port, alive.incarnation, ALIVE, alive.meta, alive.versions)
            host, port = place_of(alive.address, alive.port)
            context.emit("conflict", other, f"claims our name from {host} port {port}")
            return
        if alive.incarnation < own.incarnation:
            return
        if alive.incarnation == own.incarnation and alive.meta == own.meta and alive.versions == own.versions:
            return
        self._raise_incarnation(alive.incarnation)
        self.announce()

    def on_suspect(self, suspect: Suspect, asker: Place | None = None) -> None:
        """Handle a suspicion. `asker` is the sender's address if it arrived in a packet."""
        context = self._context
        member = context.members.by_name.get(suspect.node)
        if member is None:
            return
        node = member.node
        if suspect.incarnation < node.incarnation or suspect.incarnation > INCARNATION_MAX:
            return
        if member is context.own:
            self._refute(suspect.incarnation, suspect.source)
            return
        suspicion = member.suspicion
        if suspicion is not None:
            if suspicion.confirm(suspect.source):
                context.schedule(suspicion.deadline, SUSPICION, suspect.node)
                context.spread(suspect.node, suspect)
            return
        if node.state != ALIVE:
            if node.state == DEAD and asker is not None:
                # The sender missed the failure and gossip about it has ended, so its suspicion would never be confirmed.
                context.post(asker, Dead(node.incarnation, node.name, context.name))
            return
        suspicion = Suspicion(context.config, context.now, context.members.count, suspect.source)
        member.suspicion = suspicion
        context.schedule(suspicion.deadline, SUSPICION, suspect.node)
        context.members.set_state(member, SUSPECT, suspect.incarnation, context.now)
        context.counters.suspicions += 1
        context.spread(suspect.node, suspect)
        context.emit("suspect", member.node, suspect.source)

    def accusation(self, name: str) -> Dead | None:
        """Return a `Dead` message for a sender that we consider dead or departed, so that it can refute.

        It may have been falsely accused, or have restarted with an incarnation too low to override the old one.
        """
        member = self._context.members.by_name.get(name)
        if member is None or member.node.state < DEAD:
            return None
        return Dead(member.node.incarnation, name, self._context.name)

    def on_suspicion_due(self, name: str) -> None:
        """Declare a suspect dead if it did not refute in time."""
        context = self._context
        member = context.members.by_name.get(name)
        # Each confirmation adds a timer, so a stale timer finds a different deadline or no suspicion.
        if member is not None and member.suspicion is not None and member.suspicion.deadline <= context.now:
            detail = f"{member.suspicion.confirmations} confirmations"
            self.on_dead(Dead(member.node.incarnation, name, context.name), detail)

    def on_dead(self, dead: Dead, detail: str = "", asker: Place | None = None) -> None:
        """Handle a failure or leave. `asker` is the sender's address if it arrived in a packet."""
        context = self._context
        member = context.members.by_name.get(dead.node)
        if member is None:
            return
        node = member.node
        if dead.incarnation < node.incarnation:
            if member is context.own and asker is not None and not context.leaving:
                # The sender knows only our previous incarnation. It ignored our `Alive` while the old address held the name, and that
                # message is no longer gossiped.
                context.post(asker, Alive(node.incarnation, node.name, node.address, node.port, node.meta, node.versions))
            return
        left = dead.node == dead.source
        if dead.incarnation > INCARNATION_MAX or node.state == LEFT or (node.state == DEAD and not left):
            return
        if member is context.own:
            if not context.leaving:
                self._refute(dead.incarnation, dead.source)
            return
        member.suspicion = None
        self._mark_dead(member, LEFT if left else DEAD, dead.incarnation)
        context.spread(dead.node, dead)
        context.emit("leave" if left else "fail", member.node, detail or dead.source)

    def remove(self, name: str) -> None:
        """See `io.Remove`."""
        member = self._context.members.by_name.get(name)
        if member is not None and member.node.state == DEAD:
            self.on_dead(Dead(member.node.incarnation, name, name), "removed")

    def _mark_dead(self, member: Member, state: int, incarnation: int) -> None:
        context = self._context
        context.members.set_state(member, state, incarnation, context.now)
        name = member.node.name
        context.schedule(context.now + context.config.gossip_to_the_dead_s, QUIET, name)
        context.schedule(context.now + context.config.reap_s, REAP, name)

    def on_quiet_due(self, name: str) -> None:
        context = self._context
        member = context.members.by_name.get(name)
        if member is not None and member.changed_at + context.config.gossip_to_the_dead_s <= context.now:
            context.members.drop_recent(member)

    def on_reap_due(self, name: str) -> None:
        context = self._context
        member = context.members.by_name.get(name)
        # One that came back and died again has a later timer of its own.
        if member is not None and member.node.state >= DEAD and member.changed_at + context.config.reap_s <= context.now:
            context.members.reap(member)
            context.emit("reap", member.node)

    def _refute(self, incarnation: int, source: str) -> None:
        """Refute an accusation with a higher incarnation, and lower local health because a peer could not reach us."""
        context = self._context
        context.counters.refutations += 1
        context.awareness.apply(1)
        self._raise_incarnation(incarnation)
        self.announce()
        context.emit("refute", context.own.node, source)

    def _raise_incarnation(self, incarnation: int) -> None:
        context = self._context
        own = context.own
        later = max(own.node.incarnation, incarnation) + 1
        assert later > own.node.incarnation
        context.members.change(own, structs.replace(own.node, incarnation=later), context.now)

    def update_meta(self, meta: bytes) -> None:
        context = self._context
        if len(meta) > context.config.meta_bytes_max:
            raise ValueError(f"metadata: found {len(meta)} bytes, expected at most {context.config.meta_bytes_max}")
        own = context.own
        if meta != own.node.meta:
            context.members.change(own, structs.replace(own.node, meta=meta, incarnation=own.node.incarnation + 1), context.now)
            self.announce()

    def on_states(self, nodes: tuple[NodeState, ...]) -> None:
        """Merge a peer's member list from a push/pull. Members that it considers dead only become suspects, so that they can refute."""
        by_name = self._context.members.by_name
        own = self._context.own
        for node in nodes:
            known = by_name.get(node.name)
            if known is not None and known is not own:
                # The common case: nothing has changed.
                ours = known.node
                if ours is node or (
                    ours.incarnation == node.incarnation
                    and ours.state == node.state
                    and ours.address == node.address
                    and ours.port == node.port
                ):
                    continue
            if node.state == ALIVE:
                self.on_alive(Alive(node.incarnation, node.name, node.address, node.port, node.meta, node.versions))
            elif node.state == LEFT:
                self.on_dead(Dead(node.incarnation, node.name, node.name))
            else:
                if known is None and node.state == SUSPECT:
                    # Add an unknown suspect first, since its refutation may never reach us.
                    self.on_alive(Alive(node.incarnation, node.name, node.address, node.port, node.meta, node.versions))
                self.on_suspect(Suspect(node.incarnation, node.name, self._context.name))
