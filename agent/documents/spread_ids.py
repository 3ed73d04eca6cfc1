"""A document's partition follows from the first segment of its ID. A *spread* document lies in a partition of its application's choice.

It is stored under its public ID behind a prefix that selects that partition. Clients never see the prefix, and cannot use it.
"""

from itertools import count
from typing import Final

from agent.core.replication.partitions import PARTITIONS, partition_of
from agent.core.stored_names import DocumentPrefix

FIRST_PUBLIC: Final = " "
"""Public IDs sort from here, and spread ones before it."""


def _prefix_for(partition: int) -> str:
    candidates = (f"{DocumentPrefix.SPREAD}{number}/" for number in count())
    return next(prefix for prefix in candidates if partition_of(prefix) == partition)


PREFIXES: Final = tuple(map(_prefix_for, range(PARTITIONS)))


def is_spread(document_id: str) -> bool:
    return document_id.startswith(DocumentPrefix.SPREAD)


def public(document_id: str) -> str:
    return document_id.partition("/")[2] if is_spread(document_id) else document_id


def range_below(name: str) -> tuple[str, str]:
    """The IDs that start with `name/`, without the upper bound."""
    return f"{name}/", f"{name}0"  # "0" follows "/"
