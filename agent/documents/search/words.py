"""Splits text into the terms that a search compares. Stored indexes depend on the result, so a change needs a new `VERSION`.

Case and Latin accents are ignored. Words lose their endings, and the most common English ones are left out. Scripts without spaces are
split into single characters and overlapping pairs, which needs no dictionary. Terms are 32-bit hashes.
"""

import re
import unicodedata
from functools import cache, lru_cache
from itertools import filterfalse, pairwise, repeat
from typing import Final, NamedTuple
from zlib import crc32

from agent.documents.search.stemming import ENGLISH, LATIN_LANGUAGES, language_of, other_languages, stem

VERSION: Final = 2
_UNSPACED: Final = (
    "\u0e00-\u0eff"  # Thai and Lao
    "\u1000-\u109f"  # Myanmar
    "\u1780-\u17ff"  # Khmer
    "\u3040-\u30ff"  # Japanese kana
    "\u3400-\u9fff\U00020000-\U0003ffff"  # Han
    "\uac00-\ud7af"  # Korean, which attaches particles to its words
)
_INDIC: Final = "\u0900-\u0963\u0966-\u0dff"
"""Their vowel signs are combining marks, which `\\w` does not match."""
_ASCII_WORD: Final = re.compile("()([A-Za-z0-9]+)")
"""A quicker `_word_pattern` for ASCII text, with the same groups."""
_CAPITALIZED: Final = re.compile("[A-Z](?<=[a-z] .)[A-Za-z0-9]+")
"""The words of ASCII text for which `_is_name` holds."""
_FOLDED: Final = bytes(code if bytes([code]).isalnum() else ord(" ") for code in range(256)).lower()
_ACCENTS: Final = re.compile("[\u0300-\u036f]")
_VOWEL_POINTS: Final = re.compile("[\u0591-\u05bd\u05c1\u05c2\u064b-\u065f\u0670]")
"""Hebrew and Arabic are written with or without them."""
_STOP_WORDS: Final = frozenset(
    """
    a about after again all also am an and any are as at be because been before being both but by can could d did do does doing for from
    had has have having he her here hers him his how i if in into is it its just ll m me more most my no nor not of off on once only or
    other our ours out over own re s same she should so some such t than that the their theirs them then there these they this those
    through to too under until up ve very was we were what when where which while who whom whose why with would you your yours
    """.split()  # noqa: SIM905
)
_FIRST_PERSON: Final = frozenset(["i", "me", "my", "we", "our"])
_SECOND_PERSON: Final = frozenset(["you", "your"])
_TIME_WORDS: Final = frozenset(
    "ago last month months next recently since today tomorrow tonight week weekend weeks year years yesterday".split()  # noqa: SIM905
)
_NAME_OR_NUMBER: Final = re.compile(r'["A-Z\d](?:(?<=\d)|(?<=[a-z] .)\w\w)')
_ENGLISH_SIGNS_MIN: Final = 3
"""A query with this many different stop words tells its language, which spares it the terms of all others."""
_STEMMED_LENGTH_MAX: Final = 40
_START_BITS: Final = 0x1FF
_ROOT_LENGTH: Final = 4
_PREFIX_LENGTHS: Final = range(3, 13)
QUERY_WORDS_MAX: Final = 64
QUESTION_MARKS: Final = "?？؟"
_IN_SENTENCE: Final = r"[^.!?\n。！？؟।]"
_SENTENCE: Final = re.compile(
    rf"(?:{_IN_SENTENCE}{{1,200}}+(?!\.\w)"  # a quicker form of the next line, unless a word has a dot
    rf"|(?:{_IN_SENTENCE}|\.(?=\w)){{1,200}})"
    r"\w{0,20}[.!?。！？؟।]*[*_\"”»」)]*\s*"
)
_BEFORE_NAME: Final = r"(?:[^\W\d_][ ,]|, )"
_NAME: Final = re.compile(rf"[^a-z \W\d_](?:(?<={_BEFORE_NAME}.)|(?<={_BEFORE_NAME}[\"“].))[^\W\d_]+")
"""It looks behind only after its first letter, so a search skips most of a text at once."""


def _term(text: str) -> int:
    """The low bits depend only on the first letters, so that an index can keep the terms of one word together."""
    return crc32(text.encode()) & ~_START_BITS | crc32(text[:3].encode()) & _START_BITS


ASKS: Final = _term("?asks")
ABOUT_SPEAKER: Final = _term("?speaker")
ABOUT_LISTENER: Final = _term("?listener")
HAS_DETAIL: Final = _term("?detail")
HAS_TIME: Final = _term("?time")
TRAITS: Final = (ASKS, ABOUT_SPEAKER, ABOUT_LISTENER, HAS_DETAIL, HAS_TIME)
"""Terms that describe a whole text."""


class Word(NamedTuple):
    stems: tuple[int, ...]
    """Two words match if they share one."""
    root: int
    """The start of the stem, which related words share, as `photo` and `photography` do."""
    prefixes: tuple[int, ...]
    """From the shortest."""


class Analysis(NamedTuple):
    words: list[Word]
    traits: list[int]


def terms_of(words: list[Word]) -> list[int]:
    """All but the prefixes."""
    terms: list[int] = []
    for word in words:
        terms += word.stems
        terms.append(word.root)
    return terms


