"""SillyTavern's chats: an optional header, and then one record for each message, with its swipes."""

import json
from hashlib import blake2b
from typing import Final

from agent.cli.chat_files.chat import Chat, FormatError, Record, Target, parse_time
from agent.roleplay.chat.conversations.conversation_model import ALTERNATIVES_MAX
from agent.roleplay.chat.conversations.importing import SILLYTAVERN_PREFIX
from agent.roleplay.chat.personas.model import MESSAGE_LENGTH_MAX

_NAME_LENGTH_MAX: Final = 200
_STEP_S: Final = 0.001
"""Alternatives sort by time, and swipes often have the same."""


def is_chat(records: list[Record]) -> bool:
    return "mes" in records[0] or not {"chat_metadata", "character_name", "user_name"}.isdisjoint(records[0])


def read(records: list[Record], title: str, target: Target) -> Chat:
    header = {} if "mes" in records[0] else records[0]
    body = records[1:] if header else records
    messages: list[Record] = []
    time = None
    omitted = 0
    for number, record in enumerate(body, 1):
        try:
            time = parse_time(record.get("send_date"), target.zone) or time or parse_time(header.get("create_date"), target.zone) or 0.0
            versions = _versions(record, f"m{number}", time, target)
        except FormatError as error:
            raise FormatError(f"message {number}: {error}") from None
        *others, selected = kept = versions[-ALTERNATIVES_MAX:]
        messages.append(selected | {"id": f"m{number}"})  # the first version gives the message its time
        messages += [other | {"alternative_to": f"m{number}", "selected": False} for other in others]
        omitted += len(versions) - len(kept)
    identity = json.dumps([title, header.get("create_date"), body[0].get("send_date") if body else None])
    return Chat(SILLYTAVERN_PREFIX + blake2b(identity.encode(), digest_size=8).hexdigest(), {"title": title}, messages, omitted)


def _flag(record: Record, name: str) -> bool:
    return record.get(name) in (True, "true")


def _unwrapped(text: object) -> object:
    """Chub exports SillyTavern's format with each text inside an object."""
    return text.get("message") if isinstance(text, dict) else text


def _versions(record: Record, message_id: str, time: float, target: Target) -> list[Record]:
    """The message and its alternatives. The selected one comes last."""
    text, swipes, infos = _unwrapped(record.get("mes")), record.get("swipes") or [], record.get("swipe_info") or []
    if not isinstance(text, str) or not isinstance(swipes, list) or not isinstance(infos, list):
        raise FormatError("expected text in `mes`, and lists in `swipes` and `swipe_info`")
    selected = str(record.get("swipe_id") or 0).removesuffix(".0")
    index = int(selected) if selected.isdecimal() and int(selected) < len(swipes) else len(swipes)
    # `mes` is what the user last saw: an edit does not always reach the swipe.
    texts = [*map(_unwrapped, swipes[:index]), text, *map(_unwrapped, swipes[index + 1 :])]
    infos = [info if isinstance(info, dict) else {} for info in infos[: len(texts)]]
    infos += [{}] * (len(texts) - len(infos))
    stated = [parse_time(info.get("send_date"), target.zone) for info in infos]
    stated[index] = parse_time(record.get("send_date"), target.zone) or stated[index] or time
    versions = []
    for number, (swipe, info, swipe_time) in enumerate(zip(texts, infos, _swipe_times(stated, index), strict=True)):
        if isinstance(swipe, str):
            extra = record.get("extra") if number == index else info.get("extra")
            version = _version(record, swipe, extra, target) | {"id": f"{message_id}.{number}", "time": swipe_time}
            versions.append((number == index, version))
    return [version for _, version in sorted(versions, key=lambda pair: pair[0])]


def _swipe_times(stated: list[float | None], selected: int) -> list[float]:
    """Each swipe keeps its own time. One that has none, or its neighbour's, is placed a step further from the selected swipe."""
    times = [time or 0.0 for time in stated]
    for direction, end in ((-1, -1), (1, len(times))):
        for number in range(selected + direction, end, direction):
            neighbour = number - direction
            if stated[number] in (None, stated[neighbour], stated[selected]):
                times[number] = max(times[neighbour] + direction * _STEP_S, 0.0)
    return times


def _version(record: Record, text: str, extra: object, target: Target) -> Record:
    is_user = _flag(record, "is_user")
    version: Record = {"author": target.user if is_user else target.persona, "content": text[:MESSAGE_LENGTH_MAX]}
    if record.get("name"):
        version["author_name"] = str(record["name"])[:_NAME_LENGTH_MAX]
    if _flag(record, "is_system"):
        version["metadata"] = {"hidden": True}
    if extra or len(text) > MESSAGE_LENGTH_MAX:
        version["payload"] = {"role": "user" if is_user else "assistant", "content": text, "extra": extra or {}}
    return version
