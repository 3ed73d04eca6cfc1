"""Prompt hashing, and the keys that agents derive from it."""

import json
from random import Random

import pytest

from agent.proxy.inference.core.placement import PREFIXES_MAX, PrefixIndex
from agent.proxy.inference.core.prompt import read_prompt
from tests.harness.proxy.model_server import chat_body

SYSTEM = "You keep an inn. " * 200


def prompt(*texts, system=SYSTEM, **body):
    return read_prompt(json.dumps(chat_body(*texts, system=system) | body).encode())


def test_a_later_turn_extends_the_prefixes_of_an_earlier_one():
    first, second = prompt("hello " * 500), prompt("hello " * 500, "welcome", "a room?")
    assert second.prefixes[: len(first.prefixes)] == first.prefixes
    assert (second.system_size, second.history_size, second.size) == (3_400, 6_407, 6_414)
    assert first.history_size == 0


def test_anthropic_cache_markers_and_content_parts_do_not_change_the_hashes():
    marked = [{"type": "text", "text": "hello", "cache_control": {"type": "ephemeral"}}]
    bodies = (
        {"system": system, "messages": [{"role": "user", "content": text}]} for system, text in (("hello", "hello"), (marked, marked))
    )
    plain, parts = (read_prompt(json.dumps(body).encode()) for body in bodies)
    assert plain == parts and plain.size == 10


def test_a_growing_completion_prompt_keeps_its_first_prefix():
    short, long = (read_prompt(json.dumps({"prompt": "word " * count}).encode()) for count in (300, 200_000))
    assert short.prefixes[0] == long.prefixes[0] and len(long.prefixes) < 40


@pytest.mark.parametrize("kind", ["image_url", "audio_url", "video_url", "file_data"])
def test_media_differ_but_count_little(kind):
    first, second = (prompt([{"type": kind, kind: {"url": letter * 500_000}}], system="") for letter in "ab")
    assert first.size == second.size == 4_096 and first.prefixes != second.prefixes


IMAGE = {"type": "input_image", "image_url": "data:image/png;base64," + "QU+/" * 100_000}


@pytest.mark.parametrize(
    "items",
    [
        [{"type": "computer_call_output", "output": IMAGE}],
        [{"type": "function_call_output", "output": [IMAGE]}],
        [{"content": [{"content": [{"content": [IMAGE]}]}]}],
        ["caption", IMAGE],
        IMAGE["image_url"],
    ],
    ids=["screenshot", "tool output", "nested", "mixed", "bare"],
)
@pytest.mark.parametrize("plus", ["+", "\\u002B"])
def test_media_count_little_in_any_position(items, plus):
    assert read_prompt(json.dumps({"input": items}).replace("+", plus).encode()).size < 4_300


def test_escaped_text_without_spaces_is_not_media():
    assert read_prompt(json.dumps({"input": [{"output": ["\u4e2d" * 10_000]}]}).encode()).size > 60_000


@pytest.mark.parametrize("half", [0xD83D, 0xDE00])
def test_half_an_emoji_does_not_change_earlier_prefixes(half):
    first, second = prompt("hello \U0001f600"), prompt("hello \U0001f600", "welcome", f"cut {chr(half)}")
    assert second.prefixes[: len(first.prefixes)] == first.prefixes


def test_a_byte_order_mark_is_skipped():
    assert read_prompt(json.dumps(chat_body("hi", system=SYSTEM)).encode("utf-8-sig")) == prompt("hi")


def test_damaged_bodies_never_raise():
    random, body = Random(1), json.dumps(chat_body("a", [{"text": "b", "content": [{"text": "c"}]}], None, 7)).encode()
    assert read_prompt(body) is not None
    for _ in range(3_000):
        at = random.randrange(len(body))
        found = read_prompt(
            body[:at] + random.choice([b"null", b"[]", b"{}", b"7", b'"', b"\xff", b"\\ud800", b""]) + body[at + random.randrange(9) :]
        )
        assert found is None or found.size <= len(body) + 8


def keys(index, prompts):
    found = []
    for one in prompts:
        found.append(index.match(one, 1.0).key)
        index.record(one, "server", 8, 1.0)
    return found


def test_a_shared_system_prompt_is_not_the_key():
    openings = keys(PrefixIndex(), [prompt(f"guest {number}") for number in range(40)])
    follow_ups = keys(PrefixIndex(), [prompt(f"guest {number}", "welcome", "thanks") for number in range(40)])
    assert openings == follow_ups and len(set(openings)) == 40


def test_shared_examples_are_not_the_key():
    found = keys(PrefixIndex(), [prompt("example", "answer", f"question {number}") for number in range(40)])
    assert len(set(found[10:])) == 30


@pytest.mark.parametrize("window", [1, 3])
def test_trimmed_conversations_keep_the_key_of_their_own_system_prompt(window):
    def turn(number, conversation):
        return prompt(*(f"{conversation} {index}" for index in range(2 * number, 2 * number + window)), system=f"{conversation} {SYSTEM}")

    found = keys(PrefixIndex(), [turn(number, conversation) for number in range(10) for conversation in range(60)])
    assert found[60:120] == found[-60:] and len(set(found[-60:])) == 60


def test_the_index_is_bounded():
    index = PrefixIndex()
    keys(index, [prompt(str(number), "a", "b", system="") for number in range(3_000)])
    assert len(index) == PREFIXES_MAX


@pytest.mark.parametrize(
    ("body", "tokens"),
    [
        ({"messages": [], "max_tokens": 1, "max_completion_tokens": 500}, 500),
        ({"messages": [], "max_output_tokens": 1}, 0),
        ({"input": "a", "max_tokens": 1, "max_output_tokens": 500}, 500),
        ({"prompt": ["a", "b"], "max_tokens": 10, "best_of": 3}, 60),
        ({"prompt": [1, 2, 3], "max_tokens": 10}, 10),
    ],
)
def test_the_output_maximum_covers_all_that_a_server_may_generate(body, tokens):
    assert read_prompt(json.dumps(body).encode()).output_tokens_max == tokens


@pytest.mark.parametrize("content", ["", "short", 'é "quoted"\n' * 150, "long " * 2_000, None, [{"type": "text", "text": "part"}]])
def test_every_way_to_read_messages_agrees(content):
    """A further field in any message takes the request off the one-pass decoder."""
    messages = [{"role": role, "content": content} for role in ("system", "assistant", *["user", "assistant"] * 20, "user")]
    plain = json.dumps({"model": "m", "messages": messages}).encode()
    named = json.dumps({"model": "m", "messages": [{**message, "name": "n"} for message in messages]}).encode()
    assert read_prompt(plain) == read_prompt(named)
    for body in (plain, named):
        unhashed = read_prompt(body, with_prefixes=False)
        assert (unhashed.size, unhashed.prefixes) == (read_prompt(plain).size, ())
