"""Compiled header rules: fields to set, add and remove."""

from collections.abc import Mapping, Sequence

from agent.core.http.fields import Field, make_field


class HeaderEdits:
    """Edits to a list of fields. `set` replaces all fields of a name, `add` appends and `remove` deletes."""

    def __init__(self, set_fields: Mapping[str, str], add_fields: Mapping[str, str], remove: Sequence[str]) -> None:
        self.set_fields: list[Field] = [_field(name, value) for name, value in set_fields.items()]
        self.add_fields: list[Field] = [_field(name, value) for name, value in add_fields.items()]
        names = {field.name for field in self.set_fields}
        names.update(name.lower().encode("latin-1") for name in remove)
        self.dropped: frozenset[bytes] = frozenset(names)
        self._later: HeaderEdits | None = None
        self._with_later: HeaderEdits | None = None
        """The last result of `then`."""

    def apply(self, fields: list[Field]) -> list[Field]:
        """Return an edited copy of the list."""
        dropped = self.dropped
        kept = [field for field in fields if field.name not in dropped] if dropped else list(fields)
        kept.extend(self.set_fields)
        kept.extend(self.add_fields)
        return kept

    def apply_to_pairs(self, pairs: list[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
        """`apply` for the names and values of a response that the agent writes itself."""
        edited = [(name, value) for name, value in pairs if name.lower() not in self.dropped]
        edited.extend((field.name, field.value) for field in self.set_fields + self.add_fields)
        return edited

    def written(self) -> list[Field]:
        """Return the fields that these edits set or add."""
        return self.set_fields + self.add_fields

    def only(self, kept: list[Field]) -> HeaderEdits:
        """Return edits that remove as much as these, but write only the fields in `kept`."""
        fewer = HeaderEdits({}, {}, ())
        fewer.set_fields = [field for field in self.set_fields if field in kept]
        fewer.add_fields = [field for field in self.add_fields if field in kept]
        fewer.dropped = self.dropped
        return fewer

    def without(self, lines: frozenset[bytes]) -> HeaderEdits:
        """Return these edits as if they had no rule that writes one of the field lines."""
        fewer = self.only([field for field in self.written() if field.line not in lines])
        fewer.dropped = self.dropped - {field.name for field in self.set_fields if field.line in lines}
        return fewer

    def then(self, later: HeaderEdits | None) -> HeaderEdits:
        """Return edits equivalent to applying these and then `later`."""
        if later is None:
            return self
        if later is self._later and self._with_later is not None:
            return self._with_later
        both = HeaderEdits({}, {}, ())
        kept = [field for field in self.set_fields + self.add_fields if field.name not in later.dropped]
        set_names = {field.name for field in self.set_fields}
        both.set_fields = [field for field in kept if field.name in set_names] + later.set_fields
        both.add_fields = [field for field in kept if field.name not in set_names] + later.add_fields
        both.dropped = self.dropped | later.dropped
        self._later = later
        self._with_later = both
        return both


def _field(name: str, value: str) -> Field:
    return make_field(name.encode("latin-1"), value.encode("latin-1"))
