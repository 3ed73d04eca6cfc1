"""Periodically retrains running agents' prefetch rankers from their prediction outcomes, in a separate process.

Each round collects every agent's samples by service and trains on three quarters. The rest, which no round trains on, compares the model
with the Markov chain and the previous ranker. A better model is sent to every agent; otherwise they are only notified. Agents keep
evaluating their ranker, and drop it if it does worse than their chain.
"""

import json
import sys
import time
import urllib.parse
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final
from zlib import crc32

import msgspec

from agent.cache.prefetch.samples import Calibration, loss
from agent.cli import http_client
from agent.core.models.forest import Forest

Rows = list[tuple[tuple[float, ...], bool]]
Train = Callable[[Rows], Forest]
HELD_BACK: Final = 4
"""One row in this many is held out, the same rows in every round."""
BETTER: Final = 0.99
"""A ranker is adopted if its loss is at most this fraction of both the chain's and the previous ranker's."""
TIMEOUT_S: Final = 10.0


def divided(rows: Rows) -> tuple[Rows, Rows]:
    """Split the rows into training and held-out sets."""
    parts: tuple[Rows, Rows] = ([], [])
    for row in rows:
        parts[crc32(repr(row[0]).encode()) % HELD_BACK == 0].append(row)
    return parts


def calibrated_loss(ranker: Forest | None, known: Rows, held_out: Rows) -> float:
    """Return the ranker's mean loss on `held_out`, or the chain's if it is None, after calibrating on `known` as an agent would."""
    calibration = Calibration()

    def predict(row: tuple[float, ...]) -> float:
        return row[0] if ranker is None else min(max(ranker.predict(row), 0.0), 1.0)

    for row, requested in known:
        calibration.learn(predict(row), requested)
    return sum(loss(calibration.of(predict(row)), requested) for row, requested in held_out) / len(held_out)


class Trainer:
    """Trains one service's ranker. `log` receives a log line per round."""

    def __init__(self, agents: list[str], service: str, train: Train, log: Callable[[str], None]) -> None:
        self._agents = agents
        self._query = f"?service={urllib.parse.quote(service)}"
        self._service = service
        self._train = train
        self._log = log
        self.ranker: Forest | None = None
        """The best ranker so far."""

    def round(self) -> bool:
        """Run one round. Return whether it produced a better ranker."""
        rows: Rows = []
        for agent in self._agents:
            found = _request(agent, "/prefetch/samples" + self._query)
            if found is None:
                self._log(f"{self._service}: {agent} is unreachable or has prefetching disabled")
            else:
                rows.extend((tuple(row), bool(requested)) for row, requested in found["rows"])
        known, held_out = divided(rows)
        try:
            if known and not held_out:
                raise ValueError(f"{len(known)} rows that are all alike")
            ranker = self._train(known)
        except ValueError as error:
            self._log(f"{self._service}: not trained: {error}")
            self._distribute(None)
            return False
        chain, new = calibrated_loss(None, known, held_out), calibrated_loss(ranker, known, held_out)
        before = min(chain, calibrated_loss(self.ranker, known, held_out)) if self.ranker is not None else chain
        better = new <= BETTER * before
        if better:
            self.ranker = ranker
        self._log(
            f"{self._service}: {len(rows)} rows; loss {new:.4f}, chain {chain:.4f}, before {before:.4f}: {'taken' if better else 'kept'}"
        )
        self._distribute(better)
        return better

    def _distribute(self, new: bool | None) -> None:
        """Send a new ranker to all agents.

        Otherwise send the current one to restarted agents that lack it, and notify the rest. `new` is None if no training ran, for example
        because all agents restarted.
        """
        for agent in self._agents:
            stats = (_request(agent, "/prefetch") or {}).get(self._service)
            if stats is None:
                continue
            send_model = self.ranker is not None and (new or (not stats["ranker"] and not stats["dismissed"]))
            if send_model or new is not None:
                _request(agent, "/prefetch/model" + self._query, msgspec.json.encode(self.ranker) if send_model else b"null")


def watch(agents: list[str], services: list[str], train: Train, every_s: float, rounds: int, out: Path | None) -> None:
    """Train in a loop.

    Empty `services` means all that prefetch, and 0 `rounds` means no limit. `out` also receives the latest ranker, with the service's name
    appended if there are several.
    """
    trainers: dict[str, Trainer] = {}
    done = 0
    while True:
        known: set[str] = set()
        for agent in agents:
            stats = _request(agent, "/prefetch")
            known.update(name for name in stats or {} if not name.endswith(":"))
            if not stats:
                _log(f"{agent} " + ("is unreachable" if stats is None else "has prefetching disabled"))
        names = services or sorted(known)
        for name in names:
            trainer = trainers.setdefault(name, Trainer(agents, name, train, _log))
            if trainer.round() and out is not None:
                path = out if len(names) == 1 else out.with_stem(f"{out.stem}-{name}")
                temporary = path.with_suffix(path.suffix + ".new")
                temporary.write_bytes(msgspec.json.encode(trainer.ranker))
                temporary.replace(path)
        done += 1
        if done == rounds:
            return
        time.sleep(every_s)


def _log(line: str) -> None:
    print(line, file=sys.stderr, flush=True)


def _request(agent: str, path: str, body: bytes | None = None) -> Any:
    """Return the JSON response, or None on failure. `agent` is ``http://host:port`` or ``host:port``."""
    method = "GET" if body is None else "POST"
    try:
        with http_client.request(agent, method, path, body, {"Content-Type": "application/json"}, timeout_s=TIMEOUT_S) as response:
            return json.load(response) if response.status < 300 else None
    except OSError, ValueError:
        return None