@cache
def _word_pattern() -> re.Pattern[str]:
    """Slow to compile, and only stores need it."""
    return re.compile(rf"([{_UNSPACED}]+)|((?:[^\W_{_UNSPACED}]|[{_INDIC}\u0300-\u036f])+)")


def _split(text: str) -> tuple[list[str], list[str]]:
    """The words that count, and the stop words."""
    if text.isascii() and _STOP_WORDS.isdisjoint(map(str.lower, _CAPITALIZED.findall(text))):
        every = text.encode().translate(_FOLDED).decode().split()
        is_stop_word = _STOP_WORDS.__contains__
        return list(filterfalse(is_stop_word, every)), list(filter(is_stop_word, every))
    if text.isascii():
        matches = _ASCII_WORD.finditer(text)
    else:
        matches = _word_pattern().finditer(_VOWEL_POINTS.sub("", unicodedata.normalize("NFKC", text)))
    words: list[str] = []
    stop_words: list[str] = []
    for match in matches:
        if unspaced := match[1]:
            words += unspaced
            words += map("".join, pairwise(unspaced))
        elif (word := match[2].casefold()) in _STOP_WORDS and not _is_name(match):
            stop_words.append(word)
        else:
            words.append(word)
    return words, stop_words


def _is_name(match: re.Match[str]) -> bool:
    """Whether the word has a capital in mid-sentence, as in "my friend Can" and "in the US"."""
    word = match[0]
    if len(word) == 1 or not word[0].isupper():
        return False
    before = match.string[max(match.start() - 2, 0) : match.start()]
    return before[:1].islower() and before[1:] == " "


def _unaccented(word: str) -> str:
    if word.isascii():
        return word
    decomposed = unicodedata.normalize("NFD", word)
    return unicodedata.normalize("NFC", _ACCENTS.sub("", decomposed))


def _word(word: str, languages: tuple[str, ...]) -> Word:
    if len(word) <= _STEMMED_LENGTH_MAX:
        return _stemmed_word(word, languages)
    return _stemmed_word(word[:_STEMMED_LENGTH_MAX], ())._replace(stems=(_term(word),))


def _words(words: list[str], languages: tuple[str, ...]) -> list[Word]:
    """Stem words. If all are short, those in the cache cost no Python call."""
    are_short = max(map(len, words), default=0) <= _STEMMED_LENGTH_MAX
    return list(map(_stemmed_word if are_short else _word, words, repeat(languages)))


@lru_cache(maxsize=8192)
def _stemmed_word(word: str, languages: tuple[str, ...]) -> Word:
    plain = _unaccented(word)
    language = language_of(word)
    if language == ENGLISH:
        main = stem(plain, ENGLISH)
        others = {_unaccented(stem(word, other)) + "~" for other in languages if word.isalpha() and len(word) > 2}
    else:
        main = _unaccented(stem(word, language))
        others = {plain, _unaccented(stem(main or word, language))} - {main}  # a stemmer may cut a base form further than an inflected one
    prefixes = tuple(_term(f"{plain[:length]}*") for length in _PREFIX_LENGTHS if length <= len(plain))
    return Word(tuple(map(_term, [main, *sorted(others)])), _term(f"{main[:_ROOT_LENGTH]}-"), prefixes)


def asks(text: str) -> bool:
    return any(map(text.__contains__, QUESTION_MARKS))


def sentences_of(text: str) -> list[str]:
    """Each has the punctuation and the space that follow it. A run-on sentence is cut after about 200 characters."""
    return [sentence for sentence in _SENTENCE.findall(text) if not sentence.isspace()]


def names_in(text: str) -> list[str]:
    """The words that have a capital in mid-sentence."""
    return [word for word in _NAME.findall(text) if word[0].isupper()]


def analyze(text: str) -> Analysis:
    """For a text that is stored."""
    words, stop_words = _split(text)
    languages = other_languages([*words, *stop_words], _STOP_WORDS)
    first_person = sum(map(_FIRST_PERSON.__contains__, stop_words))
    second_person = sum(map(_SECOND_PERSON.__contains__, stop_words))
    traits = {
        ASKS: asks(text),
        ABOUT_SPEAKER: first_person > 0,
        ABOUT_LISTENER: second_person > first_person,
        HAS_DETAIL: _NAME_OR_NUMBER.search(text) is not None,
        HAS_TIME: not _TIME_WORDS.isdisjoint(words),
    }
    return Analysis(_words(words, languages), [trait for trait, applies in traits.items() if applies])


def plain_words(text: str) -> list[Word]:
    """With the same first stems and roots as from `analyze`, which stems a short text in every language that it could be in."""
    words, _ = _split(text)
    return _words(words, ())


def query_words(text: str, limit: int = QUERY_WORDS_MAX) -> list[Word]:
    """The different words that count. A query is often too short to tell its language, and one of only stop words may be a name."""
    words, stop_words = _split(text)
    distinct = list(dict.fromkeys(words or stop_words))[:limit]
    is_english = len(set(stop_words)) >= _ENGLISH_SIGNS_MIN and not other_languages([*words, *stop_words], _STOP_WORDS)
    languages = () if is_english else LATIN_LANGUAGES
    by_stem = {word.stems[0]: word for word in (_word(spelling, languages) for spelling in distinct)}
    return list(by_stem.values())
