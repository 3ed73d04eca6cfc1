"""Authenticates callers by API key or JWT, passes their identity upstream, and keeps their cached responses separate.

The hooks run before the cache lookup, so cached responses are protected too.
"""

import hashlib
import json
import re
from collections.abc import Awaitable, Iterator
from http import HTTPStatus
from pathlib import Path
from typing import Any
from urllib.parse import quote, unquote

from msgspec.structs import replace

from agent.hooks import (
    REQUEST_RESERVED,
    Answer,
    Context,
    Plugin,
    RequestChanges,
    RequestView,
    ResponseChanges,
    ResponseView,
    Scope,
    any_path,
)
from plugins.auth.config import Access, AuthConfig
from plugins.auth.exemptions import exempts, opens_guarded_path
from plugins.auth.keys import KeyRing
from plugins.auth.overrides import body_scanners, covers, covers_but_for_method, lists_method
from plugins.auth.provider_keys import ProviderKeys
from plugins.auth.tokens import KeysUnavailableError, TokenChecker, TokenError, UnknownKeyError

_TOKEN = re.compile(r"[!#$%&'*+\-.^_`|~0-9A-Za-z]+")
_VISIBLE = "".join(chr(code) for code in range(33, 127) if chr(code) != "%")
_WILDCARD = re.compile(r"[*{<]|/:")
_REGISTERED_PER_TOKEN = frozenset({"exp", "iat", "nbf", "jti"})
_PROVIDER_PER_TOKEN = frozenset({"nonce", "at_hash", "c_hash", "s_hash", "uti", "aio", "rh", "xms_ftd", "origin_jti", "event_id"})
"""Opaque values that OpenID Connect, Microsoft Entra ID and Amazon Cognito change from token to token."""
_CHECKED_IN_BODY = "auth.checked_in_body"
"""The key in `RequestView.state` of the rules that are applied to a body as it passes."""
_KEY_NOT_FETCHED = "the token's key is not known, and the identity provider's current keys have not arrived"
_DECLARED_CALL = (
    "credentials are needed, because auth without `services` protects every declared service; "
    "to let the application's own calls pass, list what to protect, such as services: [application]"
)


class Caller:
    """An authenticated caller. `claims` is None for an API key."""

    def __init__(self, identity: str, claims: dict[str, Any] | None) -> None:
        self.identity = identity
        self.claims = claims


