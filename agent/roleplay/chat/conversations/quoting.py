"""Marks the part of a message that recall may quote. This mark is all that a guess can change.

The mark is a list in the message's metadata: a checksum of the content, and then the start and
end of each part to quote. A message without a mark, or one edited since, is quoted whole.
"""

import re
from typing import Final
from zlib import crc32

from agent.roleplay.chat.personas.model import Metadata

KEY: Final = "quoted_spans"
BOUNDS_MAX: Final = 128
_FENCED_DOCUMENTS: Final = re.compile(r"^Attached (?:document|file)[^\n:]{0,20}:\s*```", re.IGNORECASE | re.MULTILINE)
_DOCUMENT_TAGS: Final = "context|sources?|documents?|files?|files_info|attached_files|attachments?|knowledge\\w*"
_DOCUMENT_START: Final = re.compile(rf"^[ \t]*<({_DOCUMENT_TAGS})(?: [^<>\n]*)?>", re.MULTILINE)
_DOCUMENT_MENTION: Final = re.compile(rf"<(?:{_DOCUMENT_TAGS})\b|^#+ ", re.MULTILINE)
_QUERY: Final = re.compile(r"<(user_query|query|question)>")
_COMMENT_LINE: Final = re.compile(r"^<!--[^\n]*-->$", re.MULTILINE)


def marked(metadata: Metadata, content: str, speech: str) -> Metadata:
    """Return the metadata with a mark that limits quotes of `content` to the lines of `speech`."""
    unmarked = {name: value for name, value in metadata.items() if name != KEY}
    if speech == content:
        return unmarked
    bounds: list[int] = []
    end = 0
    for line in filter(None, map(str.strip, speech.split("\n"))):
        start = content.find(line, end)
        if start < 0 or len(bounds) > BOUNDS_MAX:
            return unmarked
        if bounds and not content[end:start].strip():
            bounds.pop()
        else:
            bounds.append(start)
        end = start + len(line)
        bounds.append(end)
    return {**unmarked, KEY: [crc32(content.encode()), *bounds]}


def speech_of(content: str, metadata: Metadata) -> str:
    """Return the part of the content that recall may quote."""
    mark = metadata.get(KEY)
    if not isinstance(mark, list) or mark[:1] != [crc32(content.encode())]:
        return content
    bounds = [bound for bound in mark[1:] if isinstance(bound, int)]
    spans = zip(bounds[::2], bounds[1::2], strict=False)
    return "\n\n".join(content[start:end] for start, end in spans)


def without_documents(text: str) -> str:
    """A user's message without the documents that the client has attached, and the template around them."""
    if (fenced := _FENCED_DOCUMENTS.search(text)) and (end := text.rfind("```")) >= fenced.end():
        return (text[: fenced.start()] + text[end + len("```") :]).strip() or text
    start = _DOCUMENT_START.search(text)
    if start is None:
        return text
    closing = f"</{start[1]}>"
    end = text.rfind(closing)
    if end < start.end():
        return text
    before, after = text[: start.start()], text[end + len(closing) :]
    if query := _QUERY.search(after):
        question, _, rest = after[query.end() :].partition(f"</{query[1]}>")
        return rest.strip() or question.strip()  # the template may precede the message, which it also quotes
    own = [after] if _DOCUMENT_MENTION.search(before) and after.strip() else [before, after]
    return _COMMENT_LINE.sub("", "\n".join(own)).strip() or text
