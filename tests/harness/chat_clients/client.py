"""A chat client that a test drives by hand."""

from agent.roleplay.chat.conversations.quoting import speech_of
from tests.harness.chat_clients.memory_store import MemoryStore


def user_says(text, **more):
    return {"role": "user", "content": text, **more}


def model_says(text, **more):
    return {"role": "assistant", "content": text, **more}


def system_says(text):
    return {"role": "system", "content": text}


class Client:
    def __init__(self, service=None, chat=""):
        self.service = service or MemoryStore()
        self.last_reply = ""
        self._chat = chat
        self._calls = 0

    def send(self, messages, reply=None):
        self._calls += 1
        self.last_reply = reply or f"This is the reply with the number {self._calls}."
        return self.service.complete(messages, [self.last_reply], self._chat)

    def say(self, transcript, *texts, replies=(), shape=list):
        """The transcript with the texts and their replies. `shape` turns it into the prompt."""
        replies = list(replies)
        for text in texts:
            transcript = [*transcript, user_says(text)]
            assert self.send(shape(transcript), replies.pop(0) if replies else None).stored == "true"
            transcript.append(model_says(self.last_reply))
        return transcript

    def questions(self):
        """What recall may quote of the user's messages in each chat."""
        chats = self.service.histories(lambda one: speech_of(one.content, one.metadata or {})).values()
        return [[content for author, content in chat if author == self.service.user and content] for chat in chats]

    def recalled(self, question="Who am I?"):
        return self.service.complete([user_says(question)], ["Nobody."], store="never").recalled
