"""The built-in certificate authority: signs X509-SVIDs and rotates its own roots. Times are Unix seconds.

A new root is published for one certificate lifetime before it signs, so every agent with a valid certificate trusts it by then. The old
root stays for another lifetime, until its last certificate has expired.

No certificate outlives its CA, and agents renew after a third of the time that they were given. So if the old CA expires sooner than that
schedule needs, the new one signs after half of the time that is left.
"""

import re
from datetime import UTC, datetime
from typing import Annotated, Final, Literal

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from msgspec import Meta, Struct
from msgspec.structs import replace

ISSUER_NAME: Final = "issuer.pilotfish.internal"
"""The issuer's TLS name. Workload certificates have no DNS name, so none can impersonate it."""
CERTIFICATES_PATH: Final = "/v1/certificates"
CLOCK_SKEW_S: Final = 300.0
RENEWAL_DELAY_MIN_S: Final = 1.0
_PEM: Final = serialization.Encoding.PEM
_END: Final = "-----END CERTIFICATE-----\n"

_BODY: Final = re.compile("-----BEGIN CERTIFICATE-----([^-]+)")


class IssuedCertificate(Struct, frozen=True):
    """The issuer's response, in PEM."""

    certificate: str
    trust_bundle: str
    renew_after_s: Annotated[float, Meta(gt=0)]


class Root(Struct, frozen=True, omit_defaults=True):
    certificate: str
    key: str
    created: float
    signs_from: float
    expires: float
    anchors: str = ""
    """For the operator's own CA: the roots to trust. `certificate` then holds the signing CA and its chain."""

    def trusted(self) -> list[str]:
        return [block + _END for block in (self.anchors or self.certificate).split(_END) if block.strip()]


class Authority(Struct, frozen=True):
    """The stored state. Roots are ordered oldest first."""

    roots: Annotated[tuple[Root, ...], Meta(min_length=1)]
    generation: int
    overlap_s: float
    """The longest certificate lifetime used so far, plus a margin. Shortening the lifetime must not shorten a rotation."""
    version: Literal[1] = 1

    def bundle(self) -> str:
        return "".join(dict.fromkeys(block for root in self.roots for block in root.trusted()))

    def signer(self, now: float) -> Root:
        return next((root for root in reversed(self.roots) if root.signs_from <= now), self.roots[0])


def advance(
    state: Authority | None, now: float, generation: int, root_life_s: float, overlap_s: float, external: Root | None = None
) -> Authority:
    """Drop retired roots. Add one if there is none, the newest is past half its life, or the operator raised the generation.

    With an `external` CA, add that one instead whenever it has changed.
    """
    roots = [root for root in state.roots if root.expires > now] if state is not None else []
    if state is None or not roots:
        return Authority((external or _new_root(now, now, root_life_s),), generation, overlap_s)
    overlap_s = max(overlap_s, state.overlap_s)
    while len(roots) > 1 and now > roots[1].signs_from + overlap_s:
        del roots[0]
    distributed = min(now + overlap_s, (now + roots[-1].expires) / 2)
    if external is not None:
        if (external.certificate, external.anchors) != (roots[-1].certificate, roots[-1].anchors):
            # A CA under roots that every agent already trusts can sign at once.
            known_from = [root.signs_from for root in roots if set(external.trusted()) <= set(root.trusted())]
            roots.append(replace(external, signs_from=max(now, min(known_from, default=distributed))))
    elif generation > state.generation or roots[-1].anchors or now > (roots[-1].created + roots[-1].expires) / 2:
        roots.append(_new_root(now, distributed, root_life_s))
    return Authority(tuple(roots), max(generation, state.generation), overlap_s)


def renewal_delay_s(root: Root, now: float, life_s: float) -> float:
    """When to renew a certificate that `root` signs now."""
    return max(min(life_s, root.expires - now) / 3, RENEWAL_DELAY_MIN_S)


def shares_root(bundle: str, other: str) -> bool:
    """Whether two PEM bundles have a certificate in common."""
    first, second = ({"".join(body.split()) for body in _BODY.findall(text)} for text in (bundle, other))
    return not first.isdisjoint(second)


def new_request() -> tuple[bytes, bytes]:
    """A new private key and its signing request, in PEM."""
    key = ec.generate_private_key(ec.SECP256R1())
    request = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([])).sign(key, hashes.SHA256())
    return _key_pem(key), request.public_bytes(_PEM)