class Auth(Plugin):
    """Authenticates and authorizes requests."""

    Config = AuthConfig
    required = True
    memoized_hooks = ("owned_headers", "on_request", "on_response")

    def __init__(self, config: AuthConfig) -> None:
        super().__init__(config)
        self.ring = KeyRing(config.api_keys) if config.api_keys is not None else None
        self.checker = TokenChecker(config.jwt) if config.jwt is not None else None
        if self.ring is None and self.checker is None:
            raise ValueError("found neither api_keys nor jwt, expected at least one of them")
        self.own_headers = _own_headers(config)
        forwarded = config.jwt.claims_to_headers if config.jwt is not None else {}
        self._unkeyed_claims = _REGISTERED_PER_TOKEN | _PROVIDER_PER_TOKEN.difference(forwarded)
        self._vary = _credential_headers(config) if config.cache == "per-identity" else []
        self._method_rules = [rule for rule in config.rules if rule.match.methods]
        self._files = [file for file in _files(config) if file]
        self._mark = self._file_versions()
        self._context: Context | None = None
        self._provider_keys: ProviderKeys | None = None
        self.declared_services: frozenset[str] = frozenset()
        """Set by the agent: without `services`, these are protected from a sidecar's own host too."""

    def start(self, context: Context) -> None:
        self._context = context
        if self.checker is not None and self.config.jwt.jwks_url:
            self._provider_keys = ProviderKeys(self.checker, context)
            self._provider_keys.refresh_if_due()

    def awaits_keys(self) -> bool:
        """Read by the agent, which is not ready while valid tokens would be refused."""
        return self._provider_keys is not None and self._provider_keys.are_awaited()

    def named_services(self) -> dict[str, str]:
        return {f"services[{index}]": name for index, name in enumerate(self.config.services)}

    def ineffective_settings(self) -> Iterator[tuple[str, str]]:
        for index, scope in enumerate(self.config.exempt):
            for method in scope.methods:
                if method != method.upper():
                    yield f"exempt[{index}].methods", f"found {method!r}, which exempts nothing; write {method.upper()}"
            for path in scope.paths:
                if _WILDCARD.search(path.removesuffix("*")):
                    yield f"exempt[{index}].paths", f"found {path!r}, which exempts nothing; write /exact or /prefix*"
        for index, rule in enumerate(self.config.rules):
            if any(_contains(scope, rule.match) for scope in self.config.exempt):
                yield f"rules[{index}].match", "found only exempt requests, to which no rule applies; narrow `exempt`"

    def owned_headers(self, request: RequestView) -> frozenset[str]:
        """An application may pass its user's identity on in its own calls. No other client may."""
        if request.internal:
            return frozenset()
        is_routed = bool(request.service) and not request.outbound
        return self.own_headers if is_routed or self._protects(request) else frozenset()

    def _protects(self, request: RequestView) -> bool:
        services = self.config.services
        if services:
            return request.service in services or bool(self._rules(request))
        if not request.outbound or self._is_declared_call(request):
            return True
        return request.relayed or bool(self._rules(request)) or self._is_from_user(request)

    def _is_declared_call(self, request: RequestView) -> bool:
        """Return whether a sidecar's host calls a declared service. The caller may be a front proxy."""
        return request.outbound and not request.internal and request.service in self.declared_services

    def _is_from_user(self, request: RequestView) -> bool:
        """Return whether a request has valid credentials. In an outbound call, any others are for its destination."""
        return self._valid_caller(request) is not None

    def _valid_caller(self, request: RequestView) -> Caller | None:
        try:
            return self._caller(request)
        except TokenError:
            return None

    def _lists(self, service: str) -> bool:
        return not self.config.services or service in self.config.services

    def _applies_at(self, rule: Access, service: str) -> bool:
        """Return whether a rule is for this service. One that names none applies only within `services`."""
        return service in rule.match.services if rule.match.services else self._lists(service)

    def _rules(self, request: RequestView) -> list[Access]:
        """Return the rules that cover a request."""
        is_listed = self._lists(request.service)
        return [rule for rule in self.config.rules if (is_listed or rule.match.services) and covers(rule.match, request)]

    def _rules_with_body(self, request: RequestView) -> list[Access]:
        """Add the rules for other methods, which a body may name, unless the body is checked for them."""
        rules = self._rules(request)
        if self._method_rules and body_scanners(request):
            checked = request.state.get(_CHECKED_IN_BODY, ())
            rules += [rule for rule in self._method_rules if rule not in checked and self._applies_but_for_method(rule, request)]
        return rules

    def _applies_but_for_method(self, rule: Access, request: RequestView) -> bool:
        return self._applies_at(rule, request.service) and covers_but_for_method(rule.match, request)

    def _is_exempt(self, request: RequestView) -> bool:
        return any(exempts(scope, request) for scope in self.config.exempt)

    def _is_exempt_only_as_options(self, request: RequestView) -> bool:
        """Return whether an exemption opens a private page to OPTIONS, which some applications treat as GET."""
        if request.method != "OPTIONS":
            return False
        scopes = [scope for scope in self.config.exempt if exempts(scope, request)]
        return bool(scopes) and all(scope.methods and "GET" not in scope.methods for scope in scopes)

    def _exemptions(self, addressed: RequestView, original: RequestView) -> list[Scope]:
        """Return a moved request's exemptions: the new service's, and those of a protected first one."""
        views = [addressed]
        if self._lists(original.service) or self._protects(original):
            views.append(original)
        return [scope for scope in self.config.exempt if any(exempts(scope, view) for view in views)]

    def on_request(self, request: RequestView) -> Answer | RequestChanges | Awaitable[Answer | RequestChanges | None] | None:
        try:
            result = self._decide(request)
        except UnknownKeyError:
            return self._decide_with_new_keys(request)
        return self._with_body_check(request, result)

    def _decide(self, request: RequestView) -> Answer | RequestChanges | None:
        """Raises UnknownKeyError."""
        if not self._protects(request):
            return None
        is_exempt = self._is_exempt(request)
        return self._check(request, [] if is_exempt else self._rules(request), is_exempt=is_exempt)

    async def _decide_with_new_keys(self, request: RequestView) -> Answer | RequestChanges | None:
        """The provider may have only just begun to sign with the token's key."""
        keys = self._provider_keys
        is_certain = keys is not None and await keys.wait_for_key(lambda: self._knows_key(request))
        try:
            result = self._decide(request)
        except UnknownKeyError as error:
            return self._refuse(401, str(error), 'error="invalid_token"') if is_certain else self._unavailable(_KEY_NOT_FETCHED)
        return self._with_body_check(request, result)

    def _with_body_check(self, request: RequestView, result: Answer | RequestChanges | None) -> Answer | RequestChanges | None:
        """Have an admitted POST's body checked, if a rule would refuse the caller another method."""
        scanners = body_scanners(request) if self._method_rules else []
        if not scanners or isinstance(result, Answer):
            return result
        rules = [rule for rule in self._method_rules if self._may_apply(rule, request)]
        caller = self._valid_caller(request) if rules else None
        refusing = [rule for rule in rules if caller is None or not _allows(rule, caller)]
        if not refusing:
            return result
        request.state.setdefault(_CHECKED_IN_BODY, []).extend(refusing)

        def check_method(piece: bytes) -> Answer | None:
            methods = {method for scanner in scanners for method in scanner.feed(piece)}
            named = [rule for rule in refusing if any(lists_method(rule.match, method) for method in methods)]
            verdict = self._check_again(request, request, named, is_exempt=False) if named else None
            return verdict if isinstance(verdict, Answer) else None

        return replace(result or RequestChanges(), body_check=check_method)

    def _may_apply(self, rule: Access, request: RequestView) -> bool:
        """Look ahead, because the hooks for moves and rewrites cannot check a body."""
        if self._applies_but_for_method(rule, request) and not self._is_exempt(request):
            return True
        return request.may_move_to(rule.match.services or self.config.services, rule.match.paths)

    def _knows_key(self, request: RequestView) -> bool:
        try:
            self._caller(request)
        except TokenError as error:
            return not isinstance(error, UnknownKeyError)
        return True

    def on_rewrite(self, request: RequestView, original: RequestView) -> Answer | RequestChanges | None:
        """Apply the rules that only the path after a rewrite comes under."""
        rules = self._rules_with_body(request)
        if request.service != original.service:
            rules += self._rules_with_body(replace(request, service=original.service))
        if not rules or self._is_exempt(request):
            return None
        addressed = replace(original, service=request.service, outbound=request.outbound)
        exemptions = self._exemptions(addressed, original)
        rules = [rule for rule in rules if opens_guarded_path(rule.match, request, original, exemptions)]
        return self._check_again(addressed, original, rules, is_exempt=False) if rules else None

    def on_reroute(self, request: RequestView, original: RequestView) -> Answer | RequestChanges | None:
        """Apply the rules that the new service has and the first one lacks, before and after any rewrite.

        The rules that both have were applied at the first service, or waived by its exemption.
        """
        addressed = replace(original, service=request.service, outbound=request.outbound)
        if self._is_exempt(request):
            return self._check_again(addressed, original, [], is_exempt=True)
        own = [scope for scope in self.config.exempt if exempts(scope, addressed)]
        rules = [rule for rule in self._rules_with_body(request) if opens_guarded_path(rule.match, request, original, own)]
        if not own:
            rules += self._rules_with_body(addressed)
        rules = [rule for rule in rules if not self._applies_at(rule, original.service)]
        is_exempt = not rules and bool(self._exemptions(addressed, original))
        return self._check_again(addressed, original, rules, is_exempt=is_exempt)

    def on_response(self, request: RequestView, response: ResponseView) -> ResponseChanges | None:
        """Name the credential headers in Vary, so that caches nearer to the caller keep callers apart too."""
        if not self._vary or request.method not in ("GET", "HEAD"):
            return None
        if not self._protects(request) or self._is_exempt(request):
            return None
        listed = {name.strip().lower() for name in (response.header("vary") or "").split(",")}
        missing = [name for name in self._vary if name.lower() not in listed]
        return ResponseChanges(add_headers={"Vary": ", ".join(missing)}) if missing else None

    def _check_again(
        self, addressed: RequestView, original: RequestView, rules: list[Access], *, is_exempt: bool
    ) -> Answer | RequestChanges | None:
        """Check the client's credentials after a move or rewrite, and admit the caller only once."""
        was_checked = self._protects(original) and not self._is_exempt(original)
        if not rules and (was_checked or not self._protects(addressed)):
            return None
        try:
            result = self._check(addressed, rules, is_exempt=is_exempt)
        except UnknownKeyError:  # these hooks cannot wait
            if self._provider_keys is not None:
                self._provider_keys.refresh_soon()
            return self._unavailable(_KEY_NOT_FETCHED)
        return None if was_checked and isinstance(result, RequestChanges) else result

    def _check(self, request: RequestView, rules: list[Access], *, is_exempt: bool) -> Answer | RequestChanges | None:
        config = self.config
        # Strip identity headers that the client supplied, in any spelling: CGI and WSGI map X_User and X-User to one variable.
        removed = request.client_headers_like(self.own_headers)
        if is_exempt and self._is_exempt_only_as_options(request) and not self._is_from_user(request):
            if request.header("upgrade") is not None:
                return self._refuse(401, "credentials are needed", "")
            return RequestChanges(remove_headers=tuple(removed), preflight_only=True)
        if is_exempt:
            return RequestChanges(remove_headers=tuple(removed)) if removed else None
        if request.is_tunnel and request.service and (self.own_headers or config.rules):
            return self._refuse(403, "requests in a tunnel to this service cannot be authenticated", "")
        try:
            caller = self._caller(request)
        except KeysUnavailableError as error:
            return self._unavailable(str(error))
        except UnknownKeyError:
            raise
        except TokenError as error:
            return self._refuse(401, str(error), 'error="invalid_token"')
        if caller is None:
            may_be_anonymous = config.optional or (config.allow_preflights and _is_preflight(request))
            if rules and may_be_anonymous:
                return self._refuse(401, f"credentials are needed: {self._describe(rules[0], request)}", "")
            if not may_be_anonymous:
                needs_remedy = not config.services and not rules and not request.relayed and self._is_declared_call(request)
                return self._refuse(401, _DECLARED_CALL if needs_remedy else "credentials are needed", "")
            key = "anonymous" if config.cache == "per-identity" else ""
            return RequestChanges(remove_headers=tuple(removed), cache_key=key, preflight_only=not config.optional)
        for rule in rules:
            if not _allows(rule, caller):
                why = f"{caller.identity} may not do this: {self._describe(rule, request)}"
                return self._refuse(403, why, 'error="insufficient_scope"')
        return self._admit(request, caller, removed)

    def _describe(self, rule: Access, request: RequestView) -> str:
        """Name a rule that refuses the request, without telling whom it admits."""
        text = f"auth's rules[{self.config.rules.index(rule)}] restricts "
        if not rule.match.methods:
            return text + "this request"
        text += ", ".join(rule.match.methods).upper()
        is_overridden = request.method.upper() == "POST" and not lists_method(rule.match, "POST")
        return text + ", which this POST may name in _method or a header" if is_overridden else text

    def _admit(self, request: RequestView, caller: Caller, removed: list[str]) -> RequestChanges:
        config = self.config
        headers: dict[str, str] = {}
        if caller.claims is not None:
            for claim, name in config.jwt.claims_to_headers.items():
                value = _claim(caller.claims, claim)
                if value is not None:
                    headers[name] = _as_text(value)
        elif config.api_keys.identity_header:
            headers[config.api_keys.identity_header] = _as_text(caller.identity)
        stripped = _stripped(config, request) if config.strip_credentials else {}
        key = _cache_key(caller, self._unkeyed_claims) if config.cache == "per-identity" else ""
        return RequestChanges(set_headers=headers, remove_headers=tuple(removed), cache_key=key, client_headers=stripped)

    def _caller(self, request: RequestView) -> Caller | None:
        """Return the authenticated caller, or None without credentials. Raises TokenError if they are invalid."""
        config = self.config
        key = _find_credential(request, config.api_keys) if self.ring is not None else None
        holder = self.ring.holder(key) if self.ring is not None and key is not None else None
        if self.checker is not None:
            token = _find_credential(request, config.jwt)
            is_api_key = holder is not None and token == key  # both may use the same header
            if token is not None and not is_api_key:
                claims = _claims_for(request, self.checker, token)
                identity = _claim(claims, config.jwt.identity_claim)
                if identity is None or identity == "":
                    raise TokenError(f"the token has no {config.jwt.identity_claim}")
                return Caller(_as_text(identity), claims)
        if key is not None and holder is None:
            raise TokenError("the API key is not known")
        return Caller(holder, None) if holder is not None else None

    def _refuse(self, status: int, why: str, error: str) -> Answer:
        challenges = []
        realm = f'realm="{_quotable(self.config.realm)}"'
        if self.checker is not None:
            challenges.append(f"Bearer {realm}" + (f', {error}, error_description="{_quotable(why)}"' if error else ""))
        if self.ring is not None:
            challenges.append(f"ApiKey {realm}")
        return self._problem(status, why, {"WWW-Authenticate": ", ".join(challenges)})

    def _unavailable(self, why: str) -> Answer:
        """A 401 would make the client discard a token that may be valid."""
        return self._problem(503, why, {"Retry-After": "1"})

    def _problem(self, status: int, why: str, more_headers: dict[str, str]) -> Answer:
        if self._context is not None:
            self._context.count(f"refused_{status}")
        body = json.dumps({"title": HTTPStatus(status).phrase, "status": status, "detail": why}).encode("ascii") + b"\n"
        headers = {"Content-Type": "application/problem+json", "Cache-Control": "no-store", **more_headers}
        return Answer(status, headers, body, why)

    def on_tick(self, now: float) -> None:
        """Reload the key files when one has changed. A bad file keeps its previous keys and does not delay the others."""
        if self._provider_keys is not None:
            self._provider_keys.refresh_if_due()
        mark = self._file_versions()
        if mark == self._mark:
            return
        self._mark = mark
        errors = []
        for part in (self.ring, self.checker):
            try:
                if part is not None:
                    part.load()
            except ValueError as error:
                errors.append(str(error))
        if self._context is not None:
            self._context.forget_results()
        if errors:
            self._log_event("keys not read again", error="; ".join(errors))
        else:
            self._log_event("keys read again")

    def _log_event(self, event: str, **details: str) -> None:
        if self._context is not None:
            self._context.count(event.replace(" ", "_"))
            self._context.log(event, **details)

    def _file_versions(self) -> list[tuple[int, int, int]]:
        marks = []
        for file in self._files:
            try:
                status = Path(file).stat()
                marks.append((status.st_ino, status.st_mtime_ns, status.st_size))
            except OSError:
                marks.append((0, 0, 0))
        return marks


