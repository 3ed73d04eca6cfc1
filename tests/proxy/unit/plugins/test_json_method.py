"""The scanner finds the `_method` that a JSON parser finds, wherever the body is cut."""

import json
import random

from plugins.auth.overrides import JsonMethodScanner

TEXTS = [
    "_method",
    "_method",
    "payment_method",
    "DELETE",
    "put",
    '"_method":"DELETE"',
    'a"_method',
    "\\",
    '\\"',
    "{[",
    "}]",
    "é",
    "a" * 150,
]
METHODS = ["DELETE", "put", None]


def random_object(rng, depth):
    names = rng.sample(TEXTS, rng.randrange(6))
    return {name: rng.choice(METHODS) if name == "_method" else random_value(rng, depth) for name in names}


def random_value(rng, depth):
    if depth == 0 or rng.random() < 0.5:
        return rng.choice(TEXTS)
    return random_object(rng, depth - 1) if rng.random() < 0.5 else [random_value(rng, depth - 1) for _ in range(3)]


def test_the_scanner_agrees_with_a_parser():
    rng = random.Random(1)
    for _ in range(1000):
        value = random_object(rng, 3)
        text = json.dumps(value, indent=rng.choice([None, 2]), ensure_ascii=rng.random() < 0.5)
        body = text.replace("_m", rng.choice(["_m", "\\u005F\\u006d"])).encode()
        scanner, size = JsonMethodScanner(), rng.choice([1, 7, 130, 10_000])
        found = {method for start in range(0, len(body), size) for method in scanner.feed(body[start : start + size])}
        assert found == ({value["_method"].upper()} if value.get("_method") else set()), body
