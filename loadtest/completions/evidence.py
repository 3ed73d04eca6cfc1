"""Measures how much of LoCoMo's evidence reaches the model's prompt: `python -m loadtest.completions.evidence DATA.json.gz`.

DATA maps each conversation to its `turns`, as `[SESSION:NUMBER, text]`, and its `questions`, as `[text, evidence IDs]`.
Each question is asked in a new chat. A turn counts only if its whole text is in the prompt.
"""

import argparse
import gzip
import json
import tempfile
from itertools import groupby
from pathlib import Path
from statistics import mean

from openai import OpenAI

from loadtest.harness.data_sets import require
from pilotfish import Sidecar
from tests.harness.agent import AgentProcess
from tests.harness.completions import ScriptedModel

LAYOUTS = ("a chat for each session", "one chat", "memories")
WEEK_S = 7 * 86_400


def store(sidecar: Sidecar, user: str, turns: list[list[str]], layout: str) -> None:
    persona = sidecar.persona("mira")
    if layout == "memories":
        for _, text in turns:
            persona.remember(text, user=user)
        return
    for week, (session, said) in enumerate(groupby(turns, key=lambda turn: turn[0].partition(":")[0])):
        messages = [
            {"id": name, "author": (user, "mira")[number % 2], "time": 1.7e9 + week * WEEK_S + number, "content": text}
            for number, (name, text) in enumerate(said)
        ]
        persona.import_messages(f"{user}/{'all' if layout == 'one chat' else session}", messages, user=user)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("data", type=Path)
    parser.add_argument("--layout", choices=LAYOUTS, action="append", help="how the turns are stored (default: each way)")
    args = parser.parse_args()
    conversations = json.loads(gzip.decompress(require(args.data).read_bytes()))
    with (
        tempfile.TemporaryDirectory() as folder,
        ScriptedModel() as model,
        AgentProcess({**model.sections(), "documents": {"data": folder}}) as agent,
        Sidecar(agent.addresses["api"][0], timeout_s=60) as sidecar,
        OpenAI(base_url=f"http://{agent.addresses['api'][0]}/v1", api_key="none", default_headers={"Pilotfish-Store": "false"}) as client,
    ):
        for layout in args.layout or LAYOUTS:
            shares = []
            longest = 0
            for name, conversation in conversations.items():
                user = f"{name} {layout}"
                store(sidecar, user, conversation["turns"], layout)
                texts = {turn: " ".join(text.split()) for turn, text in conversation["turns"]}
                for question, evidence in conversation["questions"]:
                    client.chat.completions.create(model="mira", user=user, messages=[{"role": "user", "content": question}])
                    recalled = model.recalled
                    shares.append(mean(turn in texts and texts[turn] in recalled for turn in set(evidence)))
                    longest = max(longest, len(recalled))
            print(f"{layout}: {mean(shares):.1%} of the evidence, over {len(shares)} questions, in at most {longest} characters")


if __name__ == "__main__":
    main()
