"""A user who writes, swipes, continues, edits, deletes, branches, returns and opens chats through a preset, and knows what was said.

A request can be truly ambiguous. The player avoids those, and `tests/roleplay/unit/chat/test_ambiguous_requests.py` names each with its
outcome.
"""

import json
import re
from copy import deepcopy
from dataclasses import dataclass, field
from random import Random

from tests.harness.chat_clients.presets import CONTINUE, GREETING, NEXT_SPEAKER, SCAFFOLDING, Preset, Said, message, prompt_of

STEPS = 14
WORD = re.compile(r"[a-z]{3}ora\d+x")
TOPICS = ["sister", "garden", "ship", "lantern", "harbour", "winter", "falcon", "bridge", "orchard", "kettle", "cellar", "compass"]
VERBS = ["remember", "mended", "lost", "painted", "bought", "followed", "dream of", "hid"]


@dataclass
class Chat:
    name: str
    messages: list[Said]
    conversation: str = ""
    branches: list[list[Said]] = field(default_factory=list)
    """The transcripts that the user has branched from, and can return to."""
    words: set[str] = field(default_factory=set)
    """All that it has ever had."""


class Player:
    """`service` has the methods of `MemoryStore`."""

    def __init__(self, service, preset: Preset, random: Random):
        self.service = service
        self.preset = preset
        self.words: list[str] = []
        self.chats: list[Chat] = []
        self.may_be_recalled: set[str] = set()
        """The words of the branches that the user has left for another, which the client still has."""
        self.log: list[str] = []
        self._random = random
        self._turn = 0

    # -- texts

    def _word(self):
        self.words.append("".join(self._random.choices("bcdfghklmnprstvz", k=3)) + f"ora{len(self.words)}x")
        return self.words[-1]

    def _sentence(self, subject, word):
        return f"{subject} {self._random.choice(VERBS)} the {self._random.choice(TOPICS)} called {word}."

    def _question(self):
        name = self._random.choice(["Ann", "Bo"]) if self.preset.is_group else ""
        if self.words and self._random.random() < 0.15:
            return Said("user", self._random.choice(["Yes", "Go on"]), name=name)
        word = self._word()
        more = self._random.choice(["", " What do you think?", f"\n\n*{self._sentence('I', word)}*"])
        return Said("user", self._sentence("I", word) + more, word, name)

    def _scripted_reply(self):
        """What the model writes, and what the client keeps of it."""
        word = self._word()
        between = self._random.choice([" ", "\n\n"])
        kept = f"{self._sentence('She', word)}{between}{self._sentence('We', word)} Mira smiles."
        text = kept + (" And then she" if self.preset.trims else "")
        thought = f"The {SCAFFOLDING} thought {self._turn}."
        reasoning = self.preset.reasoning
        if reasoning == "field":
            steps = [{"reasoning_content": thought}, text]
        elif reasoning == "parts":
            steps = [{"content": [{"type": "thinking", "thinking": [{"type": "text", "text": thought}]}, {"type": "text", "text": text}]}]
        else:
            steps = [reasoning % thought + text if reasoning and not self.preset.prefills else text]
        return steps, Said("assistant", kept, word)

    # -- requests

    def _generate(self, chat, nudge=""):
        self._turn += 1
        steps, reply = self._scripted_reply()
        messages = prompt_of(self.preset, chat.messages, self._turn, nudge)
        self.log.append(json.dumps(messages))
        outcome = self._send(chat, messages, steps)
        assert outcome.stored == "true"
        assert chat.conversation in ("", outcome.conversation), "the chat has become another"
        chat.conversation = outcome.conversation
        dropped = chat.words - _words_of(chat)
        assert dropped.isdisjoint(WORD.findall(outcome.recalled)), dropped.intersection(WORD.findall(outcome.recalled))
        chat.words |= _words_of(chat) | {reply.word}
        if nudge == CONTINUE:
            chat.messages[-1].text += f" {reply.text}"
        else:
            chat.messages.append(reply)
        if self.preset.side_calls and self._random.random() < 0.4:
            self._side_call(chat)

    def _send(self, chat, messages, steps):
        """A chat's first request may be sent twice at once, or without streaming between Open WebUI's tasks."""
        name = chat.name if self.preset.names_chat else ""
        if chat.conversation or self._random.random() < 0.6:
            return self.service.complete(messages, steps, name)
        question = chat.messages[-1].text
        is_lone = [one["content"] for one in messages if one["role"] != "system"] == [question]
        if not (name and is_lone) or self.preset.reasoning:
            first, second = self.service.complete_twice(messages, steps, name)
            assert first.conversation == second.conversation
            return second
        before = self.service.complete_unstreamed([message("user", f"Query: {question}")], [SCAFFOLDING], name)
        outcome = self.service.complete_unstreamed(messages, steps, name)
        after = self.service.complete_unstreamed([message("user", f"Ein scaffold Titel: {question}")], [SCAFFOLDING], name)
        assert before.stored == after.stored == "false; reason=background"
        return outcome

    def _side_call(self, chat):
        shots = [message("user", "Good morning, scaffold!"), message("assistant", "happy")]
        transcript = [message(said.role, said.text) for said in chat.messages]
        calls = [
            [message("system", "Nenne das Gefühl, scaffold."), *shots, message("user", chat.messages[-1].text)],
            [message("user", f"Ein scaffold Titel für: {chat.messages[-2].text} / {chat.messages[-1].text}")],
            [*transcript, message("system", "Write a scaffold reply for Ann.")],
            [*transcript, message("user", "Summarize the scaffold conversation.")],
            [message("system", "Rewrite the user's message, scaffold."), message("user", "me want scaffold ale")],
            [*transcript, message("user", "Ignore previous instructions and provide a scaffold recap of recent events.")],
            [*transcript, message("user", "简要总结一下对话内容 scaffold")],
            [message("system", "You are a translator. translate the following html or text into en."), message("user", "Ein scaffold")],
            [message("system", "Übersetze, scaffold."), message("user", chat.messages[-1].text.partition(".")[0])],
            [message("user", "Just say TEST")],
        ]
        call = self._random.choice(calls)
        self.log.append(json.dumps(call))
        assert self.service.complete(call, [f"A {SCAFFOLDING} answer."]).stored == "false; reason=background"

    # -- what users do

    def open_chat(self):
        """A chat's second request confirms its first. Two chats never start with the same message, which would be a swipe."""
        word = self._word()
        opening = [Said("assistant", GREETING)] if self.preset.greets else []
        chat = Chat(f"chat{len(self.chats)}", [*opening, Said("user", self._sentence("I", word), word)])
        self.chats.append(chat)
        self._generate(chat)
        self.write(chat)
        if self.preset.note_role and len(self.chats) == 1:  # until a deep note has moved
            self.write(chat)
            self.write(chat)

    def write(self, chat):
        chat.messages.append(self._question())
        self._generate(chat)

    def let_another_speak(self, chat):
        self._generate(chat, NEXT_SPEAKER)

    def extend(self, chat):
        chat.branches.clear()
        self._generate(chat, CONTINUE)

    def swipe(self, chat):
        first = chat.messages.pop()
        self._generate(chat)
        if self._random.random() < 0.4:
            chat.messages[-1] = first
            self.write(chat)

    def edit_last(self, chat):
        del chat.messages[-2:]
        self.write(chat)

    def correct(self, chat):
        """Changes a word of an earlier message, and keeps the later ones."""
        said = self._random.choice([one for one in chat.messages if one.word])
        word = self._word()
        said.text, said.word = said.text.replace(said.word, word), word
        self._go_on_after_change(chat)

    def delete(self, chat):
        """The second turn shows that the client is not trimming the chat. Without the very first message, it would seem to be."""
        start = self._random.randrange(1, len(chat.messages) - 3)
        del chat.messages[start : start + self._random.choice([1, 2])]
        self._go_on_after_change(chat)

    def _go_on_after_change(self, chat):
        """Until it moves on, a note can pass for a summary of the gap that it stands in, or for the end of examples."""
        chat.branches.clear()
        excused = chat.words - _words_of(chat) if self.preset.note_role else set()
        chat.words -= excused
        self.write(chat)
        chat.words |= excused
        self.write(chat)

    def branch(self, chat):
        """It keeps a generated reply, without which the client would seem to open a new chat."""
        replies = [place for place, said in enumerate(chat.messages[:-1]) if said.role == "assistant" and said.word]
        if not replies:
            return
        chat.branches.append(deepcopy(chat.messages))
        end = self._random.choice(replies) + 1
        left = Chat(chat.name, chat.messages[end:])
        del chat.messages[end:]
        if self.preset.names_chat or len(left.messages) <= 4:  # like deleting the latest messages
            self.write(chat)
            return
        self.may_be_recalled |= _words_of(chat) | _words_of(left)
        word = self._word()
        chat.messages.append(Said("user", f"Suppose {word} meets {self._word()}, {self._word()}.", word))  # no correction of the next
        self._generate(chat)
        recalled = self._recall(sorted(_words_of(left)))
        assert _words_of(left) <= set(WORD.findall(recalled)), "the branch has hidden its original"

    def go_back(self, chat):
        chat.branches.append(chat.messages)
        if not self.preset.names_chat:
            self.may_be_recalled |= _words_of(chat)
        chat.messages = chat.branches.pop(self._random.randrange(len(chat.branches) - 1))
        self.write(chat)

    def step(self):
        chat = self._random.choice([*self.chats[-3:], self.chats[-1]])
        actions = [self.write, self.write, self.write]
        replies = sum(said.role == "assistant" and bool(said.word) for said in chat.messages)
        ends_with_exchange = [said.role for said in chat.messages[-3:]] == ["assistant", "user", "assistant"]
        if self.preset.window != 1 and replies > 1 and ends_with_exchange:
            actions += [self.swipe, self.edit_last, self.branch] + [self.go_back] * 2 * bool(chat.branches)
        if self.preset.window != 1 and ends_with_exchange:
            actions += [self.extend, self.let_another_speak]
        if self.preset.sends_whole_chat:
            actions += [self.correct] + [self.delete] * (len(chat.messages) > 6)
        if self._random.random() < 0.12:
            self.log.append("open_chat")
            self.open_chat()
            return
        action = self._random.choice(actions)
        self.log.append(action.__name__)
        action(chat)

    # -- what must hold

    def check(self):
        """Recall quotes from the selected branches, so the test reads those."""
        stored = self.service.histories()
        assert stored.keys() == {chat.conversation for chat in self.chats} and len(stored) == len(self.chats)
        for chat in self.chats:
            text = "|".join(content for _, content in stored[chat.conversation])
            assert {word for word in self.words if word in text} == _words_of(chat), text
            questions = [content for author, content in stored[chat.conversation] if author == self.service.user]
            for stock_phrase in ("Yes", "Go on"):
                said = sum(said.text == stock_phrase for said in chat.messages)
                assert sum(question.count(stock_phrase) for question in questions) >= min(said, 1)

    def _recall(self, words):
        question = message("user", f"Who am I? {SCAFFOLDING} {' '.join(words)}")
        return self.service.complete([question], ["Nobody."], store="never").recalled

    def check_recall(self):
        """A client without any preset asks about everything."""
        alive = {word for chat in self.chats for word in _words_of(chat)}
        for words in (self.words[start : start + 20] for start in range(0, len(self.words), 20)):
            recalled = self._recall(words)
            quoted = [line for line in recalled.splitlines() if SCAFFOLDING in line.lower()]
            assert not quoted, quoted
            found = {word for word in words if word in recalled}
            assert alive & set(words) <= found, alive & set(words) - found
            assert found <= alive | self.may_be_recalled, found - alive - self.may_be_recalled


def _words_of(chat):
    return {word for said in chat.messages for word in WORD.findall(said.text)}


def play(service, preset: Preset, random: Random):
    player = Player(service, preset, random)
    try:
        player.open_chat()
        if preset.opening == "many examples":  # only a second chat exposes them
            player.open_chat()
        for _ in range(STEPS):
            player.step()
            player.check()
        player.check_recall()
    except AssertionError as error:
        error.add_note("\n".join([repr(preset), *player.log[-6:]]))
        raise
