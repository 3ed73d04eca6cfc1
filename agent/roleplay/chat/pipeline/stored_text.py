"""Moderates the stored text of a prompt that the application sends to the model itself.

An old import, a reply, or what was stored before the plugin ran may have text that the hooks have never seen.
"""

from msgspec.structs import replace

from agent.proxy.plugins.text_hooks import WITHHELD
from agent.roleplay.chat.personas.context_model import Context, Fact, Line, Passage, Pin, Recent
from agent.roleplay.chat.personas.model import Payload
from agent.roleplay.chat.pipeline.moderation import Moderation


def _kept[Quoted: (Fact, Pin, Passage)](quotes: list[Quoted], texts: dict[str, str]) -> list[Quoted]:
    return [replace(one, content=texts[one.content]) for one in quotes if texts[one.content] != WITHHELD]


def _as_message(line: Line) -> Payload:
    return {"role": line.role, "text": line.text, "content": line.extra}


def _changed(line: Line, message: Payload) -> Line:
    return replace(line, text=message["text"], extra=message["content"])


async def screened_context(moderation: Moderation, user: str, context: Context) -> Context:
    """A refused quote is left out, and a refused line keeps its place as `WITHHELD`. Raises ApiError."""
    recent = context.recent or Recent()
    lines = [*recent.lines, recent.question] if recent.question else recent.lines
    quotes = [one.content for kind in (context.memories, context.pins, context.passages) for one in kind]
    if recent.summary:
        quotes.append(recent.summary.text)

    screened_quotes, messages = await moderation.withheld(user, [quotes, list(map(_as_message, lines))])
    texts = dict(zip(quotes, screened_quotes, strict=True))
    lines = list(map(_changed, lines, messages, strict=True))

    question = lines.pop() if recent.question else None
    summary = replace(recent.summary, text=texts[recent.summary.text]) if recent.summary else None
    return replace(
        context,
        memories=_kept(context.memories, texts),
        pins=_kept(context.pins, texts),
        passages=_kept(context.passages, texts),
        recent=Recent(lines, question, summary) if context.recent else None,
    )
