"""Finds the configurations in which agents have no common place to decide a conditional write."""

from agent.app.ineffective import Findings
from agent.framework.config import Settings


def refused_writes(settings: Settings) -> list[str]:
    if settings.cluster is None:
        return []
    is_linked = settings.cluster.wan is not None
    found = (*_documents(settings, is_linked=is_linked), *_objects(settings, is_linked=is_linked))
    return [f"{path}: {message}" for path, message in found]


def _documents(settings: Settings, *, is_linked: bool) -> Findings:
    """The owners of one PostgreSQL database are one replica."""
    documents, consensus = settings.documents, settings.consensus
    if documents is None or documents.role != "owner":
        return
    if consensus is None and not documents.postgres:
        yield "documents", "with a second replica, conditional writes are refused; configure `consensus`"
    if is_linked and settings.cells is None and (consensus is None or consensus.hierarchy is None):
        yield "documents", "with a replica in another region, conditional writes are refused; configure `consensus.hierarchy`"


def _objects(settings: Settings, *, is_linked: bool) -> Findings:
    objects = settings.objects
    if objects is None:
        return
    from agent.cache.objects.core.policy import LOCAL, resolve

    configured = {name for name, tier in (("l2", settings.tiers.l2), ("l3", settings.tiers.l3)) if tier is not None}
    can_use_consensus = settings.consensus is not None and settings.cluster is not None and settings.cluster.peers is not None
    for path, namespace in (("default", objects.default), *((f"namespaces.{name}", each) for name, each in objects.namespaces.items())):
        policy = resolve(namespace)
        tiers = configured.intersection(policy.tiers)
        if not tiers and not can_use_consensus:
            remedy = "store it in tiers.l2, or configure both `consensus` and `cluster.peers`"
            yield f"objects.{path}", f"with a second agent, conditional puts are refused; {remedy}"
        elif is_linked and objects.coherence.regions and "l3" not in tiers and policy.affinity not in (LOCAL, settings.agent.region):
            remedy = "store it in tiers.l3, or give it the affinity `local` or this region's name"
            yield f"objects.{path}", f"with a second region, conditional puts are refused; {remedy}"
