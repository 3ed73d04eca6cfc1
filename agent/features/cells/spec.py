"""Registers the `cells` feature."""

from agent.framework.spec import FeatureSpec, PeerPort

SPEC = FeatureSpec(
    name="cells",
    enabled=lambda settings: settings.cells is not None,
    requires=("api",),
    factory="agent.features.cells.feature:CellsFeature",
    validate="agent.features.cells.validation:validate",
    sections=("cells",),
    reloadable=("cells.members", "cells.keys"),
    secrets=("cells.keys.*",),
    ports=(PeerPort("cells", 7952, "cells.bind", in_sidecars=False),),
    status={"cells": None},
    status_types="agent.roleplay.cells.responses:STATUS",
    metrics="agent.features.cells.metrics:METRICS",
    coordinator_parts=("agent.features.cells.console:CellsPart",),
    commands={"cells": ("agent.cli.commands.cells", "show cells, and place or move users: status, find, place, move")},
)
