"""The CA that the chart creates in cert-manager is renewed, and the old one expires, under traffic.

cert-manager's next certificate for the injector comes with the renewed CA. That can replace the webhook's `caBundle` at once, while the
injector serves its old certificate until the kubelet updates the files.
"""

from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from agent.fleet.injector.renewal import IssuedCertificates
from tests.across.integration.lifetimes.test_credentials import has_expired
from tests.harness.kubernetes.chart import rendered
from tests.harness.kubernetes.injector import InjectorProcess
from tests.harness.traffic import Traffic
from tests.harness.wait import wait_until

pytestmark = pytest.mark.slow
DEFAULT_ROTATION_POLICY = "Always"
"""Since cert-manager 1.18."""
SIGNS_CERTIFICATES = x509.KeyUsage(
    digital_signature=True,
    key_cert_sign=True,
    crl_sign=False,
    content_commitment=False,
    key_encipherment=False,
    data_encipherment=False,
    key_agreement=False,
    encipher_only=False,
    decipher_only=False,
)


class Certificate:
    """A Certificate resource, as cert-manager issues it."""

    def __init__(self, spec):
        self._spec = spec
        self.name = x509.Name.from_rfc4514_string(f"CN={spec['commonName']}" if "commonName" in spec else "")
        self.key = None

    def issue(self, issuer, lifetime_s):
        if self.key is None or self._spec["privateKey"].get("rotationPolicy", DEFAULT_ROTATION_POLICY) == "Always":
            self.key = ec.generate_private_key(ec.SECP256R1())
        now = datetime.now(UTC)
        is_ca = self._spec.get("isCA", False)
        purpose = SIGNS_CERTIFICATES if is_ca else x509.SubjectAlternativeName(map(x509.DNSName, self._spec["dnsNames"]))
        return (
            x509.CertificateBuilder(issuer.name, self.name, self.key.public_key(), x509.random_serial_number())
            .not_valid_before(now - timedelta(minutes=1))
            .not_valid_after(now + timedelta(seconds=lifetime_s))
            .add_extension(x509.BasicConstraints(ca=is_ca, path_length=None), critical=True)
            .add_extension(purpose, critical=True)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(self.key.public_key()), critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer.key.public_key()), critical=False)
            .sign(issuer.key, hashes.SHA256())
            .public_bytes(Encoding.PEM)
        )


def test_the_ca_in_cert_manager_expires(tmp_path):
    objects = rendered({"certificates": {"from": "cert-manager"}})
    by_name = {item["metadata"]["name"]: Certificate(item["spec"]) for item in objects if item["kind"] == "Certificate"}
    ca, leaf = by_name["pilotfish-injector-authority"], by_name["pilotfish-injector"]

    def issue_both(lifetime_s):
        authority = ca.issue(ca, lifetime_s)
        certificate = leaf.issue(ca, lifetime_s)
        return IssuedCertificates(certificate, leaf.key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()), authority)

    with InjectorProcess(tmp_path) as injector:
        first = issue_both(30)
        injector.certify(first)
        wait_until(lambda: injector.ask("/healthz"), "the first certificate", interval_s=0.2)

        def review(number):
            assert injector.review(None, operation="DELETE")["allowed"]

        with Traffic(review, pause_s=0.1) as traffic:
            renewed = issue_both(3600)
            injector.authority = renewed.authority
            traffic.until(lambda: True, "the new caBundle")
            injector.certify(renewed)
            traffic.until(lambda: has_expired(first.authority), "the first CA to expire")
