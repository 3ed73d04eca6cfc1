"""Reduces the forms of a word to one stem, with Snowball. Stored indexes depend on the result; see `words.VERSION`.

The script selects the language. Words in Latin script are stemmed as English, and also in the language that their text seems to be in.
"""

import re
import unicodedata
from collections.abc import Iterable
from typing import Final

ENGLISH: Final = "english"
_BY_SCRIPT: Final = {
    "ARABIC": "arabic",
    "ARMENIAN": "armenian",
    "CYRILLIC": "russian",
    "DEVANAGARI": "hindi",
    "GREEK": "greek",
    "TAMIL": "tamil",
}
_COMMON_WORDS: Final = {
    "danish": "og jeg det er ikke en et på til af med har min mine vi",
    "dutch": "de het een en ik je niet van dat mijn zijn op met heb heeft voor naar",
    "finnish": "ja on ei se että oli ovat minä minun minulla hän mutta kanssa olen",
    "french": "le la les un une des du de et je j l tu il elle nous vous est sont pas mon ma mes dans avec pour que qui ai au aux",
    "german": "der die das den dem ein eine einen und ich du er sie wir ist sind nicht mein meine mit zu im von auf habe hat",
    "hungarian": "a az és egy nem hogy van vannak én meg volt ez",
    "indonesian": "yang dan di ini itu saya aku tidak dengan ke dari untuk",
    "italian": "il lo la i gli le un una e è di che non ho ha sono mio mia miei mie con per nel del della",
    "norwegian": "og jeg det er ikke en et på til av med har min mine vi",
    "polish": "i w z na nie się jest są że mam mój moja moje jak",
    "portuguese": "o a os as um uma e é de do da em que não eu meu minha meus minhas com para tenho",
    "romanian": "și în un o este sunt nu cu de la pe meu mea că",
    "spanish": "el la los las un una y es son de del en que yo mi mis con por para tengo está al",
    "swedish": "och jag det är inte en ett på till av med har min mina att",
    "turkish": "bir ve bu için ile ben benim çok var yok değil ne",
}
_SIGNS: Final = {language: frozenset(words.split()) for language, words in _COMMON_WORDS.items()}
_ALL_SIGNS: Final = frozenset[str]().union(*_SIGNS.values())
LATIN_LANGUAGES: Final = tuple(_SIGNS)
"""Besides English."""
_ARABIC_ARTICLE: Final = re.compile("^[وف]?(?:[بك]?ال|لل)(?=...)")
"""With the particles before it. Snowball removes endings first, and then leaves the article on a short stem."""
_IRREGULAR: Final = dict(
    pair.split(":")
    for pair in """
    ate:eat began:begin begun:begin bought:buy broke:break broken:break brought:bring built:build came:come caught:catch children:child
    chose:choose chosen:choose drank:drink drawn:draw drew:draw driven:drive drove:drive eaten:eat fell:fall felt:feel flew:fly fought:fight
    found:find gave:give given:give goes:go going:go gone:go got:get grew:grow grown:grow heard:hear held:hold kept:keep knew:know
    known:know led:lead lost:lose made:make men:man met:meet paid:pay ran:run rode:ride said:say sang:sing saw:see seen:see sent:send
    slept:sleep sold:sell spent:spend spoke:speak stole:steal swam:swim taken:take taught:teach thought:think told:tell took:take
    went:go women:woman won:win wore:wear written:write wrote:write
    """.split()  # noqa: SIM905
)


def language_of(word: str) -> str:
    script = unicodedata.name(word[0], "").partition(" ")[0]
    return _BY_SCRIPT.get(script, ENGLISH)


def other_languages(words: Iterable[str], english_words: frozenset[str]) -> tuple[str, ...]:
    """The languages whose common words a text has most of, if that beats English. A text without any could be in all."""
    distinct = set(words)
    english = len(distinct & english_words)
    if english > len(distinct & _ALL_SIGNS):
        return ()
    counts = {language: len(distinct & signs) for language, signs in _SIGNS.items()}
    most = max(counts.values())
    if english and english >= most:
        return ()
    return tuple(language for language, count in counts.items() if count == most)


def stem(word: str, language: str) -> str:
    """The word must be in lower case. A stemmer is cheap to create, and cannot be shared by threads."""
    from Stemmer import Stemmer  # only stores need it

    if language == ENGLISH:
        word = _IRREGULAR.get(word, word)
    elif language == "arabic":
        word = _ARABIC_ARTICLE.sub("", word)
    return str(Stemmer(language, 0).stemWord(word)) or word
