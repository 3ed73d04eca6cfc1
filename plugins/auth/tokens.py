"""JSON Web Token verification: key selection, algorithms and claims."""

import hashlib
import json
import time
from collections import OrderedDict
from collections.abc import Callable
from math import inf
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

import jwt

from plugins.auth.config import Jwt

INITIAL_BYTES_MAX: Final = 4 * 1024 * 1024
"""For the claims of verified tokens, until the agent calls `resize`. Their times are still checked on every request."""
ENTRY_BYTES: Final = 600
BYTES_PER_CHARACTER: Final = 5
"""Decoded claims take about this much for each character of their encoded form."""
_FAMILIES: Final = {
    "oct": ("HS256", "HS384", "HS512"),
    "RSA": ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512"),
    "EC": ("ES256", "ES384", "ES512"),
    "OKP": ("EdDSA",),
}
SECRET_BYTES_MIN: Final = 32
"""RFC 7518 section 3.2: a key of the hash's size or larger."""
_OTHER_PURPOSES: Final = frozenset(
    {"logout+jwt", "secevent+jwt", "dpop+jwt", "kb+jwt", "oauth-authz-req+jwt", "token-introspection+jwt", "entity-statement+jwt"}
)
"""Registered ``typ`` values of tokens that sign nobody in (RFC 8725 section 3.11)."""
_LOGOUT_EVENT: Final = "http://schemas.openid.net/event/backchannel-logout"


class TokenError(Exception):
    """A rejected token. The message is sent to the caller (RFC 6750 section 3.1)."""


class UnknownKeyError(TokenError):
    """No current key verifies the token, so the provider may have rotated its keys."""


class KeysUnavailableError(TokenError):
    """The token cannot be judged, because the provider's keys could not be fetched."""


class Key:
    """A verification key and its permitted algorithms."""

    def __init__(self, key: Any, algorithms: tuple[str, ...], kid: str | None) -> None:
        self.key = key
        self.algorithms = algorithms
        self.kid = kid


