"""The asynchronous SDK.

async with AsyncSidecar() as sidecar:
    await sidecar.kv.put("greeting", "hello")
    async with sidecar.lock("nightly") as held:
        ...
"""

import os
import socket
from collections.abc import AsyncIterator, Mapping
from typing import Any, Final, Literal

from pilotfish.address import find_admin, find_api
from pilotfish.admin import Admin, Cache, Cluster
from pilotfish.conversations import Conversation, MessageMatch
from pilotfish.counters import Barrier, Counter
from pilotfish.credentials import Credentials
from pilotfish.documents import Documents, Level, level_options
from pilotfish.errors import SidecarError
from pilotfish.kv import Kv
from pilotfish.leases import Leases
from pilotfish.locks import Election, Leadership, Lock
from pilotfish.objects import Objects
from pilotfish.personas import COLLECTION, Persona, list_conversations
from pilotfish.rooms import Access, Rooms
from pilotfish.scenes import Scene
from pilotfish.transport import TIMEOUT_S, Api, duration, segment
from pilotfish.types import Scope
from pilotfish.usage import Usage, add_usage

__all__ = ["TIMEOUT_S", "AsyncSidecar", "Barrier", "Cache", "Cluster", "Counter", "Election", "Leadership", "Lock"]
SESSION_TTL_S: Final = 60.0


