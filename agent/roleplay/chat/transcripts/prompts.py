"""Reads the messages of a prompt in OpenAI's format."""

from typing import Any, Final, NamedTuple

from agent.roleplay.chat.conversations import quoting
from agent.roleplay.chat.conversations.payloads import storable_payload
from agent.roleplay.chat.personas.context_model import ALIGNED_MESSAGES
from agent.roleplay.chat.transcripts import closings, joined_messages, roles, scaffolding
from agent.roleplay.chat.transcripts.messages import ASSISTANT, USER, SentMessage, newest_start
from agent.roleplay.chat.transcripts.single_prompt import SinglePrompt
from agent.roleplay.chat.transcripts.wording import key_of

QUERY_LENGTH_MAX: Final = 16_000
SHORT_QUESTION_BYTES: Final = 16


class Prompt(NamedTuple):
    messages: list[SentMessage]
    """Without system messages, examples, attached documents and the prefill."""
    instructions: list[str]
    """The texts of its system messages."""
    prefill: str
    """A last message of the assistant, which the model continues."""
    single: SinglePrompt | None
    """Set if its only message may hold a whole chat."""
    opening: list[SentMessage]
    """What looks like examples and placeholders before `messages`."""
    closing: list[str]
    """The lines of the instructions after the last reply."""
    compared: int = ALIGNED_MESSAGES
    """How many of the latest messages are compared with the stored chat."""
    speaker: str = ""
    """The persona's label, if the messages were unfolded from one."""
    keeps_history: bool = False

    @property
    def instruction(self) -> str:
        return next(iter(self.instructions), "")

    def likely_texts(self) -> list[str]:
        """Of its messages, and of the turns that its only message or its only reply may hold."""
        texts = [message.content for message in self.opening + self.messages]
        replies = [message.text for message in self.messages if message.role == ASSISTANT]
        if len(replies) == 1 and len(replies[0]) <= QUERY_LENGTH_MAX:
            texts = joined_messages.possible_parts(replies[0]) + texts
        return texts if self.single is None else texts + self.single.likely_turns()

    def query(self) -> str:
        """All that the user has said since the last reply, where clients also put notes. "And then?" is about the message before it."""
        end = len(self.messages)
        while end and self.messages[end - 1].role != USER:
            end -= 1
        start = newest_start(self.messages[:end])
        texts = [message.text for message in self.messages[start:end] if message.role == USER]
        if self.single is not None and len(turns := self.single.likely_turns()) > 2:
            texts = turns[-1:]
        text = "\n".join(texts)
        if text and len(text.encode()) < SHORT_QUESTION_BYTES and start:
            text = f"{self.messages[start - 1].text}\n{text}"
        half = QUERY_LENGTH_MAX // 2
        return text if len(text) <= QUERY_LENGTH_MAX else f"{text[:half]}\n{text[-half:]}"


def read_prompt(payloads: list[dict[str, Any]]) -> Prompt:
    """The payloads have passed `check_messages`."""
    parts = roles.parts_of(payloads)
    has_prefill = bool(parts) and parts[-1].role == ASSISTANT and not parts[-1].speaker
    prefill = parts.pop().text if has_prefill else ""
    parts, closing = closings.split(parts)
    messages: list[SentMessage] = []
    instructions = []
    instruction_before = 0
    for part in parts:
        if part.role in roles.INSTRUCTION_ROLES:
            instructions.append(part.text)
            is_reminder = messages and part.text == parts[0].text and not part.text.startswith("[")
            instruction_before = 0 if is_reminder else key_of(part.text) or 1
            continue
        text = quoting.without_documents(part.text) if part.role == USER else part.text
        payload = storable_payload(part.payload or {"role": part.role, "content": part.text}, part.text)
        original = "" if text == part.text else part.text
        messages.append(SentMessage(part.role, text, payload, instruction_before, part.is_role_guessed, original))
        instruction_before = 0
    single = SinglePrompt(messages[0].text) if len(messages) == 1 and not instructions else None
    single = single if single is not None and single.has_speakers else None
    opening, messages = scaffolding.split_opening(messages)
    return Prompt(messages, instructions, prefill, single, opening, closing)
