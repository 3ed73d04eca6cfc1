"""What a name is and who owns it. This module has the rule, and does no I/O.

The first author of a chat or document with a random ID is its *owner*. A second author makes it shared, with one
exception: a placed user owns it beside authors who are not users, such as a narrator. Each author is considered once.
A name with an owner is *private*: it starts in the owner's cell, and moves with the owner.
The same holds for a detached chat, until the user whom its prefix names writes in it and so becomes its owner.
"""

from collections.abc import Collection
from enum import IntEnum
from hashlib import blake2b
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from agent.roleplay.cells.names import name_in

AUTHORS_MAX: Final = 64
"""A chat with more authors is shared, even if only one is a user."""


class Role(IntEnum):
    """A name's role only rises. The numbers are stored."""

    UNKNOWN = 0
    ITEM = 1
    """One chat, document, room or scene. Only an item can have an owner."""
    PREFIX = 2
    """It has memories or IDs like `NAME/…`, and so counts as a user."""
    USER = 3
    """It may own items, so it keeps its home even without data of its own."""
    PLACED = 4
    """A user whose cell or region a backend has chosen."""


class Author(Struct, frozen=True, array_like=True):
    """Describes an author as their home knows them. `cell` is empty without a home."""

    name: str
    cell: str = ""
    is_placed: bool = False
    has_data: bool = False

    @property
    def is_user(self) -> bool:
        return self.is_placed or self.has_data


def digest(name: str, author: str) -> str:
    """Stand in for an author's ID, since a group chat's tenancy outlives that author's erasure."""
    return blake2b(f"{name}/{author}".encode(), digest_size=8).hexdigest()


def role_of_write(name: str, authors: Collection[str], *, is_whole_name: bool) -> Role:
    return Role.ITEM if is_whole_name and name not in authors else Role.PREFIX


class Tenancy(Struct, frozen=True, array_like=True):
    """A name's home keeps this beside the record, and a move takes it along."""

    role: Role = Role.UNKNOWN
    is_empty: bool = False
    """All its data has expired, or has been deleted or erased."""
    owner: str = ""
    """It stays when her words are deleted, since she may write there again. Her erasure removes it."""
    authors: frozenset[str] = frozenset()
    """The `digest` of each author who has been considered."""
    is_shared: bool = False
    """No further author can become its owner."""
    is_inferred: bool = False
    """Its first authors were inferred from its documents, which do not tell who is placed."""
    is_astray: bool = False
    """Its owner was erased or could not be recorded, so it may not be in her cell. It follows even one who is not placed."""
    group_chat: str = ""
    """The `digest` of the chat whose own authors have made it shared. Empty if they wrote to different chats or documents."""

    @property
    def is_placed(self) -> bool:
        return self.role == Role.PLACED

    @property
    def is_counted(self) -> bool:
        """Whether it takes up capacity."""
        return self.role != Role.ITEM and not self.is_empty

    @property
    def may_have_guests(self) -> bool:
        """Whether a chat of this name may have an owner whom this record does not name."""
        return self.role != Role.ITEM or self.is_shared

    def covers(self, name: str, role: Role, authors: Collection[str] = ()) -> bool:
        """Return whether a write with this role and these authors leaves the tenancy as it is."""
        if self.role < role or self.is_empty:
            return False
        if self.role > Role.ITEM or self.owner == name_in(name):
            return True
        if self.is_shared:
            return name_in(name) not in authors
        return all(digest(name, author) in self.authors for author in authors)

    def raised_to(self, role: Role) -> Tenancy:
        return Tenancy(role) if role > self.role else replace(self, is_empty=False)

    def without_owner(self) -> Tenancy:
        """Return what is left after the owner's erasure."""
        return Tenancy(self.role, self.is_empty, is_astray=True) if self.owner else self

    def reopened(self) -> Tenancy:
        """Return a tenancy that considers every author again."""
        return replace(self, authors=frozenset(), is_shared=False, group_chat="")

    def candidates(self, name: str, authors: Collection[str]) -> list[str]:
        """Return the owner and the new authors. The others have been found not to be users."""
        rejected = self.authors - {digest(name, self.owner)}
        return sorted(author for author in authors if digest(name, author) not in rejected)

    def with_authors(self, name: str, authors: Collection[str], candidates: list[Author]) -> Tenancy:
        """Apply the rule to an item."""
        if name_in(name) in authors:
            return Tenancy(self.role, owner=name_in(name))
        owners = candidates if len(authors) == 1 else [one for one in candidates if one.is_user]
        has_unplaced_user = len(authors) > 1 and not all(one.is_placed for one in owners)
        if len(owners) > 1 or has_unplaced_user or len(authors) > AUTHORS_MAX:
            return replace(self, owner="", authors=frozenset(), is_shared=True)
        owner = owners[0].name if owners else ""
        considered = frozenset(digest(name, one) for one in authors)
        return replace(self, owner=owner, authors=considered, is_astray=False)
