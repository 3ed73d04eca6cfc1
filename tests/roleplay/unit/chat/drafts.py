from agent.roleplay.chat.characters.catalog import Character
from agent.roleplay.chat.prompts.assemble import Draft
from agent.roleplay.chat.prompts.history import Cast
from agent.roleplay.chat.prompts.window import Window
from pilotfish.cards import Card


def draft_of(messages, prompt="", limit_bytes=None, is_group=False, **fields):
    character = Character("mira", "small", prompt, Card("Mira", "", [], []), makes_room=False, remembers="story")
    return Draft(character, Cast("ann", "mira", "Mira", is_group), messages, Window(limit_bytes), 8000, "ann/inn", **fields)
