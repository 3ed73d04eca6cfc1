"""Base class for remote backends: builds commits and leadership terms from conditional transactions and leases."""

import asyncio
from collections.abc import Collection, Mapping
from typing import Final

from agent.fleet.coordinator.store.interfaces import Conflict, Entry, OutcomeUnknown, StoreUnavailable, Term, TermOver, check_commit

CAMPAIGN_POLL_S: Final = 0.25
"""How often a candidate checks whether the leadership is free."""


class RemoteStore[L]:
    """Stores committed keys under `<prefix>data/` and leaders under `<prefix>terms/`.

    A term is a key attached to the leader's lease, and its creation revision is the term number. `L` is the backend's lease type.
    """

    def __init__(self, prefix: str) -> None:
        self._data = prefix + "data/"
        self._terms = prefix + "terms/"

    # -- backend primitives, which take full keys

    async def _read(self, key: str) -> Entry | None:
        raise NotImplementedError

    async def _transact(
        self, wanted: Mapping[str, int], puts: Mapping[str, bytes], deletes: Collection[str] = (), lease: L | None = None
    ) -> tuple[int, dict[str, int]]:
        """Return (new revision, {}) on success, or (0, actual revisions of the `wanted` keys). An absent key has revision 0."""
        raise NotImplementedError

    async def _grant(self) -> L:
        """Grant a lease of `TERM_TTL_S` without starting to renew it."""
        raise NotImplementedError

    async def _revoke(self, lease: L) -> None:
        raise NotImplementedError

    def _term(self, name: str, candidate: str, number: int, lease: L) -> Term:
        """Create a term that renews the lease from now on."""
        raise NotImplementedError

    # -- Store

    async def get(self, key: str) -> Entry | None:
        return await self._read(self._data + key)

    async def commit(
        self,
        puts: Mapping[str, bytes],
        deletes: Collection[str] = (),
        expect: Mapping[str, int] = {},
        term: Term | None = None,
    ) -> int:
        check_commit(puts, deletes, expect)
        wanted = {self._data + key: revision for key, revision in expect.items()}
        term_key = self._terms + term.name if term is not None else ""
        if term is not None:
            wanted[term_key] = term.number
        revision, found = await self._transact(
            wanted, {self._data + key: value for key, value in puts.items()}, [self._data + key for key in deletes]
        )
        if term is not None and found.pop(term_key, term.number) != term.number:
            term.lost.set()
            raise TermOver(f"term {term.number} of {term.name} is over")
        if found:
            raise Conflict({key.removeprefix(self._data): at for key, at in found.items() if at != wanted[key]})
        return revision

    async def campaign(self, name: str, candidate: str) -> Term:
        while True:
            try:
                term = await self._try_acquire(name, candidate)
                if term is not None:
                    return term
            except StoreUnavailable, OutcomeUnknown:
                pass
            await asyncio.sleep(CAMPAIGN_POLL_S)

    async def _try_acquire(self, name: str, candidate: str) -> Term | None:
        """Try once to become leader. Return None if another candidate leads."""
        key = self._terms + name
        if await self._read(key) is not None:
            return None
        lease = await self._grant()
        revision, taken = await self._transact({key: 0}, {key: candidate.encode()}, lease=lease)  # expires if the response is lost
        if taken:
            await self._revoke(lease)
            return None
        return self._term(name, candidate, revision, lease)

    async def leader(self, name: str) -> tuple[str, int]:
        entry = await self._read(self._terms + name)
        return (entry.value.decode(), entry.revision) if entry is not None else ("", 0)
