"""What the injector records about an injection. It uses variables of the agent's container, which cannot be edited as annotations can."""

import json
from collections.abc import Mapping
from contextlib import suppress
from hashlib import sha256
from typing import Any, Final

import msgspec
from msgspec import Struct

from agent.fleet.injector.annotations import FIELDS, agent_image
from agent.fleet.injector.config import InjectorConfig, SidecarConfig
from agent.fleet.injector.constants import EXCLUDE_INBOUND_PORTS, RECORD, SAVED_ANNOTATIONS

_BUILT_IN: Final = msgspec.to_builtins(SidecarConfig())


class Record(Struct, frozen=True, omit_defaults=True):
    """The inputs of an injection."""

    settings: dict[str, Any] = {}
    """The effective settings that differ from the built-in defaults."""
    image: str = ""
    agent_config: str = ""
    """A digest."""
    excluded_ports: str = ""
    """The value that the injector wrote over the pod's own `exclude-inbound-ports`."""


def record_of(settings: SidecarConfig, config: InjectorConfig, agent_config: str, excluded_ports: str = "") -> Record:
    changed = {field: value for field, value in msgspec.to_builtins(settings).items() if value != _BUILT_IN[field]}
    digest = sha256(agent_config.encode()).hexdigest()[:12]
    return Record(json.loads(json.dumps(changed)), agent_image(settings, config), digest, excluded_ports)


def variables(record: Record, annotations: Mapping[str, str]) -> list[dict[str, str]]:
    """The container's variables for the record and the pod's own annotations."""
    found = [{"name": RECORD, "value": msgspec.json.encode(record).decode()}]
    if saved := {name: annotations[name] for name in FIELDS if name in annotations}:
        found.append({"name": SAVED_ANNOTATIONS, "value": json.dumps(saved)})
    return found


def read_record(environ: Mapping[str, str]) -> Record | None:
    """None for a pod without an agent, or from a release that kept no record."""
    with suppress(ValueError):
        return msgspec.json.decode(environ.get(RECORD, ""), type=Record)
    return None


def saved_annotations(environ: Mapping[str, str]) -> dict[str, str]:
    with suppress(ValueError):
        saved = msgspec.json.decode(environ.get(SAVED_ANNOTATIONS, ""), type=dict[str, str])
        return {name: saved[name] for name in FIELDS if name in saved}
    return {}


def own_annotations(annotations: Mapping[str, str], environ: Mapping[str, str]) -> dict[str, str]:
    """An injected pod's annotations without the ports that the injector has excluded. `environ` is that of its agent."""
    own = dict(annotations)
    record = read_record(environ)
    if record is not None and own.get(EXCLUDE_INBOUND_PORTS) == record.excluded_ports != "":
        del own[EXCLUDE_INBOUND_PORTS]
        if (original := saved_annotations(environ).get(EXCLUDE_INBOUND_PORTS)) is not None:
            own[EXCLUDE_INBOUND_PORTS] = original
    return own
