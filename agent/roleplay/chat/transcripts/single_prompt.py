"""Unfolds a prompt that a client has joined into one message of the user, with a speaker's label before each turn."""

from collections import Counter
from collections.abc import Iterable
from typing import Final

from agent.roleplay.chat.transcripts.messages import ASSISTANT, USER, KeptMessage, SentMessage
from agent.roleplay.chat.transcripts.wording import LABEL, letters_of

RECOGNIZED_LETTERS: Final = 40
"""A reply is recognized by this much of its start."""
RECOGNIZED_LETTERS_MIN: Final = 4


class SinglePrompt:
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
