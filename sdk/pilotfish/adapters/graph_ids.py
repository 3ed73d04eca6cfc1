"""The document IDs of LangGraph's items: `LABEL/LABEL/=KEY`. The agent uses them too, to find a user's items."""

import re
from typing import Final
from urllib.parse import quote

_RESERVED: Final = re.compile(r"[%/=\x00-\x1f\x7f-\x9f]")


def escape(label: str) -> str:
    return _RESERVED.sub(lambda match: quote(match[0], safe=""), label)


def id_prefix(namespace: tuple[str, ...]) -> str:
    return "".join(f"{escape(label)}/" for label in namespace)


def document_id(namespace: tuple[str, ...], key: str) -> str:
    return f"{id_prefix(namespace)}={escape(key)}"


def is_item_of(user: str, name: str) -> bool:
    """Whether a document ID is that of an item whose namespace starts with the user's ID."""
    return name.startswith(id_prefix((user,))) and name.rpartition("/")[2].startswith("=")
