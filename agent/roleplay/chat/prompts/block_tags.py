"""Keeps users' text from ending or forging the block of recalled text."""

import re
import unicodedata
from typing import Any, Final

_TAG_OPENING: Final = r"(?:[<＜﹤˂‹«〈〈⟨❮《ᐸ]|&lt;?|&#0*60;?|&#x0*3c;?|\\u003c|\\x3c|%3c)"
_TAG_CLOSING: Final = r"(?:[>＞﹥˃›»〉〉⟩❯》ᐳ]|&gt;?|&#0*62;?|&#x0*3e;?|\\u003e|\\x3e|%3e)"
_CANDIDATE: Final = re.compile(_TAG_OPENING, re.IGNORECASE)
_TAG_END: Final = re.compile(rf"[^<\n]{{0,80}}?{_TAG_CLOSING}|\s*{_TAG_CLOSING}", re.IGNORECASE)
_SLASH_ESCAPE: Final = re.compile(r"&sol;|&#0*47;|&#x0*2f;|%2f", re.IGNORECASE)
_LOOKALIKES: Final = str.maketrans("гесаӏԁαεı1|iℓ", "recaldaelllll")
_QUOTATION_MARKS: Final = ("«", "‹", "《", "〈")
_NAME: Final = "recalled"
_REPLACEMENT: Final = "(recalled)"


def without_block_tags(text: str) -> str:
    """Replace the block's tags in any case, spacing, width or escaping. The same object is returned if it has none."""
    may_have_bracket = "<" in text or "&" in text or "\\" in text or "%" in text  # much quicker than the pattern
    if text.isascii() and not may_have_bracket:
        return text
    pieces = []
    copied = searched = 0
    for bracket in _CANDIDATE.finditer(text):
        if bracket.start() < searched:
            continue
        is_tag, searched = _read_name(text, bracket.end())
        if is_tag and not _is_quotation(text, bracket, searched):
            end = _TAG_END.match(text, searched)
            pieces += [text[copied : bracket.start()], _REPLACEMENT]
            copied = searched = searched if end is None else end.end()
    return "".join([*pieces, text[copied:]]) if pieces else text


def _is_quotation(text: str, bracket: re.Match[str], name_end: int) -> bool:
    """Whether the bracket opens a sentence or a title that happens to start with the block's name."""
    is_closing_tag = "/" in text[bracket.end() : name_end]
    return bracket[0] in _QUOTATION_MARKS and not is_closing_tag and not _TAG_END.match(text, name_end, name_end + 2)


def _read_name(text: str, start: int) -> tuple[bool, int]:
    """Whether the letters after a bracket spell the block's name, and where the reading has ended."""
    place = start
    found = 0
    while place < len(text) and found < len(_NAME):
        if escape := _SLASH_ESCAPE.match(text, place):
            place = escape.end()
            continue
        if _CANDIDATE.match(text, place):
            return False, place
        letter = unicodedata.normalize("NFKD", text[place])[0].casefold().translate(_LOOKALIKES)
        if letter == _NAME[found]:
            found += 1
        elif letter.isalnum():
            return False, place
        place += 1
    return found == len(_NAME), place


def defused(content: Any) -> Any:
    """Earlier messages get the same change with each request, so the model server's prompt cache keeps working."""
    if isinstance(content, str):
        return without_block_tags(content)
    if not isinstance(content, list):
        return content
    texts = {index: part["text"] for index, part in enumerate(content) if isinstance(part, dict) and isinstance(part.get("text"), str)}
    texts = {index: without_block_tags(text) for index, text in texts.items()}
    joined = "".join(texts.values())
    if (harmless := without_block_tags(joined)) != joined:  # a tag that is spread over several parts
        texts = dict.fromkeys(texts, " ") | {min(texts): harmless}
    return [{**part, "text": texts[index]} if index in texts else part for index, part in enumerate(content)]
