"""Builds prompts as chat clients do. A preset is a combination of the things that real clients put around a chat, or do to it.

Every text that a client adds has the word in `SCAFFOLDING`.
"""

from dataclasses import dataclass, field, replace
from random import Random

SCAFFOLDING = "scaffold"
GREETING = "Welcome to the inn, traveller."
CLOSING = "I want two paragraphs of scaffold prose.\nNever speak for me, scaffold."
NOTE = "[Scaffold note: I am tired, and it is raining outside.]"
PREFILL = "Scaffold understood, here is my reply. "
NEXT_SPEAKER = "[Write the next reply only as Scaffold Oren.]"
CONTINUE = "[Continue your last message without repeating its scaffold content.]"
EXAMPLES = [("I am a scaffold knight, and my horse is lame.", "Stable it here, scaffold."), ("I have scaffold gold.", "Keep it, scaffold.")]


@dataclass
class Said:
    """A message as the client keeps it."""

    role: str
    text: str
    word: str = ""
    """Occurs in no other message."""
    name: str = ""


@dataclass(frozen=True)
class Preset:
    greets: bool = False
    opening: str = ""
    """`named examples`, `marked examples`, `many examples` without any mark, `definition`, `fixed definition` or `dot`."""
    closing_role: str = ""
    note_role: str = ""
    note_depth: int = 0
    prefills: bool = False
    trims: bool = False
    labels: bool = False
    attaches_documents: bool = False
    window: int = 0
    """How many of the latest messages it sends. 0: all."""
    older: str = ""
    """What becomes of all but the last four messages: `shortened replies`, `no questions` or `summary`."""
    layout: str = ""
    """`strict` joins neighbours of one role, and `single` all messages."""
    marked_role: str = ""
    """The role in which it sends the turns of both sides, each between the same marks."""
    alternates: bool = False
    """Labels its system messages as the user's, and joins neighbours of one role with a line break."""
    names_chat: bool = False
    is_group: bool = False
    side_calls: bool = False
    reasoning: str = field(default="", repr=False)

    @property
    def sends_whole_chat(self):
        return not self.window and not self.older


def random_preset(random: Random) -> Preset:
    def sometimes(*choices):
        return random.choice(choices) if random.random() < 0.35 else type(choices[0])()

    preset = Preset(
        greets=random.random() < 0.7,
        opening=sometimes("named examples", "marked examples", "many examples", "definition", "fixed definition", "dot"),
        closing_role=sometimes("system", "user", "user"),
        note_role=sometimes("system", "user", "assistant"),
        note_depth=random.randint(1, 4),
        prefills=sometimes(True, False),
        trims=sometimes(True),
        labels=sometimes(True),
        attaches_documents=sometimes(True, False),
        window=sometimes(1, 2, 3, 7),
        older=sometimes("shortened replies", "no questions", "summary"),
        layout=sometimes("strict", "strict", "single"),
        names_chat=sometimes(True),
        is_group=sometimes(True, False),
        side_calls=sometimes(True),
        reasoning=sometimes("<think>%s</think>", "%s</think>", "<thinking>%s</thinking>\n", "field", "parts"),
    )
    if random.random() < 0.2:
        preset = replace(preset, marked_role=random.choice(["user", "assistant", "system"]), alternates=random.random() < 0.5)
    return _as_clients_combine(preset)


def _as_clients_combine(preset: Preset) -> Preset:
    if preset.marked_role:  # RisuAI
        preset = replace(preset, layout="", opening="", older="", labels=False, is_group=False, attaches_documents=False)
        preset = replace(preset, note_role=preset.note_role and "system", closing_role=preset.closing_role and "system")
    if preset.opening == "fixed definition":  # Agnai
        preset = replace(preset, labels=True, note_role="")
    if preset.opening:
        preset = replace(preset, greets=True)
    if preset.opening == "many examples":  # a note among them, or a window over them, would hide where they end
        preset = replace(preset, note_role="", window=0, older="")
    if preset.window:
        preset = replace(preset, older="")
    if preset.window or preset.older == "summary":  # a deeper note would stay at the start, like a greeting
        preset = replace(preset, note_depth=max(min(preset.note_depth, (preset.window or 4) - 1), 1))
    if preset.window == 1:  # without a header, each message would be a chat of its own
        preset = replace(preset, names_chat=True, greets=False, opening="", layout="", note_role="")
    if preset.layout:  # only SillyTavern joins messages, and its examples are system messages
        opening = "dot" if preset.opening and preset.layout == "strict" else ""
        preset = replace(preset, opening=opening, attaches_documents=False, older="")
    if preset.layout == "single":
        preset = replace(preset, greets=True, prefills=False, labels=False, is_group=False)
    return preset


