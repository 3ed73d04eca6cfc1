"""Trains the rankers of running agents from what became of their guesses, again and again, in a process of its own.

A round: gather the rows of all agents, by service; train on three quarters; compare with the chain, and with the ranker of the round
before, on the rest, which no round ever trains on. What is better is handed to every agent; what is not is only told of. Agents go on
judging the ranker that they have, and dismiss one that does worse than their chain.
"""

import json
import sys
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final
from zlib import crc32

import msgspec

from agent.core.modes.forest import Forest
from agent.core.prefetch.samples import Calibration, loss

Rows = list[tuple[tuple[float, ...], bool]]
Train = Callable[[Rows], Forest]
HELD_BACK: Final = 4
"""One row in so many, the same ones in each round."""
BETTER: Final = 0.99
"""A ranker is taken where its loss is at most this share of the chain's and of the one before."""
TIMEOUT_S: Final = 10.0
_direct: Final = urllib.request.build_opener(urllib.request.ProxyHandler({}))
"""The environment's proxy may be the agent itself, which leads nobody to its admin port."""


def divided(rows: Rows) -> tuple[Rows, Rows]:
    """To train on, and to judge by."""
    parts: tuple[Rows, Rows] = ([], [])
    for row in rows:
        parts[crc32(repr(row[0]).encode()) % HELD_BACK == 0].append(row)
    return parts


def believed_loss(ranker: Forest | None, known: Rows, judge: Rows) -> float:
    """Mean loss on rows to judge by, of the chain's word or a ranker's, each as far as an agent that knew the others would believe it."""
    calibration = Calibration()

    def word(row: tuple[float, ...]) -> float:
        return row[0] if ranker is None else min(max(ranker.predict(row), 0.0), 1.0)

    for row, came in known:
        calibration.learn(word(row), came)
    return sum(loss(calibration.of(word(row)), came) for row, came in judge) / len(judge)


class Trainer:
    """Of one service of these agents. say: told a line of each round."""

    def __init__(self, agents: list[str], service: str, train: Train, say: Callable[[str], None]) -> None:
        self._agents = agents
        self._query = f"?service={urllib.parse.quote(service)}"
        self._service = service
        self._train = train
        self._say = say
        self.ranker: Forest | None = None
        """The best so far."""

    def round(self) -> bool:
        """Whether there is a new ranker."""
        rows: Rows = []
        for agent in self._agents:
            found = _asked(agent, "/prefetch/samples" + self._query)
            if found is None:
                self._say(f"{self._service}: {agent} is unreachable or has prefetching disabled")
            else:
                rows.extend((tuple(row), bool(came)) for row, came in found["rows"])
        known, judge = divided(rows)
        try:
            if known and not judge:
                raise ValueError(f"{len(known)} rows that are all alike")
            ranker = self._train(known)
        except ValueError as error:
            self._say(f"{self._service}: not trained: {error}")
            self._hand_over(None)
            return False
        chain, new = believed_loss(None, known, judge), believed_loss(ranker, known, judge)
        before = min(chain, believed_loss(self.ranker, known, judge)) if self.ranker is not None else chain
        better = new <= BETTER * before
        if better:
            self.ranker = ranker
        self._say(
            f"{self._service}: {len(rows)} rows; loss {new:.4f}, chain {chain:.4f}, before {before:.4f}: {'taken' if better else 'kept'}"
        )
        self._hand_over(better)
        return better

    def _hand_over(self, new: bool | None) -> None:
        """To all the new one; else the last one to those that have none (they began anew), and word of the training to the others. None:
        there was no training, because all began anew, say."""
        for agent in self._agents:
            shown = (_asked(agent, "/prefetch") or {}).get(self._service)
            if shown is None:
                continue
            gives = self.ranker is not None and (new or (not shown["ranker"] and not shown["dismissed"]))
            if gives or new is not None:
                _asked(agent, "/prefetch/model" + self._query, msgspec.json.encode(self.ranker) if gives else b"null")


def watch(agents: list[str], services: list[str], train: Train, every_s: float, rounds: int, out: Path | None) -> None:
    """services: none are all that fetch ahead. rounds: 0 never ends. out: where the last ranker is written too,
    with the service's name where there are several."""
    trainers: dict[str, Trainer] = {}
    done = 0
    while True:
        known: set[str] = set()
        for agent in agents:
            shown = _asked(agent, "/prefetch")
            known.update(name for name in shown or {} if not name.endswith(":"))
            if not shown:
                _say(f"{agent} " + ("is unreachable" if shown is None else "has prefetching disabled"))
        names = services or sorted(known)
        for name in names:
            trainer = trainers.setdefault(name, Trainer(agents, name, train, _say))
            if trainer.round() and out is not None:
                place = out if len(names) == 1 else out.with_stem(f"{out.stem}-{name}")
                aside = place.with_suffix(place.suffix + ".new")
                aside.write_bytes(msgspec.json.encode(trainer.ranker))
                aside.replace(place)
        done += 1
        if done == rounds:
            return
        time.sleep(every_s)


def _say(line: str) -> None:
    print(line, file=sys.stderr, flush=True)


def _asked(agent: str, path: str, body: bytes | None = None) -> Any:
    """The JSON answer; None where there is none. agent: ``http://host:port`` or ``host:port``."""
    place = agent.rstrip("/") if "://" in agent else f"http://{agent}"
    request = urllib.request.Request(place + path, body, {"Content-Type": "application/json"})
    try:
        with _direct.open(request, timeout=TIMEOUT_S) as answer:
            return json.load(answer)
    except (urllib.error.URLError, OSError, ValueError):
        return None