def sign(root: Root, request_pem: bytes, name: str, now: float, life_s: float) -> str:
    """Certify the request's key for a SPIFFE ID or `ISSUER_NAME`, ignoring the names that it asks for. Raises ValueError."""
    try:
        request = x509.load_pem_x509_csr(request_pem)
        public_key = request.public_key()
        if not isinstance(public_key, ec.EllipticCurvePublicKey) or public_key.curve.name != "secp256r1" or not request.is_signature_valid:
            raise ValueError
    except ValueError, UnsupportedAlgorithm, x509.InvalidVersion:
        raise ValueError("expected a PEM certificate signing request for an ECDSA P-256 key") from None
    key = serialization.load_pem_private_key(root.key.encode(), None)
    assert isinstance(key, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey)
    signer = x509.load_pem_x509_certificate(root.certificate.encode())
    identifiers = [one.value for one in signer.extensions if isinstance(one.value, x509.SubjectKeyIdentifier)]
    identifier = identifiers[0] if identifiers else x509.SubjectKeyIdentifier.from_public_key(key.public_key())
    alternative = x509.DNSName(name) if name == ISSUER_NAME else x509.UniformResourceIdentifier(name)
    certificate = (
        _builder(public_key, now, min(now + life_s, root.expires), is_ca=False)
        .subject_name(x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, "Pilotfish")]))
        .issuer_name(signer.subject)
        .add_extension(x509.SubjectAlternativeName([alternative]), critical=False)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(identifier), critical=False)
        .sign(key, hashes.SHA256())
    )
    return certificate.public_bytes(_PEM).decode() + (root.certificate if root.anchors else "")


def external_root(chain_pem: bytes, key_pem: bytes, anchors_pem: bytes, now: float) -> Root:
    """The operator's CA: a root, or an intermediate followed by its chain. Raises ValueError."""
    try:
        chain, key = x509.load_pem_x509_certificates(chain_pem), serialization.load_pem_private_key(key_pem, None)
        anchors = x509.load_pem_x509_certificates(anchors_pem) if anchors_pem.strip() else chain[-1:]
    except ValueError, TypeError, UnsupportedAlgorithm:
        raise ValueError("expected PEM certificates in tls.crt and ca.crt, and an unencrypted PEM key in tls.key") from None
    if not isinstance(key, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey) or key.public_key() != chain[0].public_key():
        raise ValueError("expected in tls.key the ECDSA or RSA key of the first certificate in tls.crt")
    if not any(isinstance(one.value, x509.BasicConstraints) and one.value.ca for one in chain[0].extensions):
        raise ValueError("tls.crt is not a CA certificate; with cert-manager, set isCA")
    if not anchors_pem.strip() and not _is_issued_by(chain[-1], chain[-1]):
        raise ValueError("tls.crt does not end in a self-signed root, and ca.crt is empty")
    # Where the root is kept offline, cert-manager writes the highest intermediate into ca.crt.
    root = next((anchor for anchor in anchors if anchor == chain[-1] or _is_issued_by(chain[-1], anchor)), None)
    if root is None or not all(map(_is_issued_by, chain, chain[1:], strict=False)):
        raise ValueError("tls.crt does not lead to a certificate in ca.crt")
    expires = min(one.not_valid_after_utc for one in (*chain, root)).timestamp()
    if expires <= now:
        raise ValueError("the CA has expired")
    texts = ["".join(one.public_bytes(_PEM).decode() for one in certificates) for certificates in (chain, anchors)]
    return Root(texts[0], key_pem.decode(), now, now, expires, texts[1])


def _is_issued_by(certificate: x509.Certificate, issuer: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(issuer)
    except ValueError, TypeError, InvalidSignature:
        return False
    return True


def _new_root(now: float, signs_from: float, life_s: float) -> Root:
    key = ec.generate_private_key(ec.SECP256R1())
    suffix = x509.SubjectKeyIdentifier.from_public_key(key.public_key()).digest[:6].hex()
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, f"Pilotfish CA {suffix}")])
    certificate = _builder(key.public_key(), now, now + life_s, is_ca=True).subject_name(name).issuer_name(name).sign(key, hashes.SHA256())
    return Root(certificate.public_bytes(_PEM).decode(), _key_pem(key).decode(), now, signs_from, now + life_s)


def _builder(public_key: ec.EllipticCurvePublicKey, now: float, expires: float, is_ca: bool) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .public_key(public_key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(datetime.fromtimestamp(now - CLOCK_SKEW_S, UTC))
        .not_valid_after(datetime.fromtimestamp(expires, UTC))
        .add_extension(x509.BasicConstraints(ca=is_ca, path_length=0 if is_ca else None), critical=True)
        .add_extension(key_usage(signs_data=not is_ca, is_ca=is_ca), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public_key), critical=False)
    )


def key_usage(*, signs_data: bool, is_ca: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=signs_data,
        key_cert_sign=is_ca,
        crl_sign=is_ca,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _key_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(_PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
