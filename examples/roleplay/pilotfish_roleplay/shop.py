"""Purchases that cannot spend the same gold twice."""

from typing import Final

from pilotfish import AsyncSidecar, CompareFailed, Update

from .accounts import COLLECTION, Account

PRICES: Final = {"Lantern": 3, "Map of the pass": 6, "Silver sword": 9}


class PurchaseError(Exception):
    """The message is for the player."""


class Shop:
    """A condition is checked by the replica that takes the write, so two replicas could each spend the last coin.

    Only the account's home replica therefore sells, which also works during a partition. With `is_strong`, every replica sells, but only
    while consensus has a quorum.
    """

    def __init__(self, sidecar: AsyncSidecar, is_strong: bool) -> None:
        self._documents = sidecar.documents
        self._is_strong = is_strong

    async def _is_home(self, account: Account) -> bool:
        """A replica's ID changes when it is restored or replaced, so a region's only replica also counts."""
        status = await self._documents.status()
        is_alone = all(other["region"] != account.region for other in status["replicas"])
        return bool(status["replica"] == account.replica or (status["region"] == account.region and is_alone))

    async def buy(self, account: Account, item: str) -> None:
        if item not in PRICES:
            raise PurchaseError("The shop does not sell that.")
        if not self._is_strong and not await self._is_home(account):
            raise PurchaseError(f"Your purse is kept by another server, in region {account.region}.")
        price = PRICES[item]
        # One update checks, pays and delivers. `lacks` also makes a repeated click harmless.
        purchase = Update().require("gold", at_least=price).require("items", lacks=item).increment("gold", -price).add("items", item)
        try:
            await self._documents.document(COLLECTION, account.id, consistency="strong" if self._is_strong else None).update(purchase)
        except CompareFailed:
            raise PurchaseError("You already own that." if item in account.items else "You do not have enough gold.") from None