def message(role, text, **more):
    return {"role": role, "content": text, **more}


def prompt_of(preset: Preset, chat: list[Said], turn: int, nudge: str = "") -> list[dict]:
    messages = [_sent(preset, said) for said in chat]
    if preset.attaches_documents and chat[-1].role == "user":
        page = "i" * turn
        document = f'<context>\n<source id="1">I am scaffold page {page}.</source>\n</context>'
        messages[-1]["content"] = f"### Task:\nAnswer my scaffold query.\n\n{document}\n{messages[-1]['content']}"
    messages = _thinned(preset, messages)
    if preset.note_role:
        messages.insert(max(len(messages) - preset.note_depth, 0), message(preset.note_role, NOTE))
    messages = [message("system", "You are Mira, of the scaffold."), *_opening(preset, turn), *messages]
    if nudge:
        messages.append(message("system", nudge))
    if preset.closing_role:
        messages.append(message(preset.closing_role, CLOSING))
    if preset.prefills:
        messages.append(message("assistant", PREFILL))
    if preset.alternates:
        return _alternating(messages)
    return {"": list, "strict": _strict, "single": _single}[preset.layout](messages)


def _sent(preset, said):
    if preset.marked_role and said.text != GREETING:
        return message(preset.marked_role, f"<Mira's Message>\n{said.text}\n</Mira's Message>")
    label = f"{said.name or ('Ann' if said.role == 'user' else 'Mira')}: " if preset.labels else ""
    return message(said.role, label + said.text, **({"name": said.name} if said.name else {}))


def _thinned(preset, messages):
    older, latest = messages[:-4], messages[-4:]
    if preset.window:
        return messages[-preset.window :]
    if preset.older == "shortened replies":
        return [{**one, "content": one["content"].partition(". ")[0]} if one["role"] == "assistant" else one for one in older] + latest
    if preset.older == "no questions":
        return [one for one in older if one["role"] != "user"] + latest
    if preset.older == "summary" and older:
        return [message("system", f"Scaffold summary of {len(older)} messages."), *latest]
    return messages


def _opening(preset, turn):
    marker = message("system", "[Start a new scaffold chat]")
    examples = [message(role, text) for pair in EXAMPLES for role, text in zip(("user", "assistant"), pair, strict=True)]
    return {
        "": [],
        "named examples": [{**one, "name": f"example_{one['role']}"} for one in examples],
        "marked examples": [marker, *examples, marker],
        "many examples": [message(role, f"Scaffold {role} {'I' * length}.") for length in range(13) for role in ("user", "assistant")],
        "definition": [message("user", f"I am a scaffold baron.\nMy scaffold mood is number {turn}.")],
        "fixed definition": [message("user", "Mira's personality:\nI am a scaffold innkeeper.")],
        "dot": [message("user", ".")],
    }[preset.opening]


def _named(one):
    name = one.get("name")
    has_label = not name or one["content"].startswith(f"{name}: ")
    return one["content"] if has_label else f"{name}: {one['content']}"


def _strict(messages):
    """One system message, and then alternating roles that start with the user."""
    joined = []
    for one in messages:
        role = "user" if one["role"] == "system" and any(earlier["role"] != "system" for earlier in joined) else one["role"]
        if joined and joined[-1]["role"] == role:
            joined[-1]["content"] += "\n\n" + _named(one)
        else:
            joined.append(message(role, _named(one)))
    if joined[1]["role"] != "user":
        joined.insert(1, message("user", "[Start a new scaffold chat]"))
    return joined


def _alternating(messages):
    joined = []
    for one in messages:
        sent = message("user", f"system: {one['content']}") if one["role"] == "system" else one
        if joined and joined[-1]["role"] == sent["role"]:
            joined[-1]["content"] += "\n" + sent["content"]
        else:
            joined.append(sent)
    return joined


def _single(messages):
    labels = {"system": "", "user": "Ann: ", "assistant": "Mira: "}
    return [message("user", "\n\n".join(labels[one["role"]] + one["content"] for one in messages))]
