"""One agent in which Ann has secrets of every kind, and the checks that another's call has neither shown nor changed them."""

import asyncio
import json
from contextlib import ExitStack
from typing import NamedTuple

from pilotfish import Sidecar
from pilotfish.adapters.langgraph import PilotfishStore
from pilotfish.distributed import DistributedSystemsManager
from tests.harness.agent import AgentProcess
from tests.harness.completions import ScriptedModel
from tests.harness.wait import BOUND_S
from tests.roleplay.integration.user_data.operations import TEXT

INTERFACES = ("http", "tokens", "python", "typescript", "adapters", "manager", "cli")
SECRET = "secret of ann"


class Outcome(NamedTuple):
    is_refused: bool
    """As a bad request, or for its credentials."""
    shown: str


def filled(value, user, persona):
    """Replace a row's placeholders. Without a user, the user itself becomes None."""
    if isinstance(value, dict):
        return {name: filled(item, user, persona) for name, item in value.items()}
    if isinstance(value, list | tuple):
        return type(value)(filled(item, user, persona) for item in value)
    if not isinstance(value, str):
        return value
    if user is None and value in ("USER", "USER-own"):
        return None if value == "USER" else ""
    return value.replace("USER", user or "").replace("PERSONA", persona)


class World(ExitStack):
    """Each interface has a persona of its own, and so a user with that name."""

    def __init__(self, folder):
        super().__init__()
        self.folder = folder
        self.model = self.enter_context(ScriptedModel())
        sections = self.model.sections(**{f"mira-{name}": {"prompt": "You are Mira."} for name in INTERFACES})
        sections["rooms"]["browser"]["requests_per_second"] = 10_000
        documents = {"data": str(folder / "data"), "collections": {"notes": {"indexes": ["owner"]}}}
        agent = self.enter_context(AgentProcess({**sections, "objects": {}, "documents": documents}))
        self.api = agent.addresses["api"][0]
        self.browser_listener = agent.addresses["rooms"][0]
        self.sidecar = self.enter_context(Sidecar(self.api, timeout_s=BOUND_S))
        self.manager = self.enter_context(DistributedSystemsManager({"sidecar": {"api": self.api, "admin": agent.addresses["admin"]}}))
        self.store = PilotfishStore(self.sidecar, user_at=1)

    def give_secrets(self, user, persona_name):
        secret = f"secret of {user}"
        persona = self.sidecar.persona(persona_name)
        persona.remember(secret, id=f"{user}/fact", user=user)
        persona.add_message(f"{user}/inn", user, secret, id=f"{user}/m", user=user)
        persona.set_conversation_metadata(f"{user}/inn", {"title": secret}, user=user)
        persona.relate(user, {secret: 0.5})
        self.sidecar.persona(f"{persona_name}-own").set_character(prompt=secret, user=user)
        for name in (user, f"{user}/diary"):
            self.sidecar.documents.document("notes", name).put({"owner": user, "text": secret})
        self.store.put(("facts", user), "key", {"text": secret})
        asyncio.run(self.manager.cache_manager.put(f"{user}/profile", secret, user_id=user))

    def of_ann(self, persona_name):
        """Her data, and what her prompts would quote."""
        exported = [(one["collection"], one["id"], one["value"]) for one in self.sidecar.documents.export("ann", wait_s=0).documents]
        context = self.sidecar.persona(persona_name).context("ann", TEXT)
        cached, _ = asyncio.run(self.manager.cache_manager.get("ann/profile", user_id="ann"))
        return json.dumps([exported, cached, sorted(one.content for one in context.lore + context.memories)], sort_keys=True)