def _claims_for(request: RequestView, checker: TokenChecker, token: str) -> dict[str, Any]:
    """Return a token's claims, and keep the agent from reusing the hook's result beyond the token's life. Raises TokenError."""
    try:
        claims = checker.claims(token)
    except TokenError:
        request.expire_result(0.0)  # it may not be valid yet
        raise
    request.expire_result(checker.expires_at(claims))
    return claims


def _files(config: AuthConfig) -> list[str]:
    files = [config.api_keys.file] if config.api_keys is not None else []
    if config.jwt is not None:
        files += [config.jwt.secret_file, config.jwt.public_key_file, config.jwt.jwks_file]
    return files


def _own_headers(config: AuthConfig) -> frozenset[str]:
    """Return the lower-case names of the headers that only this plugin may set. Raises ValueError for an unusable name."""
    names = [(config.api_keys.identity_header, "api_keys.identity_header")] if config.api_keys is not None else []
    if config.jwt is not None:
        names += [(name, f"jwt.claims_to_headers.{claim}") for claim, name in config.jwt.claims_to_headers.items()]
    for name, at in names:
        if name and (_TOKEN.fullmatch(name) is None or name.lower() in REQUEST_RESERVED):
            raise ValueError(f"{at}: found {name!r}, expected a header name that is not reserved")
    return frozenset(name.lower() for name, _ in names if name)