class TokenChecker:
    """Verifies tokens. Raises ValueError where the configuration or its files are not usable."""

    def __init__(self, config: Jwt) -> None:
        self.config = config
        self.now = time.time
        self._audiences = _as_tuple(config.audience)
        self._issuers = _as_tuple(config.issuer)
        self._keys: list[Key] = []
        self._remembered: OrderedDict[bytes, tuple[dict[str, Any], int]] = OrderedDict()
        self.used_bytes = 0
        self._bytes_max = INITIAL_BYTES_MAX
        self._sources: dict[str, list[Key]] = {}
        if config.secret:
            self._sources["secret"] = [_secret(config.secret.encode("utf-8"), "jwt.secret")]
        self.load()
        if not config.algorithms:
            raise ValueError("jwt.algorithms: found none, expected at least one")
        # Rotation may leave an algorithm without a key, and the agent must still be able to restart then.
        missing = [name for name in config.algorithms if not any(name in key.algorithms for key in self._keys)]
        if config.jwks_url:
            _check_provider(config)
            missing = [name for name in missing if name in _FAMILIES["oct"]]
        if len(missing) == len(config.algorithms):
            raise ValueError(f"jwt.algorithms: found {missing[0]}, but no key for it")

    def load(self) -> None:
        """Reload each key file. An unusable file keeps its previous keys, and raises ValueError after the others have taken effect."""
        config = self.config
        files: list[tuple[str, str, Callable[[bytes], list[Key]]]] = [
            ("jwt.secret_file", config.secret_file, lambda data: [_secret(data.strip(), "jwt.secret_file")]),
            ("jwt.public_key_file", config.public_key_file, lambda data: [_public_key(data)]),
            ("jwt.jwks_file", config.jwks_file, lambda data: _key_set(data, "jwt.jwks_file")),
        ]
        errors = []
        for setting, path, parse in files:
            try:
                self._sources[setting] = parse(_read(path, setting)) if path else []
            except ValueError as error:
                errors.append(error)
        self._apply_sources()
        if errors:
            raise errors[0]

    def set_provider_keys(self, document: bytes) -> None:
        """Replace the keys from `jwks_url`. Raises ValueError, and keeps the previous ones, if none is usable."""
        # A published shared secret would let anyone sign.
        keys = [key for key in _key_set(document, "jwt.jwks_url") if set(key.algorithms).isdisjoint(_FAMILIES["oct"])]
        if not any(name in key.algorithms for key in keys for name in self.config.algorithms):
            raise ValueError("jwt.jwks_url: found no public key for jwt.algorithms")
        self._sources["jwt.jwks_url"] = keys
        self._apply_sources()

    def _apply_sources(self) -> None:
        self._keys = [key for keys in self._sources.values() for key in keys]
        self._remembered.clear()
        self.used_bytes = 0

    def claims(self, token: str) -> dict[str, Any]:
        """Return the claims of a currently valid token. Raises TokenError."""
        if len(token) > self.config.token_bytes_max:
            raise TokenError("the token is too long")
        mark = hashlib.sha256(token.encode("utf-8", "surrogateescape")).digest()
        known = self._remembered.get(mark)
        if known is not None:
            self._remembered.move_to_end(mark)
            self._check_times(known[0])
            return known[0]
        claims = self._verified(token)
        size = ENTRY_BYTES + BYTES_PER_CHARACTER * len(token.split(".")[1])
        self._remembered[mark] = claims, size
        self.used_bytes += size
        self.resize(self._bytes_max)
        return claims

    def resize(self, bytes_max: int) -> None:
        """Limit the memory for remembered tokens. The agent calls this with a share of its memory limit."""
        self._bytes_max = bytes_max
        while self.used_bytes > bytes_max:
            _, (_, freed) = self._remembered.popitem(last=False)
            self.used_bytes -= freed

    def expires_at(self, claims: dict[str, Any]) -> float:
        return int(claims["exp"]) + self.config.leeway if "exp" in claims else inf

    def _check_times(self, claims: dict[str, Any]) -> None:
        now, leeway = self.now(), self.config.leeway
        if now >= self.expires_at(claims):
            raise TokenError("the token has expired")
        if "nbf" in claims and now < int(claims["nbf"]) - leeway:
            raise TokenError("the token is not valid yet")

    def _verified(self, token: str) -> dict[str, Any]:
        config = self.config
        try:
            header = jwt.get_unverified_header(token)
        except Exception as error:
            raise TokenError("the token is not a JWT") from error
        algorithm = header.get("alg")
        if algorithm not in config.algorithms:
            raise TokenError("the token's algorithm is not accepted")
        if str(header.get("typ", "")).lower().removeprefix("application/") in _OTHER_PURPOSES:
            raise TokenError("the token's type is not for signing in")
        kid = header.get("kid")
        usable = [key for key in self._keys if algorithm in key.algorithms and (key.kid is None or kid is None or key.kid == kid)]
        has_provider = bool(config.jwks_url) and algorithm not in _FAMILIES["oct"]
        unverified = UnknownKeyError if has_provider else TokenError
        if not usable:
            if has_provider and "jwt.jwks_url" not in self._sources:
                raise KeysUnavailableError("the identity provider's keys have not arrived")
            raise unverified("the token's key is not known")
        options: Any = {
            "require": list(config.require),
            "verify_aud": False,  # see `_check_audience`
            "verify_exp": False,  # `_check_times` checks these on every request
            "verify_nbf": False,
            "verify_iat": False,  # RFC 7519 does not make it a condition
            "verify_sub": False,  # many issuers use numbers
            "verify_jti": False,
        }
        for key in usable:
            try:
                bound = jwt.Key.load(key.key, algorithm)
                claims: dict[str, Any] = jwt.decode(token, bound, [algorithm], options, issuer=list(self._issuers) or None)
            except jwt.InvalidSignatureError:
                continue
            except jwt.MissingRequiredClaimError as error:
                raise TokenError(f"the token has no {error.claim}") from error
            except jwt.InvalidIssuerError as error:
                raise TokenError("the token is from another issuer") from error
            except Exception as error:
                raise TokenError("the token is not valid") from error
            self._check_audience(claims)
            _check_subject(claims)
            try:
                self._check_times(claims)
            except (TypeError, ValueError, OverflowError) as error:
                raise TokenError("the token's times are not numbers") from error
            return claims
        raise unverified("the token's signature is wrong")

    def _check_audience(self, claims: dict[str, Any]) -> None:
        """Apply RFC 7519 section 4.1.3. Amazon Cognito's access tokens name their application in ``client_id`` instead."""
        named = claims.get("aud")
        if not named and not self._audiences:
            return
        if not self._audiences:
            raise TokenError("the token has an audience, and jwt.audience is not set")
        named = named or claims.get("client_id")
        if not named:
            raise TokenError("the token has no aud")
        names = named if isinstance(named, list) else [named]
        if not all(isinstance(name, str) for name in names):
            raise TokenError("the token's aud is not text")
        if not any(name in self._audiences for name in names):
            raise TokenError("the token is for another audience")


