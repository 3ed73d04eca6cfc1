"""Builds segments, corpora and vectors from texts."""

from msgspec.json import encode

from agent.documents.crdt.entries import Entry, Kind
from agent.documents.search import vectors
from agent.documents.search.meaning import Meaning, Model
from agent.documents.search.relevance import numpy
from agent.documents.search.words import plain_words
from agent.documents.text_index import postings
from agent.roleplay.chat.conversations.conversation_model import MESSAGES
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.scoring.fingerprints import fingerprint
from agent.roleplay.chat.search.corpus import Corpus, read_message

MODEL = Model(1, 2, 0.0)
MEANING = Meaning(MODEL, [numpy.array([1, 0], "<f4").tobytes()])


def key_of(conversation):
    return ids.spread(ids.conversation_id("mira", conversation), "ann")


def term(word):
    return plain_words(word)[0].stems[0]


def entry(sequence, text, origin="eu", time=1000):
    value = encode({"id": str(sequence), "author": "ann", "content": text, "time": time})
    return Entry((origin, sequence, 0), Kind.LOG, MESSAGES, str(sequence), value, 1, 1)


def segment(name, texts, first=0, times=None):
    times = times or [1000] * len(texts)
    entries = [entry(first + place, text, time=times[place]) for place, text in enumerate(texts)]
    return postings.build_in_memory(key_of(f"ann/{name}"), entries, read_message)


def corpus_of(*chats):
    """The chats are named `ann/0` and so on. A message's sequence number is its number in the corpus."""
    return Corpus().updated([], [segment(place, texts, sum(map(len, chats[:place]))) for place, texts in enumerate(chats)])


def numbers(hits):
    return [hit.entry[1] for hit in hits]


def vector_sets(**similarities):
    """Each text has the given similarity to `MEANING`."""
    records = [vectors.pack(MODEL, fingerprint(text), numpy.array([[x, (1 - x * x) ** 0.5]])) for text, x in similarities.items()]
    return [vectors.VectorSet(MODEL, []).extended(records)]