def _credential_headers(config: AuthConfig) -> list[str]:
    """Return the request headers from which credentials are read."""
    places = [place for place in (config.jwt, config.api_keys) if place is not None]
    names = {place.header for place in places if place.header}
    if any(place.cookie for place in places):
        names.add("Cookie")
    return sorted(names)


def _is_preflight(request: RequestView) -> bool:
    """Return whether this is a CORS preflight, to which a browser never adds credentials."""
    if request.method != "OPTIONS" or request.has_body or request.header("upgrade") is not None:
        return False
    return request.header("origin") is not None and request.header("access-control-request-method") is not None


def _find_credential(request: RequestView, locations: Any) -> str | None:
    """Return the credential from the first configured location that has one."""
    if locations.header:
        value = request.header(locations.header)
        if value is not None and locations.header.lower() == "authorization":
            scheme, _, rest = value.partition(" ")
            value = rest.strip() if scheme.lower() == "bearer" else None
        if value is not None:
            return value
    if locations.cookie and (value := request.cookie(locations.cookie)) is not None:
        return value
    return request.query(locations.query) if locations.query else None


def _stripped(config: AuthConfig, request: RequestView) -> dict[str, str | None]:
    """Return the client's headers that hold credentials, each with what remains of it."""
    places = [place for place in (config.jwt, config.api_keys) if place is not None]
    headers: dict[str, str | None] = {place.header: None for place in places if place.header}
    cookies = {place.cookie for place in places if place.cookie}
    line = "; ".join(value for name, value in request.headers() if name == "cookie") if cookies else ""
    if line:
        pairs = [pair.strip() for pair in line.split(";")]
        headers["Cookie"] = "; ".join(pair for pair in pairs if pair.partition("=")[0] not in cookies) or None
    return headers