def _check_subject(claims: dict[str, Any]) -> None:
    if type(claims.get("sub", "")) not in (str, int):
        raise TokenError("the token's sub is neither text nor an integer")
    events = claims.get("events")
    if isinstance(events, dict) and _LOGOUT_EVENT in events:  # older providers give such a token no ``typ`` of its own
        raise TokenError("the token's type is not for signing in")


def _as_tuple(values: str | tuple[str, ...] | None) -> tuple[str, ...]:
    return (values,) if isinstance(values, str) else values or ()


def _check_provider(config: Jwt) -> None:
    _check_url(config.jwks_url, "jwt.jwks_url")
    if config.jwks_proxy:
        _check_url(config.jwks_proxy, "jwt.jwks_proxy")
    for setting, value, claim in (("issuer", config.issuer, "iss"), ("audience", config.audience, "aud")):
        if value is None or value == "":
            reason = "a provider signs other applications' tokens with the same keys"
            raise ValueError(f"jwt.{setting}: found none, expected the `{claim}` of your application's tokens, because {reason}")


def _check_url(url: str, at: str) -> None:
    try:
        parts = urlsplit(url)
        is_valid = parts.scheme in ("http", "https") and bool(parts.hostname) and parts.port != 0
    except ValueError:
        is_valid = False
    if not is_valid:
        raise ValueError(f"{at}: found {url!r}, expected an https:// or http:// URL")


def _read(path: str, at: str) -> bytes:
    try:
        return Path(path).read_bytes()
    except OSError as error:
        raise ValueError(f"{at}: cannot be read: {error}") from error


def _secret(secret: bytes, at: str) -> Key:
    if len(secret) < SECRET_BYTES_MIN:
        raise ValueError(f"{at}: found {len(secret)} bytes, expected at least {SECRET_BYTES_MIN}")
    if b"-----BEGIN" in secret:
        raise ValueError(f"{at}: found a PEM key, which belongs in jwt.public_key_file")
    return Key(secret, _FAMILIES["oct"], None)


def _public_key(pem: bytes) -> Key:
    from cryptography.hazmat.primitives.asymmetric import ec, rsa
    from cryptography.hazmat.primitives.serialization import load_pem_public_key

    try:
        key = load_pem_public_key(pem)
    except Exception as error:
        raise ValueError("jwt.public_key_file: found no PEM public key") from error
    family = "RSA" if isinstance(key, rsa.RSAPublicKey) else "EC" if isinstance(key, ec.EllipticCurvePublicKey) else "OKP"
    return Key(key, _FAMILIES[family], None)


def _key_set(text: bytes, at: str) -> list[Key]:
    try:
        document = json.loads(text)
        found = [] if document["keys"] == [] else jwt.PyJWKSet.from_dict(document).keys
    except Exception as error:
        raise ValueError(f"{at}: found no usable JSON Web Key Set: {error}") from error
    keys = []
    for key in found:
        if key.public_key_use in (None, "sig"):
            family = _FAMILIES.get(str(key.key_type), ())
            stated = key._jwk_data.get("alg")
            keys.append(Key(key.key, tuple(name for name in family if stated in (None, name)), key.key_id))
    return keys
