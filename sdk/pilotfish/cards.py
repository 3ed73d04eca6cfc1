"""Reads character cards of versions 1 to 3: JSON, a PNG that embeds it, or a CHARX archive."""

import base64
import io
import json
import re
import struct
import zipfile
import zlib
from dataclasses import dataclass
from typing import Any, Final

JSON_BYTES_MAX: Final = 1024 * 1024
PORTRAIT_BYTES_MAX: Final = 20 * 1024 * 1024
NAME_LENGTH_MAX: Final = 60
GREETINGS_MAX: Final = 20
GREETING_LENGTH_MAX: Final = 20_000
_PNG: Final = b"\x89PNG\r\n\x1a\n"
_PLACEHOLDER: Final = re.compile(r"(?P<char>\{\{char\}\}|<bot>)|(?P<user>\{\{user\}\}|<user>)|\{\{original\}\}", re.IGNORECASE)
_MACRO: Final = re.compile(r"\{\{(//|comment:|hidden_key:|random:|pick:|roll:|reverse:)((?:[^{}]|\{\{\w+\}\})*+)\}\}", re.IGNORECASE)
_DIE: Final = re.compile(r"\s*d?([1-9][0-9]{0,8})\s*", re.IGNORECASE)
_PROMPT_FIELDS: Final = {
    "system_prompt": "",
    "description": "",
    "personality": "Personality: ",
    "scenario": "Scenario: ",
    "mes_example": "Example dialogue:\n",
    "post_history_instructions": "",
}
_CARD_ONLY: Final = frozenset({"first_mes", "personality", "scenario", "mes_example", "alternate_greetings", "character_book", "assets"})


class CardError(Exception):
    """The message is for the player."""


@dataclass(frozen=True)
class Card:
    """Its texts may contain `{{char}}`, `{{user}}` and the other macros of version 3."""

    name: str
    prompt: str
    greetings: list[str]
    lore: list[dict[str, Any]]
    """Each has `content`, and the `keys` that bring it into a prompt. One without keys is always there."""
    full_name: str = ""
    """Set if `name` is the card's nickname."""

    def fill(self, text: str, user_name: str) -> str:
        """Replace the macros in one of the card's texts. A user always gets the same random choices, which keeps prompts cacheable."""
        text = _MACRO.sub(lambda match: _expanded(match, user_name), text)
        names = {"char": self.name, "user": user_name, None: ""}
        return _PLACEHOLDER.sub(lambda match: names[match.lastgroup], text)

    def lore_for(self, text: str, user_name: str) -> list[str]:
        """The constant entries, and those with a key in the text."""
        folded = text.casefold()
        entries = [entry for entry in self.lore if not entry["keys"] or any(key.casefold() in folded for key in entry["keys"])]
        return [self.fill(entry["content"], user_name) for entry in entries]


def _expanded(macro: re.Match[str], user_name: str) -> str:
    name, argument = macro[1].lower(), macro[2]
    chance = zlib.crc32(f"{macro.start()} {macro[0]} {user_name}".encode(errors="replace"))
    if name in ("random:", "pick:"):
        choices = argument[1:].split("::") if argument.startswith(":") else re.split(r"(?<!\\),", argument)
        return choices[chance % len(choices)].replace("\\,", ",").strip()
    if name == "roll:":
        die = _DIE.fullmatch(argument)
        return str(1 + chance % int(die[1])) if die else macro[0]
    return argument[::-1] if name == "reverse:" else ""


