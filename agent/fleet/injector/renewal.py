"""Renews a serving certificate in its Secret, and publishes its CA to the webhook configuration or APIService that calls the server."""

import base64
import datetime
import json
from collections.abc import Sequence
from typing import Any, Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from msgspec import Struct

from agent.fleet.identity.authority import key_usage
from agent.fleet.kubernetes.client import Kubernetes, KubernetesError

WEBHOOKS: Final = "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations"
API_SERVICES: Final = "/apis/apiregistration.k8s.io/v1/apiservices"
_AUTHENTICATION: Final = "/api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication"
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
    """Issue a server certificate for these names from a single-use CA whose key is discarded. It is backdated one hour for clock skew."""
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

    identifier = x509.SubjectKeyIdentifier.from_public_key(authority_key.public_key())
    authority = (
        builder(issuer, authority_key.public_key())
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(key_usage(signs_data=True, is_ca=True), critical=True)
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


async def renew(
    cluster: Kubernetes, namespace: str, secret: str, caller: str, names: Sequence[str], now: datetime.datetime, kind: str = WEBHOOKS
) -> str:
    """Issue a certificate unless a good one exists, and describe what was done. Raises KubernetesError.

    `caller` names an object of `kind`. For an APIService, the Secret also gets the aggregation layer's CA and client names.
    """
    secrets = f"/api/v1/namespaces/{namespace}/secrets"
    try:
        existing = await cluster.ask("GET", f"{secrets}/{secret}")
    except KubernetesError as error:
        if error.status != 404:
            raise
        existing = None
    stored = {key: base64.b64decode(value) for key, value in ((existing or {}).get("data") or {}).items()}
    data = dict(stored)
    good = data.get("ca.crt") and is_good(data.get("tls.crt", b""), names, now)  # some issuers omit ca.crt
    if not good:
        issued = issue(names, now)
        data = {"tls.crt": issued.certificate, "tls.key": issued.key, "ca.crt": issued.authority}
    if kind == API_SERVICES:
        data |= await _aggregation_clients(cluster)
    # The CA goes first, so that the API server never meets a certificate that it does not trust.
    published = await publish_ca(cluster, f"{kind}/{caller}", data["ca.crt"])
    encoded = {key: base64.b64encode(value).decode() for key, value in data.items()}
    if existing is None:
        metadata = {"name": secret, "namespace": namespace, "labels": {"app.kubernetes.io/part-of": "pilotfish"}}
        document = {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "type": "kubernetes.io/tls", "data": encoded}
        await cluster.ask("POST", secrets, document)
    elif data != stored:
        await cluster.ask("PUT", f"{secrets}/{secret}", {**existing, "data": encoded})  # fails after a concurrent change
    if not good:
        return "issued a new certificate"
    return "restored the CA bundle" if published else "the certificate is good"


async def _aggregation_clients(cluster: Kubernetes) -> dict[str, bytes]:
    """The Secret's keys that identify the API server. Its name differs between distributions, and some list none, which allows any."""
    settings = (await cluster.ask("GET", _AUTHENTICATION)).get("data") or {}
    ca = settings.get("requestheader-client-ca-file")
    if not ca:
        raise KubernetesError("the aggregation layer is off: the API server has no --requestheader-client-ca-file")
    names = json.loads(settings.get("requestheader-allowed-names") or "[]") or []
    return {"client-ca.crt": str(ca).encode(), "client-names.json": json.dumps(names).encode()}


async def publish_ca(cluster: Kubernetes, path: str, authority: bytes) -> bool:
    """Add a CA to every `caBundle` of an object. Returns whether any lacked it."""
    current = await cluster.ask("GET", path)
    holders = {f"/webhooks/{index}/clientConfig": one["clientConfig"] for index, one in enumerate(current.get("webhooks") or ())}
    if "spec" in current:
        holders["/spec"] = current["spec"]
    steps: list[dict[str, Any]] = []
    for pointer, holder in holders.items():
        before = base64.b64decode(holder.get("caBundle") or "")
        if authority not in before:
            steps.append({"op": "add", "path": f"{pointer}/caBundle", "value": base64.b64encode(trust_bundle(authority, before)).decode()})
    if steps:
        unchanged = {"op": "test", "path": "/metadata/resourceVersion", "value": current["metadata"]["resourceVersion"]}
        await cluster.ask("PATCH", path, [unchanged, *steps], "application/json-patch+json")
    return bool(steps)
