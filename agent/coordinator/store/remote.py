"""Base class for remote backends: builds commits and leadership terms from conditional transactions and leases."""

import asyncio
from collections.abc import Collection, Mapping
from typing import Final, Generic, TypeVar

from agent.coordinator.store.interfaces import Conflict, Entry, OutcomeUnknown, StoreUnavailable, Term, TermOver, check_commit

L = TypeVar("L")
STAND_S: Final = 0.25
"""A candidate looks so often whether the place is free."""


class RemoteStore(Generic[L]):
    """prefix: before every key; behind it stands `data/` for what was committed, and `terms/` for who leads. A term is a key that its
    holder's lease keeps there, and the revision that made it is the term's number. L: a lease."""

    def __init__(self, prefix: str) -> None:
        self._data = prefix + "data/"
        self._terms = prefix + "terms/"

    # -- what each storage has of its own; keys are whole here

    async def _read(self, key: str) -> Entry | None:
        raise NotImplementedError

    async def _transact(
        self, wanted: Mapping[str, int], puts: Mapping[str, bytes], deletes: Collection[str] = (), lease: L | None = None
    ) -> tuple[int, dict[str, int]]:
        """The revision that it made, and nothing; or 0, and what revisions the wanted keys have. An absent key has 0."""
        raise NotImplementedError

    async def _grant(self) -> L:
        """A lease of `TERM_TTL_S`, which nobody keeps yet."""
        raise NotImplementedError

    async def _revoke(self, lease: L) -> None:
        raise NotImplementedError

    def _term(self, name: str, candidate: str, number: int, lease: L) -> Term:
        """Keeps the lease from now on."""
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
        place = self._terms + term.name if term is not None else ""
        if term is not None:
            wanted[place] = term.number
        revision, found = await self._transact(
            wanted, {self._data + key: value for key, value in puts.items()}, [self._data + key for key in deletes]
        )
        if term is not None and found.pop(place, term.number) != term.number:
            term.lost.set()
            raise TermOver(f"term {term.number} of {term.name} is over")
        if found:
            raise Conflict({key.removeprefix(self._data): at for key, at in found.items() if at != wanted[key]})
        return revision

    async def campaign(self, name: str, candidate: str) -> Term:
        while True:
            try:
                term = await self._stand(name, candidate)
                if term is not None:
                    return term
            except (StoreUnavailable, OutcomeUnknown):
                pass
            await asyncio.sleep(STAND_S)

    async def _stand(self, name: str, candidate: str) -> Term | None:
        """None where somebody else has the place."""
        key = self._terms + name
        if await self._read(key) is not None:
            return None
        lease = await self._grant()
        revision, taken = await self._transact({key: 0}, {key: candidate.encode()}, lease=lease)  # an answer that is lost: so is the lease
        if taken:
            await self._revoke(lease)
            return None
        return self._term(name, candidate, revision, lease)

    async def leader(self, name: str) -> tuple[str, int]:
        entry = await self._read(self._terms + name)
        return (entry.value.decode(), entry.revision) if entry is not None else ("", 0)
