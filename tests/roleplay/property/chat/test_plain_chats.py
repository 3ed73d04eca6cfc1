"""People repeat themselves and each other. A plain client's chats are still stored word for word."""

from random import Random

import pytest

from tests.harness.budget import sampled
from tests.harness.chat_clients.client import model_says, system_says, user_says
from tests.harness.chat_clients.memory_store import PERSONA, MemoryStore

GREETINGS = ["Good morning!", "Good morning! How are you doing today?", "Hi", "早上好！", "你好，今天过得怎么样？"]
LINES = [
    *("ok", "Yes", "...", "😂", "<3", "[photo]", "<Media omitted>", "好的", "哈哈哈", "[图片]"),
    "Good night, sleep well and talk to you tomorrow.",
    "I swam.\nMy blood pressure was 1#/80.",
    "Day #.\n\nLove you, take care of yourself!",
    "Name: Ann\n\nHP: #",
    "Can you rephrase my message to the landlord?",
    "Why does it fail?\n<source>#</source>",
    "我今天走了#公里。\n明天见，晚安，祝你做个好梦。",
    "你能总结一下我们的对话吗？",
]
WINDOW = 6


def line(random, earlier):
    if random.random() < 0.25:
        return random.choice(earlier[-4:])["content"]
    parts = random.choices(LINES + GREETINGS, k=random.choice([1, 1, 1, 2]))
    return random.choice([" ", "\n", "\n\n"]).join(parts).replace("#", str(random.randrange(99)))


def chat_of(random, length):
    """It starts with a greeting, and ends with a reply."""
    chat = [model_says(random.choice(GREETINGS))] if random.random() < 0.4 else []
    chat += [user_says(random.choice(GREETINGS)), model_says(random.choice(GREETINGS))]
    chat += [user_says(random.choice(LINES + GREETINGS)), model_says(line(random, chat))]
    chat.append(user_says(random.choice(LINES)))
    while len(chat) < length:
        chat.append(model_says(line(random, chat)))
        chat += [user_says(line(random, chat)) for _ in range(random.choice([1, 1, 1, 2, 3]))]
    return [*chat, model_says(random.choice(LINES))]


@pytest.mark.parametrize("client", ["whole", "window", "named whole", "named window", "named newest"])
@pytest.mark.parametrize("seed", sampled(range(12), quick=3))
def test_each_chat_is_one_conversation_with_all_its_messages(seed, client):
    random = Random(seed)
    store = MemoryStore()
    prompt = [system_says("You are Mira.")] * (seed % 2)
    said = {}
    for number, length in enumerate([4, 12, 130 if seed % 4 == 0 else 30, 8, 20, 4, 16]):
        chat = chat_of(random, length)
        name = f"day{number}" if "named" in client else ""
        began_earlier = length >= 20 and "window" not in client
        conversations = set()
        sent = 0
        for end in range(10 if began_earlier else 1, len(chat)):
            if chat[end]["role"] == "assistant":
                start = {"whole": 0, "window": max(end - WINDOW, 0), "newest": sent}[client.split()[-1]]
                outcome = store.complete(prompt + chat[start:end], [chat[end]["content"]], name)
                conversations.add(outcome.conversation)
                assert outcome.stored == "true", chat[start:end]
                assert len(conversations) == 1 and outcome.conversation not in said, chat[start:end]
                sent = end + 1
        authors = {"user": store.user, "assistant": PERSONA}
        said[conversations.pop()] = [(authors[one["role"]], one["content"]) for one in chat]
    for conversation, history in store.histories().items():
        assert history == said[conversation]
