"""Issues the webhook's certificate from a single-use CA whose key is discarded."""

import datetime
from collections.abc import Sequence
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from msgspec import Struct

LIFETIME: Final = datetime.timedelta(days=90)
RENEW_BEFORE: Final = LIFETIME / 3
AUTHORITIES_MAX: Final = 3
"""CAs kept in the bundle: the newest, and older ones whose certificates may be in use during a rotation."""
_PEM: Final = serialization.Encoding.PEM
_END: Final = b"-----END CERTIFICATE-----\n"


class IssuedCertificates(Struct, frozen=True):
    """The certificate, its key and its CA, in PEM format."""

    certificate: bytes
    key: bytes
    authority: bytes


def issue(names: Sequence[str], now: datetime.datetime, life: datetime.timedelta = LIFETIME) -> IssuedCertificates:
    """Issue a server certificate for these names, backdated one hour for clock skew."""
    authority_key, key = ec.generate_private_key(ec.SECP256R1()), ec.generate_private_key(ec.SECP256R1())
    issuer = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "pilotfish injector authority")])

    def builder(subject: x509.Name, public_key: ec.EllipticCurvePublicKey) -> x509.CertificateBuilder:
        return (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(issuer)
            .public_key(public_key)
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - datetime.timedelta(hours=1))
            .not_valid_after(now + life)
        )

    ca_usage = x509.KeyUsage(
        digital_signature=True,
        key_cert_sign=True,
        crl_sign=True,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )
    identifier = x509.SubjectKeyIdentifier.from_public_key(authority_key.public_key())
    authority = (
        builder(issuer, authority_key.public_key())
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(ca_usage, critical=True)
        .add_extension(identifier, critical=False)
        .sign(authority_key, hashes.SHA256())
    )
    certificate = (
        builder(x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, names[0][:64])]), key.public_key())
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(name) for name in names]), critical=False)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(identifier), critical=False)
        .sign(authority_key, hashes.SHA256())
    )
    key_pem = key.private_bytes(_PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return IssuedCertificates(certificate.public_bytes(_PEM), key_pem, authority.public_bytes(_PEM))


def is_good(certificate: bytes, names: Sequence[str], now: datetime.datetime) -> bool:
    """Whether the certificate covers these names and is not yet due for renewal."""
    try:
        found = x509.load_pem_x509_certificate(certificate)
        dns_names = found.extensions.get_extension_for_class(x509.SubjectAlternativeName).value.get_values_for_type(x509.DNSName)
    except ValueError, x509.ExtensionNotFound:
        return False
    return set(names) <= set(dns_names) and found.not_valid_before_utc <= now < found.not_valid_after_utc - RENEW_BEFORE


def trust_bundle(authority: bytes, before: bytes) -> bytes:
    """Build the trust bundle: the new CA first, then earlier ones."""
    older = [part + _END for part in before.split(_END) if part.strip()]
    return b"".join([authority, *(one for one in older if one != authority)][:AUTHORITIES_MAX])
