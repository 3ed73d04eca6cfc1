"""Guest accounts. Replace `sign_up` and `authenticate` with your own login; the rest of the app needs only an `Account`."""

import hashlib
import hmac
import re
import secrets
import time
from dataclasses import dataclass
from typing import Final

from pilotfish import AsyncSidecar, Update

COLLECTION: Final = "accounts"
STARTING_GOLD: Final = 10
_TOKEN: Final = re.compile(r"(user-[0-9a-f]{24})\.([\w-]{43})", re.ASCII)


@dataclass(frozen=True)
class Account:
    id: str
    """The subject of export and erasure. It is random: a name of the player's choice could be that of a persona or a room."""
    name: str
    gold: int
    items: list[str]
    read_at: float
    """Writes pass it on, so that the agent refuses them if an erasure or a deletion has come since, as during a slow upload."""


def _digest(secret: str) -> str:
    return hashlib.sha256(secret.encode()).hexdigest()


class Accounts:
    def __init__(self, sidecar: AsyncSidecar) -> None:
        self._documents = sidecar.documents

    async def sign_up(self, name: str) -> str:
        """Returns the account's token. It works in every region, until the account is erased."""
        user, secret = f"user-{secrets.token_hex(12)}", secrets.token_urlsafe(32)
        update = Update().set("name", name).set("token_sha256", _digest(secret)).increment("gold", STARTING_GOLD)
        await self._documents.document(COLLECTION, user).update(update)
        return f"{user}.{secret}"

    async def authenticate(self, token: str) -> Account | None:
        if not (match := _TOKEN.fullmatch(token)):
            return None
        read_at = time.time()
        snapshot = await self._documents.document(COLLECTION, match[1]).get()
        fields = (snapshot and snapshot.value) or {}
        if not hmac.compare_digest(fields.get("token_sha256", ""), _digest(match[2])):
            return None
        return Account(match[1], fields["name"], fields["gold"], fields.get("items", []), read_at)

    async def wait_erased(self, account: Account) -> None:
        async for snapshot in self._documents.document(COLLECTION, account.id).watch():
            if snapshot.value is None:
                return
