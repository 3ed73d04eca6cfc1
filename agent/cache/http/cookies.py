"""Selects the cookies that may identify the caller."""

import re
from fnmatch import fnmatchcase
from typing import Final
from urllib.parse import unquote_to_bytes

_ANALYTICS: Final = (
    rb"_g(?:a(?:_\w++|t(?:_[\w-]++)?|c_[\w-]++)?|id|cl_(?:au|aw|dc|gb|gs))|_dc_gtm_[\w-]++",  # Google Analytics and Ads
    rb"_fb[pc]",  # Meta Pixel
    rb"_cl[cs]k|_uet[sv]id|ai_(?:user|session)",  # Microsoft Clarity, Advertising and Application Insights
    rb"_hjSession(?:User)?_\d++",  # Hotjar
    rb"_pk_(?:id|ses|ref)\.[\w.]++",  # Matomo
)
"""The IDs of Segment, PostHog, Amplitude, Mixpanel and HubSpot are missing on purpose: servers choose experiments and content by them."""
_LOAD_BALANCERS: Final = (
    rb"AWS(?:ALB(?:TG)?(?:CORS)?|ALBAPP-\d|ELB(?:CORS)?)",
    rb"ARRAffinity(?:SameSite)?|ApplicationGatewayAffinity(?:CORS)?|ASLBSA(?:CORS)?",  # Azure
    rb"GCI?LB|INGRESSCOOKIE",  # Google Cloud and ingress-nginx
    rb"__cf_bm|__cflb|_cfuvid|cf_clearance",  # Cloudflare
)
_NEUTRAL: Final = re.compile(b"|".join([*_ANALYTICS, *_LOAD_BALANCERS]))
_POSSIBLE_NAME: Final = re.compile(rb"(?<![^;, \t])([^;, \t=]++)[ \t]*+=")

NAMES_MAX: Final = 1024
NAME_BYTES_MAX: Final = 128
_TAB: Final = 9
_SPACE: Final = 32
_COMMA: Final = 44
_SEMICOLON: Final = 59
_EQUALS: Final = 61


class _Rule:
    """Decides which cookies count under one value of `cache.session_cookies`. Values change with every request, so it memoizes names."""

    def __init__(self, session_cookies: tuple[str, ...]) -> None:
        self._patterns = [name.lower().encode() for name in session_cookies]
        self._verdicts: dict[bytes, bool] = {}

    def counts(self, pair: bytes) -> bool:
        if _SPACE in pair or _COMMA in pair or _SEMICOLON in pair or _TAB in pair:
            # Some servers end a cookie there, so this pair could hide a session.
            return not self._patterns or any(self._counts_name(name) for name in _POSSIBLE_NAME.findall(pair))
        for index in range(len(pair)):  # compiled, this is faster than `partition`
            if pair[index] == _EQUALS:
                return self._counts_name(pair[:index])
        return len(pair) > 0

    def _counts_name(self, name: bytes) -> bool:
        verdict = self._verdicts.get(name)
        if verdict is None:
            verdict = self._is_session(name) if self._patterns else _NEUTRAL.fullmatch(name) is None
            if len(self._verdicts) >= NAMES_MAX:
                self._verdicts.clear()
            if len(name) <= NAME_BYTES_MAX:
                self._verdicts[name] = verdict
        return verdict

    def _is_session(self, name: bytes) -> bool:
        """Some servers ignore a name's case, or decode it."""
        spellings = [name.lower(), unquote_to_bytes(name).lower()]
        return any(fnmatchcase(spelling, pattern) for spelling in spellings for pattern in self._patterns)


_rules: Final[dict[tuple[str, ...], _Rule]] = {}


def credential_cookies(header: bytes, session_cookies: tuple[str, ...]) -> list[bytes]:
    """Return the pairs of a Cookie header that are credentials: those in `session_cookies`, or else all that are not neutral."""
    rule = _rules.get(session_cookies)
    if rule is None:
        rule = _Rule(session_cookies)
        _rules[session_cookies] = rule
    return [pair for pair in header.split(b"; ") if rule.counts(pair)]
