"""What a user token allows. `roleplay/browser/tokens.py` signs and verifies it."""

import re
from typing import Annotated, Final, Literal, NamedTuple

from msgspec import Meta, Struct

from agent.runtime.api.errors import bad
from agent.runtime.api.user_key import MANAGER_USER

SYSTEM_COLLECTIONS: Final = frozenset({"personas", "rooms", "scene-events", "model-usage"})
"""Their documents have a structure that only their own APIs maintain."""
_LIMIT: Final = re.compile(r" *([0-9]{1,15}) */ *(day|month) *")

Access = Literal["read", "write"]
Name = Annotated[str, Meta(min_length=1, max_length=200)]
Resources = dict[Name, Access]
Prefixes = dict[Annotated[str, Meta(max_length=200)], Access]


def plan_limits(plan: str) -> dict[str, int]:
    """The tokens that a plan allows, by `day` and `month`. Raises ApiError (400)."""
    limits = [_LIMIT.fullmatch(limit) for limit in plan.split(",")]
    by_period = {limit[2]: int(limit[1]) for limit in limits if limit}
    if len(by_period) < len(limits):
        raise bad("plan", plan, "tokens per day, per month or both, such as 20000/day, 300000/month")
    return by_period


def _access_to(persona: str, by_name: Resources, by_prefix: Prefixes) -> Resources:
    """The greatest access that any entry gives."""
    found = {access for prefix, access in by_prefix.items() if persona.startswith(prefix)}
    if persona in by_name:
        found.add(by_name[persona])
    if not found:
        return {}
    return {persona: "write" if "write" in found else "read"}


class UserGrant(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """What a user may do. Write access includes read access."""

    user: Annotated[str, Meta(min_length=1, max_length=128, description="The user's ID, without a slash.")]
    collections: Annotated[Resources, Meta(description="By collection: the documents USER and USER/...")] = {}
    conversations: Annotated[Resources, Meta(description="By persona: the conversations USER/...")] = {}
    memories: Annotated[Resources, Meta(description="By persona: its memories of the user.")] = {}
    scenes: Annotated[Resources, Meta(description="By scene: reading it, or also posting and acting as the user.")] = {}
    rooms: Annotated[Resources, Meta(description="By room: obtaining room tokens as the user.")] = {}
    export: Annotated[bool, Meta(description="Exporting the user's data.")] = False
    erase: Annotated[bool, Meta(description="Erasing the user's data.")] = False
    name: Annotated[str, Meta(max_length=200, description="The display name that the user's messages get as `author_name`.")] = ""
    conversations_by_prefix: Annotated[Prefixes, Meta(description="Like `conversations`, for all personas whose names start so.")] = {}
    memories_by_prefix: Annotated[Prefixes, Meta(description="Like `memories`, for all personas whose names start so.")] = {}
    group_chats: Annotated[Resources, Meta(description="By PERSONA/CONVERSATION: reading it, or also writing as a member.")] = {}
    lore: Annotated[bool, Meta(description="Recalling the lore of the personas whose memories the token covers.")] = False
    imports: Annotated[bool, Meta(description="Importing any author's messages into the user's writable conversations.")] = False
    api_key: Annotated[bool, Meta(description="The token works only for chat completions, and may last a year.")] = False
    manage_memory: Annotated[bool, Meta(description="Seeing, pinning and forgetting memories, also with `api_key`.")] = False
    plan: Annotated[str, Meta(max_length=100, description="Limits the user's tokens, as in `20000/day, 300000/month`.")] = ""

    def conversations_of(self, persona: str) -> Resources:
        return _access_to(persona, self.conversations, self.conversations_by_prefix)

    def memories_of(self, persona: str) -> Resources:
        return _access_to(persona, self.memories, self.memories_by_prefix)

    def check(self) -> None:
        """Raises ApiError (400) if the grant could reach data that is not the user's."""
        if "/" in self.user or not self.user.isprintable():
            raise bad("user", self.user, "printable text without a slash")
        if self.user == MANAGER_USER:
            raise bad("user", self.user, "another ID, since this one is reserved")
        if self.plan:
            plan_limits(self.plan)
        if reserved := SYSTEM_COLLECTIONS & self.collections.keys():
            raise bad("collections", min(reserved), "an application's collection; grant conversations, memories, scenes or rooms instead")
        if any(
            "/" in persona for persona in (*self.conversations, *self.memories, *self.conversations_by_prefix, *self.memories_by_prefix)
        ):
            raise bad("persona", "a slash", "a name without one")
        for name in self.group_chats:
            if not all(name.partition("/")) or not name.isprintable():
                raise bad("group_chats", name, "PERSONA/CONVERSATION")
        # Erasing the user would take a shared thing of the same name. A scene or room below `USER/` is the user's own.
        if self.user in {*self.conversations, *self.memories, *self.scenes, *self.rooms}:
            raise bad("user", self.user, "an ID that is not also the name of a persona, scene or room")


class VerifiedToken(NamedTuple):
    """The claims of a user token. Times are Unix times."""

    grant: UserGrant
    issued_at: float
    expires_at: float

    @property
    def parameter(self) -> bytes:
        """The value of `user_request.TOKEN_PARAMETER`."""
        return f"{self.issued_at}/{self.grant.user}".encode()