class AsyncSidecar:
    """An asyncio client of the local agent. It connects on first use and can be shared by all tasks of one event loop.

    api, admin: ``host:port`` or ``unix:/path``. The defaults are ``$PILOTFISH_API`` and ``$PILOTFISH_ADMIN``, then the sockets in
    /run/pilotfish, then ports 15030 and 15020 on 127.0.0.1.
    timeout_s: the default time limit of a call, including retries. By default it is 10 s, and calls fail at once in a lasting outage.
    session_ttl_s: the TTL of the session that deduplicates retried commands.
    owner: this client's name in locks and elections. Defaults to the host name and process ID.
    scope: ``local`` for the region's replicated state, ``global`` for that of all regions (requires `consensus.hierarchy`).
    credentials: for an agent with access control. Defaults to the ``$PILOTFISH_ACCESS_*`` variables.
    """

    def __init__(
        self,
        api: str | None = None,
        admin: str | None = None,
        *,
        timeout_s: float | None = None,
        session_ttl_s: float = SESSION_TTL_S,
        owner: str = "",
        scope: Scope = "local",
        credentials: Credentials | None = None,
    ) -> None:
        if scope not in ("local", "global"):
            raise ValueError(f"scope: found {scope!r}, expected local or global")
        self._api = Api(find_api(api), timeout_s, session_ttl_s, scope, credentials)
        self._admin = Admin(find_admin(admin), timeout_s, credentials)
        self._named = owner
        self.kv = Kv(self._api)
        self.leases = Leases(self._api)
        self.objects = Objects(self._api)
        self.rooms = Rooms(self._api)
        self.documents = Documents(self._api)
        self.cache = Cache(self._admin)
        self.cluster = Cluster(self._admin)

    @property
    def _owner(self) -> str:
        """Computed on each use, because the process may have forked since the client was created."""
        return self._named or f"{socket.gethostname()}/{os.getpid()}"

    def persona(self, name: str, *, consistency: Level | None = None, session: Documents | None = None) -> Persona:
        """Return an AI persona's replicated state. `session` defaults to `documents`."""
        return Persona(session or self.documents, name, consistency)

    def conversations(
        self, user: str, *, consistency: Level | None = None, session: Documents | None = None
    ) -> AsyncIterator[Conversation]:
        """The conversations of all personas that hold a message or metadata of the user."""
        return list_conversations(session or self.documents, "/v1/conversations", {"user": user, **level_options(consistency)})

    def recent_conversations(
        self, user: str, *, consistency: Level | None = None, session: Documents | None = None
    ) -> AsyncIterator[Conversation]:
        """The user's conversations with all personas, by the time of their last message, newest first."""
        return list_conversations(session or self.documents, f"/v1/users/{segment(user)}/conversations", level_options(consistency))

    async def search_messages(
        self, user: str, query: str, limit: int = 20, *, consistency: Level | None = None, session: Documents | None = None
    ) -> list[MessageMatch]:
        """The messages in the user's conversations that best match these words."""
        options = {"query": query, "limit": str(limit), **level_options(consistency)}
        page = await (session or self.documents).request("GET", f"/v1/users/{segment(user)}/messages", options, collection=COLLECTION)
        return list(map(MessageMatch.of, page["matches"]))

    async def place_user(self, user: str, *, region: str = "", cell: str = "") -> str:
        """Give a new user a cell in this region, or this cell, and return its name. Raises Conflict if the user already has another."""
        placed = await self.documents.request("PUT", f"/v1/users/{segment(user)}/cell", {}, {"region": region, "cell": cell})
        return str(placed["cell"])

    async def user_token(
        self,
        user: str,
        *,
        collections: Mapping[str, Access] | None = None,
        conversations: Mapping[str, Access] | None = None,
        memories: Mapping[str, Access] | None = None,
        scenes: Mapping[str, Access] | None = None,
        rooms: Mapping[str, Access] | None = None,
        export: bool = False,
        erase: bool = False,
        ttl_s: float = 900.0,
        name: str = "",
        conversations_by_prefix: Mapping[str, Access] | None = None,
        memories_by_prefix: Mapping[str, Access] | None = None,
        group_chats: Mapping[str, Access] | None = None,
        lore: bool = False,
        imports: bool = False,
        api_key: bool = False,
        manage_memory: bool = False,
        plan: str = "",
    ) -> str:
        """Return a token with which a browser reaches this user's own data, and only what the arguments name. Needs `rooms.browser`.

        collections: by collection, the documents `USER` and `USER/...`.
        conversations, memories: by persona, the conversations `USER/...` and the memories of the user.
        scenes, rooms: by name. Writes are made as the user.
        export, erase: all data of the user.
        name: the display name that the user's messages get as `author_name`.
        conversations_by_prefix, memories_by_prefix: the same for all personas whose names start with a prefix, which may be empty.
        group_chats: by `PERSONA/CONVERSATION`. A member reads everything, and changes only messages with the ID `USER/...`.
        lore: also the lore of the personas whose memories it covers.
        imports: importing any author's messages into the user's writable conversations.
        api_key: makes it a key for chat clients, which works only for chat completions and may last a year.
        manage_memory: the memory page, where the user sees, pins and forgets what the personas remember. It also works for an API key.
        plan: limits the user's tokens at the completions endpoint, as in `20000/day, 300000/month`.
        """
        named = {"collections": collections, "conversations": conversations, "memories": memories, "scenes": scenes, "rooms": rooms}
        named |= {"conversations_by_prefix": conversations_by_prefix, "memories_by_prefix": memories_by_prefix, "group_chats": group_chats}
        grants = {kind: dict(resources) for kind, resources in named.items() if resources}
        given = {"name": name, "lore": lore, "imports": imports, "api_key": api_key, "manage_memory": manage_memory, "plan": plan}
        options = {option: value for option, value in given.items() if value}
        body = {"user": user, **grants, **options, "export": export, "erase": erase, "ttl": duration(ttl_s)}
        return str((await self._api.plain("POST", "/v1/user-tokens", body)).json()["token"])

    async def revoke_api_keys(self, user: str) -> None:
        """Revoke the tokens with `api_key` that the user has been issued so far, in every region. Needs `completions`."""
        await self._api.plain("DELETE", f"/v1/api-keys/{segment(user)}")

    async def usage(self, user: str, *, by: Literal["day", "month"] = "day", month: str | None = None) -> list[Usage]:
        """The tokens that the user's turns have cost, for each period and model. `month` selects one, such as `2026-03`."""
        query = {"by": by, "month": month} if month else {"by": by}
        response = await self.documents.request("GET", f"/v1/users/{segment(user)}/usage", query)
        return list(map(Usage.of, response["usage"]))

    async def add_usage(self, user: str, usage: object, *, model: str = "") -> None:
        """Count a model call that is no turn, such as a framework's run. `usage` is its mapping or object of token counts."""
        await add_usage(self._api, user, usage, model)

    # -- coordination

    def lock(self, name: str, *, ttl_s: float = 10.0, wait_s: float | None = None) -> Lock:
        """Return a lock that is renewed while this process runs and expires `ttl_s` after it dies."""
        return Lock(self._api, name, ttl_s, wait_s, self._owner)

    def election(self, name: str, *, ttl_s: float = 10.0) -> Election:
        return Election(self._api, name, ttl_s, self._owner)

    def counter(self, name: str) -> Counter:
        return Counter(self._api, name)

    def barrier(self, name: str, parties: int, *, ttl_s: float = 10.0, wait_s: float | None = None) -> Barrier:
        """Return one participant's handle on a barrier of `parties` participants. Each task needs its own handle."""
        return Barrier(self._api, name, parties, ttl_s, wait_s, self._owner)

    def scene(self, name: str) -> Scene:
        """Return a totally ordered event log with turn-taking."""
        return Scene(self._api, name)

    # -- status

    async def status(self) -> dict[str, Any]:
        """Return the agent's local view of the consensus group: `ready`, `leader`, `term` and `revision`."""
        response: dict[str, Any] = (await self._api.read("/v1/status")).json()
        return response

    async def agent_status(self) -> dict[str, Any]:
        """Return the agent's uptime, services and last reload result."""
        response: dict[str, Any] = await self._admin.get("/status")
        return response

    async def is_ready(self) -> bool:
        """Return whether the agent accepts requests. An unreachable agent gives False, not an exception."""
        try:
            await self._admin.get("/readyz/outbound", None, 1.0)
        except SidecarError:
            return False
        return True

    # -- lifecycle

    async def close(self) -> None:
        """Revoke the leases being renewed, which releases their keys and locks, then close the session and all connections."""
        await self._api.close()
        await self._admin.close()

    async def __aenter__(self) -> "AsyncSidecar":
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
