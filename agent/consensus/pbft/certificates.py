"""Validates stable checkpoints, prepared certificates, view changes and new views (4.3 and 4.4).

The functions have no side effects. Each returns a description of the problem, or "" if valid.
"""

from collections.abc import Mapping

from msgspec import Struct

from agent.consensus.pbft.context import PbftContext
from agent.consensus.pbft.messages import NULL, Checkpoint, Decision, NewView, Prepared, Proposal, SnapshotAttestation, ViewChange


class NewViewPlan(Struct, frozen=True):
    """What a new view begins with: min-s, the digests of min-s + 1 to max-s, and the proof of the checkpoint at min-s."""

    stable: int
    proof: tuple[Checkpoint, ...]
    digests: tuple[bytes, ...]


def proof_error(context: PbftContext, proof: tuple[Checkpoint, ...]) -> str:
    """Check that a quorum signed the same checkpoint (4.3)."""
    if len({message.sender for message in proof}) < context.quorum:
        return "fewer checkpoints than a quorum"
    if len({message.body() for message in proof}) != 1:
        return "checkpoints that differ"
    return signers_error(context, proof)


def attestations_error(context: PbftContext, vouches: tuple[SnapshotAttestation, ...]) -> str:
    """Check that f + 1 voters, and so at least one correct one, signed the same snapshot digest (OSDI 1999, 4.6; TOCS 2002, 4.6)."""
    if len({message.sender for message in vouches}) < context.f + 1:
        return "fewer vouches than f + 1"
    if len({message.body() for message in vouches}) != 1:
        return "vouches that differ"
    return signers_error(context, vouches)


def signers_error(context: PbftContext, signed: tuple[Checkpoint, ...] | tuple[SnapshotAttestation, ...]) -> str:
    for message in signed:
        if message.sender not in context.voters:
            return "a signer who is no voter"
        if not context.proves(message.sender, message):
            return "a signature that is wrong"
    return ""


def prepared_error(context: PbftContext, cert: Prepared) -> str:
    """Check that the primary's proposal and prepares from distinct backups form a quorum (4.2)."""
    primary = context.primary(cert.view)
    backups = {sender for sender, _ in cert.prepares}
    if len(backups) < context.quorum - 1 or len(backups) != len(cert.prepares):
        return "fewer prepares than a quorum"
    if primary in backups or not backups <= set(context.voters):
        return "a prepare of none of the backups"
    if not context.proves(primary, Proposal(cert.view, cert.seq, cert.digest, cert.shown)):
        return "a proposal that is not its primary's"
    content = (3, cert.view, cert.seq, cert.digest)
    for sender, sig in cert.prepares:
        if not context.verify_statement(sender, content, sig):
            return "a prepare that is not its sender's"
    return ""


def decision_error(context: PbftContext, decision: Decision) -> str:
    """Check committed(m, v, n): commits from a quorum, which includes f + 1 correct members."""
    senders = {sender for sender, _ in decision.commits}
    if len(senders) < context.quorum or len(senders) != len(decision.commits) or not senders <= set(context.voters):
        return "fewer commits than a quorum"
    content = (4, decision.view, decision.seq, decision.digest)
    for sender, sig in decision.commits:
        if not context.verify_statement(sender, content, sig):
            return "a commit that is not its sender's"
    return ""


def view_change_error(context: PbftContext, change: ViewChange) -> str:
    if change.sender not in context.voters or not context.proves(change.sender, change):
        return "a signature that is wrong"
    if change.stable:
        problem = proof_error(context, change.proof)
        if problem or change.proof[0].seq != change.stable:
            return problem or "the proof of another checkpoint"
    elif change.proof:
        return "a proof of the beginning"
    last = change.stable
    for cert in change.prepared:
        if not last < cert.seq <= change.stable + context.config.window:
            return "certificates out of order or beyond the watermarks"
        if cert.view >= change.view:
            return "a certificate of a view to come"
        last = cert.seq
        if problem := prepared_error(context, cert):
            return problem
    return ""


def plan(changes: tuple[ViewChange, ...]) -> NewViewPlan:
    """O from V (4.4): for each number the digest that was prepared in the highest view, else the null request."""
    base = max(changes, key=lambda view_change: view_change.stable)
    best: dict[int, Prepared] = {}
    for change in changes:
        for cert in change.prepared:
            if cert.seq not in best or cert.view > best[cert.seq].view:
                best[cert.seq] = cert
    last = max([base.stable, *best])
    digests = tuple(best[seq].digest if seq in best else NULL for seq in range(base.stable + 1, last + 1))
    return NewViewPlan(base.stable, base.proof, digests)


def new_view_error(context: PbftContext, new: NewView, checked: Mapping[int, ViewChange]) -> str:
    """Check a new view by repeating the primary's computation (4.4). `checked` holds already validated view changes by sender."""
    primary = context.primary(new.view)
    if not context.proves(primary, new):
        return "a signature that is wrong"
    senders = {change.sender for change in new.changes}
    if len(senders) < context.quorum or len(senders) != len(new.changes):
        return "fewer view-changes than a quorum"
    for change in new.changes:
        if change.view != new.view:
            return "a view-change to another view"
        if checked.get(change.sender) != change and (problem := view_change_error(context, change)):
            return problem
    view_plan = plan(new.changes)
    if len(view_plan.digests) > 2 * context.config.window or len(view_plan.digests) != len(new.proposals):
        return "proposals for other numbers"
    for seq, (digest, proposal) in enumerate(zip(view_plan.digests, new.proposals, strict=True), view_plan.stable + 1):
        if (proposal.view, proposal.seq, proposal.digest) != (new.view, seq, digest):
            return "a proposal that does not follow from the view-changes"
        if not context.proves(primary, proposal):
            return "a proposal that is not the primary's"
    return ""
