"""Names a document, and finds its partition.

The partition follows from the first segment of the ID. A *spread* document lies in a partition of its application's choice: it is stored
under its public ID behind a prefix that selects that partition. Clients never see the prefix, and cannot use it.
"""

import re
from typing import Final, NamedTuple

from agent.documents.crdt.operations import NAME_LENGTH_MAX
from agent.documents.replication.core.partitions import PARTITIONS, partition_of
from agent.documents.stored_names import DocumentPrefix, SubjectPrefix
from agent.runtime.api.errors import bad

FIRST_PUBLIC: Final = " "
"""Public IDs sort from here, and spread ones before it."""
_CONTROL: Final = re.compile(r"[\x00-\x1f\x7f-\x9f\ud800-\udfff]")


class DocumentKey(NamedTuple):
    collection: str
    id: str

    @property
    def partition(self) -> int:
        return partition_of(self.id)

    @property
    def label(self) -> str:
        """As a client would name it."""
        return f"{self.collection}/{public(self.id)}"

    def is_named_for(self, subject: str) -> bool:
        """Whether the ID is the subject's name or lies below it."""
        return self.id == subject or self.id.startswith(f"{subject}/")


def check_name(what: str, name: str) -> str:
    if not 0 < len(name) <= NAME_LENGTH_MAX or _CONTROL.search(name):
        raise bad(what, name, f"1 to {NAME_LENGTH_MAX} characters, without control characters")
    return name


def persona_subject(persona: str) -> str:
    """The subject under which a persona is exported and erased. No user can have this name."""
    return SubjectPrefix.PERSONA + persona


def persona_in(subject: str) -> str:
    """The persona that a subject stands for, or an empty string."""
    return subject[1:] if subject.startswith(SubjectPrefix.PERSONA) else ""


def _prefix_for(partition: int) -> str:
    number = 0
    while partition_of(prefix := f"{DocumentPrefix.SPREAD}{number}/") != partition:  # mypyc would exhaust a generator
        number += 1
    return prefix


PREFIXES: Final = tuple(map(_prefix_for, range(PARTITIONS)))


def is_spread(document_id: str) -> bool:
    return document_id.startswith(DocumentPrefix.SPREAD)


def public(document_id: str) -> str:
    return document_id.partition("/")[2] if is_spread(document_id) else document_id


def range_below(name: str) -> tuple[str, str]:
    """The IDs that start with `name/`, without the upper bound."""
    return f"{name}/", f"{name}0"  # "0" follows "/"
