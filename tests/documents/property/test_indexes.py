"""Index keys, query ranges, memory ranking and merge patches agree with plain reference computations."""

import json
import operator
from random import Random

import pytest
from msgspec.json import decode, encode

from agent.documents.crdt import plain
from agent.documents.crdt.document import Document
from agent.documents.crdt.editor import Editor
from agent.documents.crdt.index_keys import encode_key
from agent.documents.crdt.render import Renderer
from agent.documents.indexes.planner import DocumentQuery, ValueRange, plan_query
from agent.documents.scanner import Reader
from agent.documents.storage.sqlite import SqliteDatabase
from agent.roleplay.chat.indexes import memory_model
from agent.roleplay.chat.indexes.ranking import Ranking
from tests.harness.budget import examples

NUMBERS = [-1e308, -(2**63), -2.5, -1, -5e-324, 0, 5e-324, 1, 1.5, 2**53, 2**53 + 1, 2**64 - 2, 2**64 - 1, 1e308]
TEXTS = ["", "\0", "\0\0", "a", "a\0", "a\x01", "ab", "b" * 120, "b" * 121, "c", "é", "\uffff", "😀"]
VALUES = [None, False, True, *NUMBERS, *TEXTS]


def test_joined_keys_sort_like_their_values():
    keys = [encode_key(first) + encode_key(second) for first in VALUES for second in VALUES]
    assert keys == sorted(set(keys))
    assert encode_key(-0.0) == encode_key(0) and encode_key(3.0) == encode_key(3) and encode_key("x" * 200) != encode_key("x" * 201)


@pytest.mark.parametrize("values", [NUMBERS, TEXTS], ids=["numbers", "texts"])
def test_range_holds_exactly_the_matching_values(values):
    for name, compare in (("gt", operator.gt), ("gte", operator.ge), ("lt", operator.lt), ("lte", operator.le)):
        for bound in values:
            wanted = plan_query(DocumentQuery({"b": ValueRange(**{name: bound}), "a": "x"}), "c", [("a", "b", "c")])
            found = [one for one in VALUES if wanted.start <= encode_key("x") + encode_key(one) + encode_key("😀") < wanted.end]
            assert found == [one for one in values if compare(one, bound)]


@pytest.mark.parametrize("seed", range(examples(12)))
def test_ranking_equals_scoring_every_memory(tmp_path, seed):
    random, database, scores = Random(seed), SqliteDatabase(tmp_path, "test"), []
    database.open()
    database.create_partitioned()
    for number in range(random.choice((5, 300))):
        age = random.random() * (0.01, 3, 300)[seed % 3]
        importance = (0.5, random.random(), min(age, 1.0), random.choice((0, 1)))[seed % 4]
        with Editor(Document(), "a", 1, 1) as editor:
            memory_model.write(editor, memory_model.Memory("m", "", importance, 1000 - age, "ann"), b"")
            for term in memory_model.terms("p/memories/0", editor.document):
                database.execute("INSERT INTO partition_terms VALUES (0, '', ?, ?, ?, ?)", str(number), *term)
        written_at = 1000 - age
        scores.append(memory_model.score(importance, 1000 - written_at, half_life=1))
    for lowest in (False, True):
        ranks = Ranking("p", "ann", 1000, 1).select(Reader(database, [0]), 7, lowest=lowest)
        assert [rank.score for rank in ranks] == sorted(scores, reverse=not lowest)[:7]
    database.close()


def random_json(random, depth=0):
    if depth and random.random() < depth / 4:
        return random.choice((None, None, 1, "x", [], [{"a": None}], {}))
    return {
        random.choice("abc" if depth == 0 else ("a", "b", "c", "")): random_json(random, depth + 1) for _ in range(random.randint(1, 3))
    }


def merge_patch(target, patch):
    if not isinstance(patch, dict):
        return patch
    result = dict(target) if isinstance(target, dict) else {}
    for name, value in patch.items():
        if value is None:
            result.pop(name, None)
        else:
            result[name] = merge_patch(result.get(name), value)
    return result


def commit(document, origin, sequence, edit):
    with Editor(document, origin, sequence, document.stamp + 1) as editor:
        edit(editor)
    document.apply(editor.adds.values(), editor.removes)
    return list(editor.adds.values()), list(editor.removes)


def value_of(document):
    return decode(encode(Renderer({}).value(document.root))) or {}


@pytest.mark.parametrize("seed", range(examples(20)))
def test_puts_and_patches_equal_plain_json(seed):
    random, document, expected = Random(seed), Document(), {}
    for sequence in range(1, 40):
        body, write = random_json(random), random.choice((plain.put, plain.patch, plain.patch))
        commit(document, "a", sequence, lambda editor, write=write, body=body: write(editor, body, {}))
        expected = body if write is plain.put else merge_patch(expected, body)
        assert json.dumps(value_of(document), sort_keys=True) == json.dumps(expected, sort_keys=True) and not document.conflicts


def test_concurrent_conversions_count_a_plain_value_once():
    first, second = Document(), Document()
    second.apply(*commit(first, "a", 1, lambda editor: plain.put(editor, {"gold": 10, "debt": -4, "log": [1, 1], "bag": ["map"]}, {})))

    def edit(editor):
        editor.increment(("gold",), -1)
        editor.increment(("debt",), 1)
        editor.append(("log",), 2)
        editor.add(("bag",), "key")

    changes = commit(first, "a", 2, edit), commit(second, "b", 1, edit)
    first.apply(*changes[1])
    second.apply(*changes[0])
    assert value_of(first) == value_of(second) == {"gold": 8, "debt": -2, "log": [1, 1, 2, 2], "bag": ["key", "map"]}
