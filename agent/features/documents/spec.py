"""Registers the `documents` feature."""

from typing import TYPE_CHECKING

from agent.framework.spec import FeatureSpec, PeerPort, ServiceKey

if TYPE_CHECKING:
    from agent.documents.api.requests import Requests
    from agent.documents.api.routes import Routes
    from agent.documents.changes.broadcasts import Broadcasts
    from agent.documents.changes.streams import ChangeStreams
    from agent.documents.forwarding.forwarder import Forwarder
    from agent.documents.scanner import Scanner
    from agent.documents.service import DocumentService
    from agent.documents.subjects.external import ExternalStores
    from agent.roleplay.rooms.storage.documents import YjsDocuments

DOCUMENTS: ServiceKey[DocumentService] = ServiceKey("documents")
"""Published in `start`, unless the agent is a client."""
DOCUMENT_REQUESTS: ServiceKey[Requests] = ServiceKey("document_requests")
DOCUMENT_SCANNER: ServiceKey[Scanner] = ServiceKey("document_scanner")
"""For features that serve their own operations at a partition's owner. Published like `DOCUMENTS`."""
DOCUMENT_ROUTES: ServiceKey[Routes] = ServiceKey("document_routes")
BROADCASTS: ServiceKey[Broadcasts] = ServiceKey("broadcasts")
DOCUMENT_FORWARDER: ServiceKey[Forwarder] = ServiceKey("document_forwarder")
CHANGE_STREAMS: ServiceKey[ChangeStreams] = ServiceKey("change_streams")
EXTERNAL_STORES: ServiceKey[ExternalStores] = ServiceKey("external_stores")
YJS_DOCUMENTS: ServiceKey[YjsDocuments] = ServiceKey("yjs_documents")
"""Published in `start`."""

SPEC = FeatureSpec(
    name="documents",
    enabled=lambda settings: settings.documents is not None,
    requires=("api",),
    factory="agent.features.documents.feature:DocumentsFeature",
    validate="agent.features.documents.validation:validate",
    sections=("documents",),
    complete="agent.core.pod_environment:ephemeral_warnings",
    env={f"PILOTFISH_DOCUMENTS_{field.upper()}": ("documents", field) for field in ("data", "postgres", "bind", "advertise")},
    secrets=(
        "documents.postgres",
        "documents.webhooks.*.secret",
        "documents.webhooks.*.url",
        "documents.webhooks.*.kafka_options.*",
    ),
    status={"documents": None},
    status_types="agent.features.documents.status:STATUS",
    ports=(PeerPort("documents", 7951, "documents.bind", picks_free_port=True),),
    metrics="agent.features.documents.metrics:METRICS",
    coordinator_parts=("agent.features.documents.console:ReplicationPart",),
    commands={"documents": ("agent.cli.commands.documents", "use replicated documents: status, get, update, watch, export, erase, …")},
)
