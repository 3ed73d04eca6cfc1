"""Measures how much of the evidence a recall finds in its top ten: `python -m loadtest.documents.recall DATA.json.gz`.

DATA maps each conversation to its `turns`, as `[id, text]`, and its `questions`, as `[text, evidence IDs]`. Each turn is one memory.
"""

import argparse
import gzip
import json
import tempfile
from pathlib import Path
from statistics import mean

from loadtest.harness.data_sets import require
from pilotfish import Sidecar
from tests.harness.agent import AgentProcess


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("data", type=Path)
    parser.add_argument("--embeddings", type=Path, help="a JSON object with the vector of each turn's and question's text")
    args = parser.parse_args()
    conversations = json.loads(gzip.decompress(require(args.data).read_bytes()))
    vectors = json.loads(args.embeddings.read_text()) if args.embeddings else {}
    modes = {"text": (True, False), "embedding": (False, True), "both": (True, True)} if vectors else {"text": (True, False)}
    shares: dict[str, list[float]] = {mode: [] for mode in modes}
    with (
        tempfile.TemporaryDirectory() as folder,
        AgentProcess({"api": {"listen": "127.0.0.1:0"}, "documents": {"data": folder}}) as agent,
        Sidecar(agent.addresses["api"][0], timeout_s=60) as sidecar,
    ):
        persona = sidecar.persona("mira")
        for user, conversation in conversations.items():
            for name, text in conversation["turns"]:
                persona.remember(text, id=f"{user}/{name}", user=user, embedding=vectors.get(text))
            for question, evidence in conversation["questions"]:
                wanted = {f"{user}/{name}" for name in evidence}
                for mode, (by_text, by_vector) in modes.items():
                    query, embedding = question if by_text else None, vectors[question] if by_vector else None
                    found = {memory.id for memory in persona.recall(10, user=user, query=query, embedding=embedding)}
                    shares[mode].append(len(found & wanted) / len(wanted))
    for mode, found_shares in shares.items():
        print(f"{mode}: {mean(found_shares):.1%} of the evidence, over {len(found_shares)} questions")


if __name__ == "__main__":
    main()
