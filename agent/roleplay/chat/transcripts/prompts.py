"""Reads the messages of a prompt in OpenAI's format."""

from collections import Counter
from collections.abc import Iterable
from typing import Any, Final, NamedTuple

from agent.roleplay.chat.conversations import quoting
from agent.roleplay.chat.conversations.payloads import storable_payload
from agent.roleplay.chat.personas.context_model import ALIGNED_MESSAGES
from agent.roleplay.chat.transcripts import closings, joined_messages, roles, scaffolding
from agent.roleplay.chat.transcripts.messages import ASSISTANT, USER, KeptMessage, SentMessage, newest_start
from agent.roleplay.chat.transcripts.wording import LABEL, key_of, letters_of

QUERY_LENGTH_MAX: Final = 16_000
SHORT_QUESTION_BYTES: Final = 16
RECOGNIZED_LETTERS: Final = 40
"""A reply is recognized by this much of its start."""
RECOGNIZED_LETTERS_MIN: Final = 4


class SinglePrompt:
    """Unfolds a prompt that a client has joined into one message of the user, with a speaker's label before each turn."""

    def __init__(self, text: str) -> None:
        self._paragraphs = text.split("\n\n")
        self._labels = [label[1] if (label := LABEL.match(paragraph)) else "" for paragraph in self._paragraphs]
        self.has_speakers = len(set(filter(None, self._labels))) > 1

    def likely_turns(self) -> list[str]:
        """The texts of the turns, before it is known who speaks. They are enough to find the chat."""
        latest_first = Counter(filter(None, reversed(self._labels)))
        speakers = {label: USER for label, _ in latest_first.most_common(2)}
        return [message.text for message in self._turns(speakers)]

    def persona_label(self, names: Iterable[str], replies: Iterable[KeptMessage]) -> str:
        """The label that stands before one of these stored replies, or else one of the persona's names. Empty if there is neither."""
        starts = {kept.wording.letters[:RECOGNIZED_LETTERS] for kept in replies if kept.wording.letters}
        for label, paragraph in zip(reversed(self._labels), reversed(self._paragraphs), strict=True):
            start = letters_of(paragraph[len(label) : len(label) + 4 * RECOGNIZED_LETTERS])[:RECOGNIZED_LETTERS]
            if not label or len(start) < RECOGNIZED_LETTERS_MIN:
                continue
            if any(one.startswith(start) or start.startswith(one) for one in starts):
                return label
        wanted = {name.casefold() for name in names}
        return next((label for label in self._labels if label and label.casefold() in wanted), "")

    def keep_together(self, stored: Iterable[KeptMessage]) -> None:
        """A label inside a stored message starts no turn, as when the model has written a line for the user."""
        inner = {paragraph.strip() for kept in stored if kept.is_generated for paragraph in kept.text.strip().split("\n\n")[1:]}
        self._labels = [
            "" if paragraph.strip() in inner else label for label, paragraph in zip(self._labels, self._paragraphs, strict=True)
        ]

    def unfold(self, persona_label: str) -> list[SentMessage]:
        """The user's label is the one that most often is the last before a turn of the persona, or before the end."""
        votes: Counter[str] = Counter()
        since_persona: list[str] = []
        for label in filter(None, self._labels):
            if label != persona_label:
                since_persona.append(label)
            elif since_persona:
                votes[since_persona[-1]] += 1
                since_persona = []
        others = [label for label in self._labels if label and label != persona_label]
        user_label = max(since_persona or others, key=votes.__getitem__, default="User")
        return self._turns({persona_label: ASSISTANT, user_label: USER})

    def _turns(self, roles: dict[str, str]) -> list[SentMessage]:
        """What precedes the first turn is the system prompt. A bracketed line ends that, and another one the examples."""
        turns: list[tuple[str, list[str]]] = []
        has_examples = False
        previous = ""
        for label, paragraph in zip(self._labels, self._paragraphs, strict=True):
            follows_marker = previous.startswith("[") and previous.endswith("]")
            if label in roles:
                has_examples = has_examples if turns else follows_marker and roles[label] == USER
                if has_examples and follows_marker and turns and turns[-1][0] == roles[label] == ASSISTANT:
                    turns.clear()
                    has_examples = False
                turns.append((roles[label], [paragraph[len(label) + 2 :]]))
            elif turns:
                turns[-1][1].append(paragraph)
            previous = paragraph.strip().rpartition("\n")[2]
        return [SentMessage(role, "\n\n".join(paragraphs)) for role, paragraphs in turns]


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