def read_card(data: bytes, *, strict: bool = False) -> Card:
    """Raises CardError. With `strict`, it also refuses JSON that has a name, but nothing that only cards have."""
    try:
        text = _json_of(data)
        if len(text) > JSON_BYTES_MAX:
            raise CardError("The card has more than 1 MB of text.")
        document = json.loads(text, strict=False)
        fields = document.get("data") or document
        name = _text(fields.get("nickname") or fields.get("name"))
        if not name:
            raise CardError("The card has no `name`.")
        if strict and not str(document.get("spec")).startswith("chara_card") and _CARD_ONLY.isdisjoint(fields):
            raise CardError("This JSON is no character card.")
        full_name = _text(fields.get("name"))[:NAME_LENGTH_MAX] if fields.get("nickname") else ""
        labelled = [(label, _text(fields.get(field))) for field, label in _PROMPT_FIELDS.items()]
        prompt = "\n\n".join(label + value for label, value in labelled if value)
        greetings = map(_text, [fields.get("first_mes"), *_list(fields.get("alternate_greetings"))])
        kept = [greeting[:GREETING_LENGTH_MAX] for greeting in greetings if greeting][:GREETINGS_MAX]
        return Card(name[:NAME_LENGTH_MAX], prompt, kept, _lore(fields.get("character_book") or {}), full_name)
    except json.JSONDecodeError as error:
        raise CardError(f"Expected a character card as JSON, PNG or CHARX. This is no valid JSON from line {error.lineno}.") from None
    except (ValueError, AttributeError, KeyError, RuntimeError, struct.error, zipfile.BadZipFile, zlib.error) as error:
        raise CardError("Expected a character card as JSON, PNG or CHARX. This file is damaged, or of another kind.") from error


def read_portrait(data: bytes) -> bytes:
    """The card's picture: the PNG itself, or the icon of a CHARX archive. Empty if it has none that can be read."""
    if data.startswith(_PNG):
        return data
    try:
        assets = json.loads(_json_of(data), strict=False)["data"]["assets"]
        icons = [asset for asset in assets if asset["type"] == "icon"]
        main = max(icons, key=lambda icon: icon.get("name") == "main")
        with zipfile.ZipFile(io.BytesIO(data)) as archive, archive.open(main["uri"].partition("://")[2]) as file:
            picture = file.read(PORTRAIT_BYTES_MAX + 1)
    except ValueError, TypeError, AttributeError, KeyError, RuntimeError, zipfile.BadZipFile, zlib.error:
        return b""
    return picture if len(picture) <= PORTRAIT_BYTES_MAX else b""


def _json_of(data: bytes) -> bytes:
    if data.startswith(_PNG):
        chunks = _text_chunks(data)
        if not (embedded := chunks.get(b"ccv3") or chunks.get(b"chara")):
            raise CardError("This picture has no card in it. Editors and messengers often remove it: use the original file.")
        return base64.b64decode(embedded + b"==")
    if zipfile.is_zipfile(io.BytesIO(data)):
        with zipfile.ZipFile(io.BytesIO(data)) as archive, archive.open("card.json") as file:
            return file.read(JSON_BYTES_MAX + 1)
    return data


def _text_chunks(png: bytes) -> dict[bytes, bytes]:
    chunks, start = {}, len(_PNG)
    while start + 8 <= len(png):
        length, kind = struct.unpack_from(">I4s", png, start)
        if kind == b"tEXt":
            keyword, _, text = png[start + 8 : start + 8 + length].partition(b"\0")
            chunks[keyword.lower()] = text
        start += length + 12
    return chunks


def _text(value: object) -> str:
    return value.encode(errors="replace").decode().strip() if isinstance(value, str) else ""


def _list(value: object) -> list[Any]:
    """Some editors write a list as an object with numbered keys, or write its only item."""
    if isinstance(value, dict):
        return list(value.values())
    return value if isinstance(value, list) else [value] if value else []


def _lore(book: dict[str, Any]) -> list[dict[str, Any]]:
    lore = []
    for entry in _list(book.get("entries")):
        keys = [key for key in map(_text, _list(entry.get("keys"))) if key]
        if entry.get("enabled", True) and (keys or entry.get("constant")):
            lore.append({"keys": [] if entry.get("constant") else keys, "content": _text(entry.get("content"))})
    return lore
