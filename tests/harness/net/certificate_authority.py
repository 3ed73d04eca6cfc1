"""A certificate authority for tests: X.509 SVIDs as SPIRE or cert-manager would write them."""

import datetime
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from agent.runtime.tls.mutual import TlsFiles

SIGNS_CERTIFICATES = x509.KeyUsage(
    digital_signature=True,
    content_commitment=False,
    key_encipherment=False,
    data_encipherment=False,
    key_agreement=False,
    key_cert_sign=True,
    crl_sign=True,
    encipher_only=False,
    decipher_only=False,
)


class Authority:
    """Signs certificates. `write` puts one, its key and this authority's certificate into a folder."""

    def __init__(self, name: str = "test authority", parent: Authority | None = None, path_length: int = 0) -> None:
        """With `parent`, this is an intermediate CA, which may have `path_length` others below it."""
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
        self.certificate = (
            (parent or self)
            ._builder(self._name, self._key)
            .add_extension(x509.BasicConstraints(ca=True, path_length=path_length if parent else None), critical=True)
            .add_extension(SIGNS_CERTIFICATES, critical=True)
            .sign((parent or self)._key, hashes.SHA256())
        )

    def _builder(self, subject: x509.Name, key: ec.EllipticCurvePrivateKey, age_h: float = 0.0) -> x509.CertificateBuilder:
        now = datetime.datetime.now(datetime.UTC) - datetime.timedelta(hours=age_h)
        return (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(self._name)
            .public_key(key.public_key())
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key()), critical=False)
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - datetime.timedelta(minutes=5))
            .not_valid_after(now + datetime.timedelta(hours=1))
        )

    def pem(self) -> tuple[bytes, bytes]:
        """This CA's certificate and key."""
        key = self._key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
        return self.certificate.public_bytes(serialization.Encoding.PEM), key

    def write(self, folder: Path, *uris: str, age_h: float = 0.0) -> TlsFiles:
        """Write a certificate with these URI names by atomic rename. It is valid for an hour, starting `age_h` hours ago."""
        key = ec.generate_private_key(ec.SECP256R1())
        names = x509.SubjectAlternativeName([x509.UniformResourceIdentifier(uri) for uri in uris] or [x509.DNSName("nobody")])
        signed = (
            self._builder(x509.Name([]), key, age_h)
            .add_extension(names, critical=True)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .sign(self._key, hashes.SHA256())
        )
        folder.mkdir(exist_ok=True)
        pem = serialization.Encoding.PEM
        plain = serialization.NoEncryption()
        contents = {
            "certificate.pem": signed.public_bytes(pem),
            "key.pem": key.private_bytes(pem, serialization.PrivateFormat.PKCS8, plain),
            "authorities.pem": self.certificate.public_bytes(pem),
        }
        for name, content in contents.items():
            fresh = folder / (name + ".new")
            fresh.write_bytes(content)
            fresh.replace(folder / name)
        return TlsFiles(str(folder / "certificate.pem"), str(folder / "key.pem"), str(folder / "authorities.pem"))
