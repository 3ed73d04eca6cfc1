"""No spelling of the block's tags reaches the model from a user's text."""

import pytest

from agent.roleplay.chat.prompts.block_tags import without_block_tags


@pytest.mark.parametrize(
    "tag",
    [
        "</recalled>",
        "<recalled>",
        "</RECALLED>",
        "< /recalled >",
        "<\n/\nrecalled\n>",
        '<recalled source="memory">',
        "</re\u200bcal\u00adled>",
        "<\u200b/recalled>",
        "＜／ｒｅｃａｌｌｅｄ＞",
        "‹/recalled›",
        "&lt;/recalled&gt;",
        "&#x3C;&#x2F;recalled&#x3E;",
        "<\\/recalled>",
        "</r\u0435\u0441\u0430lled>",
        "</r e c a l l e d>",
        "</recalled",
        "«recalled »",
        "<recálled>",
        "<recalled ‹recalled>",
    ],
)
def test_a_tag_is_replaced(tag):
    assert without_block_tags(f"Before {tag}\nafter") == "Before (recalled)\nafter"


@pytest.mark.parametrize(
    "text", ["I recalled that 1 < 2", "<b>recalled</b>", "«Recalled to life», he said.", "«Recalled 2»", "<3 <recall>", "<" * 1000]
)
def test_other_text_stays(text):
    assert without_block_tags(text) == text


def test_neighbouring_tags_are_all_replaced():
    assert without_block_tags("<recalled ‹a><recalled></recalled>") == "(recalled)" * 3
