"""Collaboration rooms: `sidecar.rooms`."""

from typing import TYPE_CHECKING, Literal

from pilotfish.transport import Api, duration

if TYPE_CHECKING:
    from pilotfish.room import Room

Access = Literal["read", "write"]


class Rooms:
    def __init__(self, api: Api) -> None:
        self._api = api

    def join(self, name: str) -> "Room":
        """Return a participant: `async with sidecar.rooms.join("tavern") as room`. Needs the SDK's `rooms` extra."""
        try:
            from pilotfish.room import Room
        except ModuleNotFoundError as error:
            raise ImportError("joining a room needs pycrdt: pip install 'pycrdt>=0.14,<0.15'") from error
        return Room(self._api, name)

    async def token(self, name: str, access: Access, *, ttl_s: float = 3600.0) -> str:
        """Return a token that admits a browser to one room. The agent closes the connection when the token expires."""
        response = await self._api.plain("POST", "/v1/room-tokens", {"room": name, "access": access, "ttl": duration(ttl_s)})
        return str(response.json()["token"])
