"""Measures how much evidence reaches the prompt, by words and by meaning: `python -m loadtest.completions.recall FOLDER`.

FOLDER has the data that `recall_sets` names. Each question is asked in a new chat, through a real agent. A text counts only if the prompt
has all of it. The two baselines fill the same budget offline, with the texts that rank highest by BM25 or by cosine.
"""

import argparse
import math
import tempfile
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import mean

import numpy
from openai import OpenAI

from agent.documents.search.words import analyze, query_words
from agent.roleplay.chat.embeddings.pieces import pieces_of
from loadtest.completions.embedding_cache import EmbeddingCache
from loadtest.completions.recall_sets import SETS, History
from pilotfish import Sidecar
from tests.harness.agent import AgentProcess
from tests.harness.completions import ScriptedModel
from tests.harness.embeddings import EmbeddingServer
from tests.harness.wait import wait_until

Prompts = Callable[[History], Iterator[str]]
"""The recalled text for each question."""
BASELINE_BYTES = 7600
"""The default budget, less its headings."""
LABEL_BYTES = len("User: \n")
WEEK_S = 7 * 86_400


def _filled(texts: list[str], scores: list[float]) -> str:
    chosen = []
    room = BASELINE_BYTES
    for score, text in sorted(zip(scores, texts, strict=True), reverse=True):
        size = len(text.encode()) + LABEL_BYTES
        if score > 0 and size <= room:
            chosen.append(text)
            room -= size
    return "\n".join(chosen)


def _texts(history: History) -> list[str]:
    return [message.text for chat in history.chats for message in chat if pieces_of(message.text)]


def by_bm25(history: History) -> Iterator[str]:
    """With the agent's stems and stop words, k1 = 1.2 and b = 0.75."""
    texts = _texts(history)
    counts = [Counter(word.stems[0] for word in analyze(text).words) for text in texts]
    holders = Counter(term for count in counts for term in count)
    mean_length = mean(count.total() for count in counts)

    def score(count: Counter[int], terms: list[int]) -> float:
        norm = 1.2 * (0.25 + 0.75 * count.total() / mean_length)
        rarities = (math.log1p((len(texts) - holders[term] + 0.5) / (holders[term] + 0.5)) for term in terms)
        return sum(rarity * count[term] / (count[term] + norm) for term, rarity in zip(terms, rarities, strict=True))

    for question in history.questions:
        terms = [word.stems[0] for word in query_words(question.text)]
        yield _filled(texts, [score(count, terms) for count in counts])


def by_cosine(cache: EmbeddingCache, history: History) -> Iterator[str]:
    texts = _texts(history)
    vectors = numpy.array([cache.embed(text) for text in texts])
    vectors /= numpy.linalg.norm(vectors, axis=1, keepdims=True)
    for question in history.questions:
        yield _filled(texts, (vectors @ cache.embed(question.text)).tolist())


class Agent:
    def __init__(self, stack: ExitStack, cache: EmbeddingCache | None) -> None:
        self._model = stack.enter_context(ScriptedModel())
        sections = {**self._model.sections(), "documents": {"data": stack.enter_context(tempfile.TemporaryDirectory())}}
        if cache is not None:
            sections = stack.enter_context(EmbeddingServer(cache.embed)).added_to(sections)
        self._agent = stack.enter_context(AgentProcess(sections))
        address = self._agent.addresses["api"][0]
        self._persona = stack.enter_context(Sidecar(address, timeout_s=60)).persona("mira")
        self._client = stack.enter_context(OpenAI(base_url=f"http://{address}/v1", api_key="none"))
        self._users = 0

    def _has_embedded(self) -> bool:
        return not self._agent.get("/status")["documents"].get("embeddings", {}).get("pending")

    def prompts(self, history: History) -> Iterator[str]:
        self._users += 1
        user = f"user-{self._users}"
        for week, chat in enumerate(history.chats):
            messages = [
                {"id": str(number), "author": user if one.is_user else "mira", "time": 1.7e9 + week * WEEK_S + number, "content": one.text}
                for number, one in enumerate(chat)
            ]
            self._persona.import_messages(f"{user}/{week}", messages, user=user)
        wait_until(self._has_embedded, "the embeddings", bound_s=3600, interval_s=0.1)
        for question in history.questions:
            asked = [{"role": "user", "content": question.text}]
            self._client.chat.completions.create(model="mira", user=user, messages=asked, extra_headers={"Pilotfish-Store": "false"})
            yield self._model.recalled


def measure(histories: list[History], prompts: Prompts) -> str:
    """Report the share of the evidence that is found, and the mean tokens at four bytes each."""
    shares = []
    tokens = []
    for history in histories:
        for question, prompt in zip(history.questions, prompts(history), strict=True):
            shares.append(mean(text in prompt for text in question.evidence))
            tokens.append(len(prompt.encode()) / 4)
    return f"{mean(shares):.1%} in {mean(tokens):.0f} tokens"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--set", choices=SETS, action="append", help="default: all")
    parser.add_argument("--upstream", help="the base URL of an embedding server; without it, only words are measured")
    parser.add_argument("--model", default="all-MiniLM-L6-v2")
    parser.add_argument("--cache", type=Path, default=Path(tempfile.gettempdir(), "pilotfish-embeddings.sqlite"))
    args = parser.parse_args()
    sets = {name: list(SETS[name](args.folder)) for name in args.set or SETS}
    with ExitStack() as stack:
        methods: dict[str, Prompts] = {"BM25": by_bm25, "agent, words": Agent(stack, None).prompts}
        if args.upstream:
            cache = EmbeddingCache(args.upstream, args.model, args.cache)
            methods |= {"embedding": partial(by_cosine, cache), "agent, words and meaning": Agent(stack, cache).prompts}
        for name, histories in sets.items():
            results = "; ".join(f"{method} {measure(histories, prompts)}" for method, prompts in methods.items())
            print(f"{name}, {sum(len(one.questions) for one in histories)} questions: {results}", flush=True)


if __name__ == "__main__":
    main()
