"""Assembles a turn's prompt. It does no I/O.

| Module | Part |
|---|---|
| `assemble` | Divides the model's window among the parts, and puts them in order |
| `instructions` | The system message: the caller's instructions, and the character |
| `history` | The chat's stored turns |
| `window` | Which of the oldest turns to leave out |
| `quotes` | The block of pinned facts, feelings, the summary, lore, memories and passages |
| `block_tags` | Keeps users' text from forging that block |
| `told` | The record of a prompt's sources |

The block goes into the user's last message, since it changes with each turn. Everything before that stays the same for many turns, so the
model server's prompt cache keeps working, and chat templates that allow only one system message accept it.
"""
