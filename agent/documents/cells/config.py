"""Settings of cells."""

from typing import Final

from msgspec import Struct

from agent.core.units import Count

PORT: Final = 7952


class CellConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One cell. Use the same entry in every cell."""

    region: str
    """The `agent.region` of its home region."""
    addresses: tuple[str, ...]
    """Where other cells reach the `cells.bind` of its owners, as `host:port`. They use the first that works, so list the backup
    region last."""
    capacity: Count = 100_000
    """New users go to another cell of the same region once this one has this many.
    With 0, it takes only users who are placed or moved there by its name."""
    url: str = ""
    """The public URL of its browser listener, to which the browser SDK switches."""


class CellsConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Several clusters that each store their own users. An agent with `documents.role: client` needs only `name`."""

    name: str
    """This agent's cell."""
    directory: str = ""
    """The first cell, which records new users' homes and takes the writes to characters and lore. It cannot be changed."""
    members: dict[str, CellConfig] = {}
    """All cells by name, including this one. A reload applies changes."""
    bind: str = f"0.0.0.0:{PORT}"
    """The `host:port` on which an owner listens for other cells."""
    keys: tuple[str, ...] = ()
    """Shared keys of 16, 24 or 32 bytes in base64, the preferred one first. They give access to all data, so only owners may have them.
    A reload applies changes."""
    keyring_file: str = ""
    """A JSON list of such keys, in place of `keys`. It is reloaded when it changes."""
