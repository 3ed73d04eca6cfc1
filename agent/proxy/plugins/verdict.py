"""Carries the plugins' results to a shard's owner, so that it need not run them again.

A verdict lets a request skip `auth`, so an address is not proof enough: a front proxy or the application shares its agent's. Each agent
makes a secret token, and the shard map lists its digest. An owner follows a verdict only if it comes with a listed token.
"""

from base64 import urlsafe_b64decode, urlsafe_b64encode
from hashlib import sha256
from secrets import token_hex

from msgspec import Struct, msgpack

from agent.core.http.fields import parse_line
from agent.proxy.http.spellings import Spellings
from agent.proxy.plugins.changes import Decision, RequestEdit
from agent.proxy.plugins.hook_input import HookInput
from agent.proxy.plugins.record import LoadedPlugin


class Seal:
    """An agent's secret `token`, and the `key` by which the shard map names it: ``PLUGINS:DIGEST``."""

    def __init__(self, plugin_names: list[str]) -> None:
        self._plugins = sha256(repr(plugin_names).encode()).hexdigest()[:8]
        self.token = token_hex(16).encode()
        self.key = self.key_of(self.token) if plugin_names else ""

    def key_of(self, token: bytes) -> str:
        """Return the key of an agent that has this token, and the same plugins as this one."""
        return f"{self._plugins}:{sha256(token).hexdigest()[:32]}"


class _Edit(Struct, array_like=True):
    """The part of a `RequestEdit` that an owner needs. Fields are whole lines."""

    plugin_index: int
    fields: list[bytes]
    client_fields: list[bytes]
    removed: frozenset[bytes]
    client_names: frozenset[bytes]
    cache_suffix: bytes
    body_bytes_max: int
    preflight_only: bool

    def restored(self) -> RequestEdit:
        edit = RequestEdit()
        edit.fields = [parse_line(line) for line in self.fields]
        edit.client_fields = [parse_line(line) for line in self.client_fields]
        edit.written = edit.client_fields + edit.fields
        edit.removed = self.removed
        edit.client_names = self.client_names
        edit.replaced = self.removed.union(self.client_names, [field.name for field in edit.fields])
        edit.cache_suffix = self.cache_suffix
        edit.body_bytes_max = self.body_bytes_max
        edit.preflight_only = self.preflight_only
        return edit


class Verdict(Struct, array_like=True):
    """The plugins' changes to a request that they have admitted. `target` is the one that they have judged, after any rewrite."""

    target: bytes
    owned: frozenset[bytes]
    edits: list[_Edit]
    is_filtered: bool

    def replay(self, given: HookInput, loaded: list[LoadedPlugin]) -> Decision:
        """Return the plugins' decision. It has the request as each has seen it, for `on_reroute` if a model's name moves it here."""
        decision = Decision(given.head)
        decision.take_ownership(Spellings(self.owned))
        given = given.edited(decision.head, decision.fields)
        seen: dict[LoadedPlugin, HookInput] = {}
        for edit in self.edits:
            for entry in loaded[: edit.plugin_index + 1]:
                seen.setdefault(entry, given)
            decision.take_edit(loaded[edit.plugin_index], edit.restored(), {})
            given = given.edited(decision.head, decision.fields)
        decision.first_inputs = dict.fromkeys(loaded, given) | seen
        if self.is_filtered:
            decision.ask_for_filterable_response()
        return decision


def encode_verdict(decision: Decision, target: bytes, loaded: list[LoadedPlugin]) -> bytes:
    """Return a decision as text that fits into a header."""
    edits = [
        _Edit(
            loaded.index(entry),
            [field.line for field in edit.fields],
            [field.line for field in edit.client_fields],
            edit.removed,
            edit.client_names,
            edit.cache_suffix,
            edit.body_bytes_max,
            edit.preflight_only,
        )
        for entry, edit in decision.edits or ()
    ]
    return urlsafe_b64encode(msgpack.encode(Verdict(target, decision.owned, edits, bool(decision.filters))))


def decode_verdict(text: bytes) -> Verdict | None:
    """Return None if the text is unreadable, as a later release's may be."""
    try:
        return msgpack.decode(urlsafe_b64decode(text), type=Verdict)
    except ValueError:
        return None
