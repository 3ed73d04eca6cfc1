"""Tells whether a model's error is a refusal of the prompt's content."""

import re
from typing import Final

ERROR_BYTES_MAX: Final = 4096
_ABOUT_CONTENT: Final = re.compile(
    rb"content[ _-]?(?:filter|policy|management|exists risk)|(?<![/\w])moderat|flagged|usage polic|prohibited|inappropriate"
    rb"|safety(?!_identifier|_?settings)|guardrail|data_?inspection",
    re.IGNORECASE,
)
_ABOUT_ACCOUNT: Final = re.compile(rb"key|auth|permission|access|denied|region|country|quota|credit|billing|<html", re.IGNORECASE)
_STATUS_ALONE: Final = re.compile(rb'(?:^|")\s*(?:403:? )?forbidden\.?\s*(?:"|$)', re.IGNORECASE)
"""A gateway or a firewall responds so to every request while it refuses the agent."""
_OF_TEXT_HOOK: Final = b'"code": "refused"'
"""Those hooks have admitted the user's message already."""


def names_content(status: int, error: bytes) -> bool:
    """Whether an error says that a filter has refused the prompt."""
    return status in (400, 403, 422, 451) and _ABOUT_CONTENT.search(error[:ERROR_BYTES_MAX]) is not None


def refuses_content(status: int, error: bytes) -> bool:
    """Whether the provider's error blames what the prompt says. A 403 does, unless it names another reason or only its status."""
    error = error[:ERROR_BYTES_MAX]
    if not error.strip() or _OF_TEXT_HOOK in error:
        return False
    if names_content(status, error):
        return True
    return status == 403 and not (_ABOUT_ACCOUNT.search(error) or _STATUS_ALONE.search(error))


def anyone_refuses(status: int, error: bytes) -> bool:
    """Whether the provider or a plugin will never accept this prompt."""
    return refuses_content(status, error) or (status < 500 and status != 429 and _OF_TEXT_HOOK in error)
