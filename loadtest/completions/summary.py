"""Counts the plot facts that reach a prompt with and without the summary: `python -m loadtest.completions.summary`.

A real model summarizes a long story through a real agent. The story's facts are model-written, and lie between generated lines of scenery.
A fact counts if the prompt has its key word. Both characters have the same window, which the story exceeds about five times.
"""

import argparse
import tempfile
from contextlib import ExitStack
from random import Random
from statistics import mean
from typing import NamedTuple

from pilotfish import Sidecar
from pilotfish.sync_documents import Persona
from tests.harness.agent import AgentProcess
from tests.harness.small_model import small_model
from tests.harness.wait import wait_until

WINDOW_TOKENS = 2000
MESSAGES_PER_FACT = 11
CHAT = "ann/road"


class PlotFact(NamedTuple):
    text: str
    key: str
    question: str


FACTS = [
    PlotFact("I bury the stolen crown under the chapel of Varn.", "varn", "Where did we leave the crown?"),
    PlotFact("The ferryman is a spy. His true name is Osric.", "osric", "What is the ferryman really called?"),
    PlotFact("I swear to bring the widow her son before the solstice.", "solstice", "By when must the widow have her son?"),
    PlotFact("An arrow has pierced my shoulder, and the wound is poisoned with nightshade.", "nightshade", "What was on the arrow?"),
    PlotFact("The password for the north gate is juniper.", "juniper", "How do we get through the north gate?"),
    PlotFact("I owe forty crowns to a moneylender called Brannoch.", "brannoch", "To whom are you in debt?"),
    PlotFact("My brother Tomas has joined the bandits.", "tomas", "Which of my family went bad?"),
    PlotFact("The dragon can only be hurt with obsidian.", "obsidian", "What weapon should we take against the dragon?"),
    PlotFact("I hide the duke's letter inside my lute.", "lute", "Where is the duke's letter?"),
    PlotFact("The queen is not dead. She lives at Eldmoor as a nun.", "eldmoor", "What became of the queen?"),
    PlotFact("I give my horse to the miller, and get a compass for it.", "compass", "What did the miller give me?"),
    PlotFact("The bridge at Skarn has collapsed, so we cannot go back that way.", "skarn", "Can we return as we came?"),
]
OPEN_QUESTIONS = ["What should we do next?", "Is there anything that we have forgotten?", "*I sigh.* So much has happened.", "Go on."]
ACTIONS = ["pull my cloak tighter", "stir the embers", "shift my pack", "rub my hands", "look at the sky", "kick a pebble", "drink slowly"]
SIGHTS = ["Mist", "A cold wind", "Thin rain", "Pale light", "Smoke", "The smell of pine", "Dust", "A flock of crows"]
PLACES = ["the ridge", "the wet fields", "the old road", "the river bank", "the dark trees", "a ruined wall", "the valley"]
REMARKS = ["It is a long way yet.", "My feet ache.", "We could rest soon.", "The day is getting on.", "Keep close.", "How quiet it is."]


def story(random: Random) -> list[dict[str, object]]:
    texts = []
    for fact in [*FACTS, None]:
        lines = [
            f"*I {random.choice(ACTIONS)}. {random.choice(SIGHTS)} drifts over {random.choice(PLACES)}, and "
            f"{random.choice(SIGHTS).lower()} hangs above {random.choice(PLACES)}.* {' '.join(random.sample(REMARKS, 2))}"
            for _ in range(MESSAGES_PER_FACT if fact else 3 * MESSAGES_PER_FACT - 1)
        ]
        if fact:
            lines[0] += f" {fact.text}"
        texts += lines
    return [{"id": str(n), "author": ("ann", "assistant")[n % 2], "time": 1.7e9 + 60 * n, "content": text} for n, text in enumerate(texts)]


def is_summarized(persona: Persona) -> bool:
    """Take a turn, which continues the summary, and tell whether that reaches the prompt's first message."""
    with persona.turn("ann", conversation=CHAT, regenerate=True) as turn:
        told = turn.context.prompt.told
        turn.reply.write("We walk on.")
    persona.delete_alternative(CHAT, turn.reply.id, turn.reply.alternative)
    return "summary" in told and int(told["summary"][0]) + 1 >= int(told["turns"][0])


def report(persona: Persona) -> None:
    def prompt(question: str) -> str:
        return "\n".join(message["content"] for message in persona.context("ann", question, conversation=CHAT).messages).lower()

    direct = [prompt(fact.question) for fact in FACTS]
    unasked = list(map(prompt, OPEN_QUESTIONS))
    asked = sum(fact.key in text for fact, text in zip(FACTS, direct, strict=True))
    present = mean(sum(fact.key in text for fact in FACTS) for text in unasked)
    sizes = f"{mean(map(len, direct)):.0f} and {mean(map(len, unasked)):.0f} bytes"
    print(f"{persona.name}: {asked} of {len(FACTS)} facts when asked for, {present:.1f} after an open question, in {sizes}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--model", default="HuggingFaceTB/SmolLM2-1.7B-Instruct")
    args = parser.parse_args()
    with ExitStack() as stack:
        service = {
            "hosts": ["llm"],
            "endpoints": [stack.enter_context(small_model(args.model))],
            "timeouts": {"first_byte": "10m"},
            "model_api": {},
        }
        personas = {"without": {"prompt": "You are Mira."}, "with": {"prompt": "You are Mira.", "summarize": True}}
        settings = {
            "api": {"listen": "127.0.0.1:0", "timeout": "60s"},
            "documents": {"data": stack.enter_context(tempfile.TemporaryDirectory())},
            "services": {"llm": service},
            "completions": {"upstream": "http://llm/v1", "window_tokens": WINDOW_TOKENS, "personas": personas},
        }
        agent = stack.enter_context(AgentProcess(settings))
        sidecar = stack.enter_context(Sidecar(agent.addresses["api"][0], timeout_s=60))
        for name in personas:
            sidecar.persona(name).import_messages(CHAT, story(Random(1)), user="ann")
        report(sidecar.persona("without"))
        wait_until(lambda: is_summarized(sidecar.persona("with")), "the summary", bound_s=7200, interval_s=20)
        report(sidecar.persona("with"))
        print(sidecar.persona("with").context("ann", "Go on.", conversation=CHAT).prompt.recalled)


if __name__ == "__main__":
    main()
