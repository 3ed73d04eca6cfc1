"""The configuration of ``auth``."""

from typing import Literal

from msgspec import Struct

from agent.hooks import Duration, Positive, Scope

Algorithm = Literal["HS256", "HS384", "HS512", "RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA"]


class ApiKeys(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Shared secrets, one or more for each caller."""

    header: str = "X-Api-Key"
    """Header that carries the key. Empty disables it."""
    query: str = ""
    """Query parameter with the key. It stays in the URL that the upstream gets, and may end up in its logs."""
    cookie: str = ""
    keys: dict[str, str] = {}
    """Maps caller names to keys, or to ``sha256:`` followed by the key's hex digest."""
    file: str = ""
    """File of additional keys, one ``name:key`` per line; ``#`` starts a comment. Reloaded when it changes."""
    identity_header: str = ""
    """Header that passes the caller's name to the upstream."""


class Jwt(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """JSON Web Tokens (RFC 7519), checked with PyJWT."""

    header: str = "Authorization"
    """Header that carries the token: after ``Bearer`` in Authorization, bare in any other header. Empty disables it."""
    query: str = ""
    """Query parameter with the token. It stays in the URL that the upstream gets, and may end up in its logs."""
    cookie: str = ""
    algorithms: tuple[Algorithm, ...]
    """Accepted signature algorithms, regardless of the token's ``alg``."""
    secret: str = ""
    """Secret for HS* algorithms, at least 32 bytes."""
    secret_file: str = ""
    public_key_file: str = ""
    """A PEM public key, for RS*, PS*, ES* and EdDSA."""
    jwks_file: str = ""
    """JSON Web Key Set (RFC 7517); the token's ``kid`` selects the key. Key files are reloaded when they change."""
    jwks_url: str = ""
    """An identity provider's JSON Web Key Set. Requires `issuer` and `audience`. It is fetched every 5 minutes, and at most every 2 s for
    a token whose key is unknown, which waits for that. The last good keys outlast an outage."""
    jwks_authorities: str = ""
    """PEM file of the certificate authorities to trust for `jwks_url`, instead of the system's."""
    jwks_token_file: str = ""
    """File with a bearer token for `jwks_url`, as the Kubernetes API server requires."""
    jwks_proxy: str = ""
    """URL of an HTTP proxy for `jwks_url`."""
    audience: str | tuple[str, ...] | None = None
    """Accepted ``aud`` values, or ``client_id`` values in a token without ``aud``. If empty, only tokens without ``aud`` pass."""
    issuer: str | tuple[str, ...] | None = None
    """Accepted ``iss`` values. Not checked if empty."""
    leeway: Duration = 30.0
    """Allowed clock skew for ``exp`` and ``nbf``."""
    require: tuple[str, ...] = ("exp",)
    """Required claims."""
    identity_claim: str = "sub"
    claims_to_headers: dict[str, str] = {}
    """Maps claims (``a.b`` for nested ones) to upstream headers. Lists are comma-joined, objects become JSON, and characters outside
    printable ASCII are percent-encoded."""
    token_bytes_max: Positive = 32_768


class Access(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An authorization rule. Authenticated callers that fail it get 403."""

    match: Scope = Scope()
    """Covers every spelling of a path: in any case, decoded, and with or without a final slash. GET covers HEAD.
    Also covers the path after a rewrite."""
    identities: tuple[str, ...] = ()
    """Allowed callers. Empty allows any caller that satisfies ``claims``."""
    claims: dict[str, tuple[str, ...]] = {}
    """Each claim must equal or contain one of its values. ``scope`` and ``scp`` are split at spaces. API keys have no claims."""


class AuthConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Configuration of ``auth``."""

    services: tuple[str, ...] = ()
    """Services to protect; inbound requests belong to ``application``. Empty protects all requests, except a sidecar's outbound calls to
    destinations that the file does not declare. In an injected pod, it excepts those to declared services too."""
    exempt: tuple[Scope, ...] = ()
    """Requests that need no credentials (a path with dot segments or encoded slashes is never exempt). They stay exempt when they
    are rerouted to another service, unless a rule reserves that one."""
    api_keys: ApiKeys | None = None
    jwt: Jwt | None = None
    rules: tuple[Access, ...] = ()
    """Authorization rules. A request must satisfy every rule that matches it."""
    optional: bool = False
    """Allow requests without credentials as anonymous. Invalid credentials are still rejected."""
    allow_preflights: bool = False
    """Allow CORS preflights, which carry no credentials, unless a rule matches them. They get only the response's status and CORS headers.
    Pages on any origin can then read the agent's refusals."""
    strip_credentials: bool = False
    """Remove the client's credential header or cookies before forwarding. A key that the service sets stays."""
    cache: Literal["per-identity", "shared"] = "per-identity"
    """Whether callers share stored responses. RFC 9111 section 3.5 holds either way."""
    realm: str = "pilotfish"
