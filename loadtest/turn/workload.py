"""The users, their earlier chats, and the turns that they take."""

import re
from itertools import accumulate, count
from math import inf
from random import Random
from string import ascii_lowercase
from typing import NamedTuple

PERSONA = "mira"
REPLY_TOKENS = 100
TOKENS_PER_S = 30
PREFILL_S = 0.2
"""From the call of the model until its first token."""
REPLY_S = PREFILL_S + REPLY_TOKENS / TOKENS_PER_S
RESENT_MESSAGES = 40
RECALL_BYTES = 8000
LORE_ENTRIES = 200
STOP_WORDS = re.findall(r"\w+", "the I and to a of you in it that was my for with is on at we she her but so have this had not")
Message = dict[str, str]

_letters = Random(1)
_WORDS = ["".join(_letters.choices(ascii_lowercase, k=_letters.randint(4, 9))) for _ in range(8000)]
_WEIGHTS = list(accumulate(1 / (rank + 50) for rank in range(len(_WORDS))))
COMMON_WORDS = " ".join(_WORDS[:8])
_turn_numbers = count()


def exchange(question: str, reply: str) -> list[Message]:
    return [{"role": "user", "content": question}, {"role": "assistant", "content": reply}]


class History(NamedTuple):
    """What users have stored before a run. A user with a long history has ten chats of 200 messages."""

    turns: int
    """In each of an ordinary user's two chats."""
    long_every: int
    memories: int


HISTORY = History(turns=50, long_every=10, memories=20)


class User:
    """Its turns continue the last chat."""

    def __init__(self, number: int, history: History = HISTORY, persona: str = PERSONA) -> None:
        self.number = number
        self.name = f"user-{number}"
        self.persona = persona
        self.random = Random(number)
        chats, turns = (2, history.turns) if number % history.long_every else (10, 100)
        self.chats = [self.exchanges(turns) for _ in range(chats)]
        self.chat = self.chats[-1]
        self.chat_name = f"{self.name}/{chats - 1}"
        self.memories = [self.prose(12) for _ in range(history.memories)]
        self.recent_start = len(self.chat)
        """From here on, the stored index lacks the chat's messages. So a short run includes its share of periodic index writes."""
        self.chat += self.exchanges(1 + self.random.randrange(16))

    def prose(self, length: int) -> str:
        """Return words of which half are English stop words. Without those, the index would stem in every language."""
        words = self.random.choices(_WORDS, cum_weights=_WEIGHTS, k=length)
        words[::2] = self.random.choices(STOP_WORDS, k=(length + 1) // 2)
        words[11::12] = [f"{word}." for word in words[11::12]]
        return " ".join(words)

    def exchanges(self, turns: int) -> list[Message]:
        return [message for _ in range(turns) for message in exchange(self.prose(20), self.prose(60))]

    def earlier_question(self) -> str:
        chat = self.random.choice(self.chats[:-1])
        return self.random.choice(chat[::2])["content"]


def lore() -> list[str]:
    author = User(-1)
    return [author.prose(40) for _ in range(LORE_ENTRIES)]


class Turn:
    """A question about a message of another chat, its reply, and what became of them."""

    def __init__(self, user: User, due: float, subject: str, tokens: int = REPLY_TOKENS) -> None:
        self.number = next(_turn_numbers)
        self.user = user
        self.due = due
        self.subject = subject
        keywords = " and ".join(word.strip(".") for word in subject.split()[1:12:2])
        self.question = f"Do you remember the {keywords} {user.prose(5)}?"
        self.reply = user.prose(tokens)
        self.first_delay_s = inf
        """How long the user waited for the first token, beyond the model's own time."""
        self.later_delays_s: list[float] = []
        self.frames = 0
        """How many WebSocket frames have reached its watcher."""
        self.quoted_bytes = 0
        self.has_subject = False
        self.lacks_lore = False
        self.is_whole = False
        self.is_stored = False
        self.is_refused = False
        self.error = ""

    @property
    def tokens(self) -> list[str]:
        return re.findall(r" ?\S+", self.reply)

    def on_recalled(self, block: bytes) -> None:
        self.quoted_bytes = len(block)
        self.has_subject = self.subject.encode() in block
