"""Random document updates over a few overlapping fields."""

import msgspec

from agent.documents.crdt.editor import Editor
from agent.documents.crdt.operations import DocumentUpdate
from agent.documents.crdt.render import Renderer
from pilotfish import Update


def edit_of(update):
    return msgspec.convert({"operations": update.operations}, DocumentUpdate).apply


def selection_of(update):
    return msgspec.convert({"operations": update.operations}, DocumentUpdate).selection()


def rendered(document):
    """The value and the conflicts."""
    renderer = Renderer({})
    return msgspec.json.decode(msgspec.json.encode([renderer.value(document.root), renderer.conflicts]))


def random_edit(random):
    if random.random() < 0.05:
        return Editor.delete
    update = Update()

    def path(name):
        return random.choice((name, name, f"map.{name}", "any", "any.below"))

    choices = (
        lambda: update.set(path("register"), random.randrange(3)),
        lambda: update.set(path("multi"), random.randrange(3), multi=True),
        lambda: update.increment(path("counter"), random.uniform(-1, 1), min=-1, max=1),
        lambda: update.add(path("set"), random.randrange(3)),
        lambda: update.discard(path("set"), random.randrange(3)),
        lambda: update.append(path("log"), random.randrange(100), id=random.choice(("", "same")), keep=3),
        lambda: update.splice_text(path("text"), random.choice((0, 1, None)), delete=random.randrange(4) // 3, insert="é😀"),
        lambda: update.splice_list(path("list"), random.choice((0, 1, None)), delete=random.randrange(4) // 3, insert=[1, {}]),
        lambda: update.remove(random.choice(("map", "any", path("counter"), path("text"), path("set")))),
    )
    for _ in range(random.randint(1, 2)):
        random.choice(choices)()
    return edit_of(update)