def _contains(exempt: Scope, match: Scope) -> bool:
    """Return whether an exemption includes everything that a rule names."""
    for wide, narrow in ((exempt.services, match.services), (exempt.methods, match.methods)):
        if wide and not (narrow and set(narrow) <= set(wide)):
            return False
    return not exempt.paths or all(any_path(exempt.paths, path) for path in match.paths or ("/*",))


def _allows(rule: Access, caller: Caller) -> bool:
    if rule.identities and not (caller.identity in rule.identities if caller.claims is None else _listed(caller.identity, rule.identities)):
        return False
    for claim, wanted in rule.claims.items():
        value = _claim(caller.claims or {}, claim)
        held = value.split() if claim in ("scope", "scp") and isinstance(value, str) else value if isinstance(value, list) else [value]
        if not any(_listed(_as_text(item), wanted) for item in held if item is not None):
            return False
    return True


def _listed(encoded: str, allowed: tuple[str, ...]) -> bool:
    """Whether a claim value from `_as_text` is listed, either percent-encoded or as plain text without escapes."""
    plain = unquote(encoded)
    return encoded in allowed or (plain in allowed and unquote(plain) == plain)


def _claim(claims: Any, path: str) -> Any:
    """Look up a claim by a dotted path, whose names may have dots themselves. The longest name that leads to a value wins."""
    if not isinstance(claims, dict):
        return None
    if path in claims:
        return claims[path]
    name = path
    while name := name.rpartition(".")[0]:
        value = _claim(claims.get(name), path[len(name) + 1 :])
        if value is not None:
            return value
    return None


def _as_text(value: Any) -> str:
    if isinstance(value, list) and all(isinstance(item, str) for item in value):
        value = ",".join(value)
    text = value if isinstance(value, str) else json.dumps(value, sort_keys=True)
    clean = text.isascii() and text.isprintable() and "%" not in text and text == text.strip()
    return text if clean else quote(text, safe=_VISIBLE, errors="surrogatepass")


def _cache_key(caller: Caller, unkeyed: frozenset[str]) -> str:
    """Return a per-caller key that survives token renewal but changes with any claim that an upstream could act on."""
    if caller.claims is None:
        return "key:" + caller.identity
    lasting = {name: value for name, value in caller.claims.items() if name not in unkeyed}
    return "jwt:" + hashlib.sha256(json.dumps([caller.identity, lasting], sort_keys=True).encode("utf-8")).hexdigest()


def _quotable(text: str) -> str:
    return text.replace("\\", " ").replace('"', "'")
