"""The cluster's certificate authority: issues, parses and revokes certificates. No I/O.

A certificate's common name identifies its component or user, the *principal*
(:mod:`cilia.contracts.principals`). NATS and etcd grant permissions by that name. The principal's
role also sets the key usage, so that server and client certificates are not interchangeable.

A certificate's subject includes a *generation*, which changes only when the principal is revoked.
NATS matches both name and generation, so it needs no revocation list. etcd does use a revocation
list.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from ipaddress import ip_address
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from cilia.contracts.principals import ELECTED, HUBBLE_HOST, MESH_HOST, SERVERS, Principal, Role, read_principal

CA_LIFETIME: Final = timedelta(days=3650)
LIFETIME: Final = timedelta(days=365)
CLOCK_SKEW: Final = timedelta(hours=1)
"""Time by which a certificate's validity is backdated, to tolerate clock skew."""
ETCD_CLIENT: Final = "etcd-client.cilia"
"""Host name in the certificates of etcd's clients, for ``--client-cert-allowed-hostname``."""
_AUTHORITY_USAGE: Final = ("key_cert_sign", "crl_sign")
_USAGES: Final = (
    "digital_signature",
    "content_commitment",
    "key_encipherment",
    "data_encipherment",
    "key_agreement",
    *_AUTHORITY_USAGE,
    "encipher_only",
    "decipher_only",
)


@dataclass(frozen=True, slots=True)
class IssuedCert:
    """A certificate and its key, both PEM."""

    certificate: bytes
    key: bytes


def make_authority(name: str, now: datetime) -> IssuedCert:
    """Create a self-signed certificate authority."""
    key = ec.generate_private_key(ec.SECP256R1())
    subject = _x509_name(name)
    builder = _cert_builder(subject, subject, key, now, now + CA_LIFETIME, key)
    builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
    return _sign(builder.add_extension(_key_usage(*_AUTHORITY_USAGE), critical=True), key, key)


def issue(
    authority: IssuedCert,
    principal: Principal,
    hosts: Sequence[str],
    now: datetime,
    *,
    generation: str = "",
    is_peer: bool = False,
) -> IssuedCert:
    """Issue a certificate for a principal. It expires no later than the authority.

    Args:
        hosts: Host names and addresses of NATS or etcd. They are ignored for other roles.
        generation: The principal's current generation. If empty, the subject has only the name.
        is_peer: The server also uses the certificate as a client of the other members of its
            cluster. Such certificates have a separate authority.
    """
    signer = x509.load_pem_x509_certificate(authority.certificate)
    signing = serialization.load_pem_private_key(authority.key, None)
    assert isinstance(signing, ec.EllipticCurvePrivateKey)
    key = ec.generate_private_key(ec.SECP256R1())
    end = min(now + LIFETIME, signer.not_valid_after_utc)
    builder = _cert_builder(_x509_name(str(principal), generation), signer.subject, key, now, end, signing)
    serves = principal.role in SERVERS
    purposes = [ExtendedKeyUsageOID.SERVER_AUTH if serves else ExtendedKeyUsageOID.CLIENT_AUTH]
    if serves and is_peer:
        purposes.append(ExtendedKeyUsageOID.CLIENT_AUTH)
    if principal.role is Role.HUBBLE:  # a fixed host name, so that it cannot impersonate NATS or etcd
        hosts, purposes = (HUBBLE_HOST,), [*purposes, ExtendedKeyUsageOID.SERVER_AUTH]
    elif principal.role is Role.MESH:  # also a server, with a fixed host name for the same reason
        hosts, purposes = (MESH_HOST, ETCD_CLIENT), [*purposes, ExtendedKeyUsageOID.SERVER_AUTH]
    elif not serves:
        hosts = (ETCD_CLIENT,) if principal.role in (*ELECTED, Role.KEEPER) else ()
    if hosts:
        builder = builder.add_extension(x509.SubjectAlternativeName([_host(host) for host in hosts]), critical=False)
    elif principal.role is Role.AGENT:
        # nats-server finds the user of an alternative name with one lookup. For a subject, it
        # parses all users' names under its global lock, for every client on every reload.
        user = x509.UniformResourceIdentifier(subject_of(principal, generation))
        builder = builder.add_extension(x509.SubjectAlternativeName([user]), critical=False)
    builder = builder.add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
    builder = builder.add_extension(_key_usage("digital_signature"), critical=True)
    return _sign(builder.add_extension(x509.ExtendedKeyUsage(purposes), critical=False), key, signing)


def extend(authority: IssuedCert, certificate: bytes, now: datetime) -> bytes:
    """Return a certificate with a new lifetime and serial number, and otherwise the same content.

    The caller must know that the authority has signed ``certificate``.
    """
    old, signing = x509.load_pem_x509_certificate(certificate), serialization.load_pem_private_key(authority.key, None)
    key = old.public_key()
    assert isinstance(signing, ec.EllipticCurvePrivateKey)
    builder = x509.CertificateBuilder(old.issuer, old.subject, key, extensions=[*old.extensions])
    builder = builder.serial_number(x509.random_serial_number()).not_valid_before(now - CLOCK_SKEW)
    builder = builder.not_valid_after(min(now + LIFETIME, expiry(authority.certificate)))
    return builder.sign(signing, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


@dataclass(frozen=True, slots=True)
class CertInfo:
    """The fields of a parsed certificate."""

    principal: Principal
    hosts: tuple[str, ...]
    expires: datetime
    authority: bytes
    """Key ID of the authority that signed the certificate."""
    serial: int
    generation: str


def subject_of(principal: Principal, generation: str) -> str:
    """Return a certificate's subject in nats-server's format, which is its NATS user name."""
    return f"SERIALNUMBER={generation},CN={principal}" if generation else f"CN={principal}"


def read_certificate(pem: bytes) -> CertInfo:
    """Parse a certificate that :func:`issue` created.

    Raises:
        ValueError: The data is not such a certificate.
    """
    certificate = x509.load_pem_x509_certificate(pem)
    (name,) = certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    signer = certificate.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value.key_identifier
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        hosts = tuple(str(each.value) for each in names if not isinstance(each, x509.UniformResourceIdentifier))
    except x509.ExtensionNotFound:
        hosts = ()
    generation = "".join(str(each.value) for each in certificate.subject.get_attributes_for_oid(NameOID.SERIAL_NUMBER))
    principal, expires = read_principal(str(name.value)), certificate.not_valid_after_utc
    return CertInfo(principal, hosts, expires, signer or b"", certificate.serial_number, generation)


def revoke(authority: IssuedCert, serials: Iterable[int], now: datetime) -> bytes:
    """Return a certificate revocation list with the given serial numbers, in PEM."""
    signer = x509.load_pem_x509_certificate(authority.certificate)
    signing = serialization.load_pem_private_key(authority.key, None)
    assert isinstance(signing, ec.EllipticCurvePrivateKey)
    builder = x509.CertificateRevocationListBuilder().issuer_name(signer.subject)
    builder = builder.last_update(now).next_update(now + CA_LIFETIME)
    for serial in sorted(serials):
        revoked = x509.RevokedCertificateBuilder().serial_number(serial).revocation_date(now).build()
        builder = builder.add_revoked_certificate(revoked)
    return builder.sign(signing, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


def read_revoked(pem: bytes) -> set[int]:
    """Return the serial numbers in a certificate revocation list."""
    return {each.serial_number for each in x509.load_pem_x509_crl(pem)}


def key_id(authority: bytes) -> bytes:
    """Return an authority's key ID, which appears in every certificate that it signs."""
    certificate = x509.load_pem_x509_certificate(authority)
    return certificate.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value.digest


def expiry(certificate: bytes) -> datetime:
    """Return the time at which a certificate expires."""
    return x509.load_pem_x509_certificate(certificate).not_valid_after_utc


def _cert_builder(
    subject: x509.Name,
    signer: x509.Name,
    key: ec.EllipticCurvePrivateKey,
    now: datetime,
    end: datetime,
    signing: ec.EllipticCurvePrivateKey,
) -> x509.CertificateBuilder:
    identity = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
    authority = x509.AuthorityKeyIdentifier.from_issuer_public_key(signing.public_key())
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(signer)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - CLOCK_SKEW)
        .not_valid_after(end)
        .add_extension(identity, critical=False)
        .add_extension(authority, critical=False)
    )


def _sign(
    builder: x509.CertificateBuilder, key: ec.EllipticCurvePrivateKey, signing: ec.EllipticCurvePrivateKey
) -> IssuedCert:
    certificate = builder.sign(signing, hashes.SHA256())
    encoding, nothing = serialization.Encoding.PEM, serialization.NoEncryption()
    return IssuedCert(
        certificate.public_bytes(encoding),
        key.private_bytes(encoding, serialization.PrivateFormat.PKCS8, nothing),
    )


def _x509_name(common_name: str, generation: str = "") -> x509.Name:
    beside = [x509.NameAttribute(NameOID.SERIAL_NUMBER, generation)] if generation else []
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name), *beside])


def _host(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _key_usage(*allowed: str) -> x509.KeyUsage:
    return x509.KeyUsage(**{usage: usage in allowed for usage in _USAGES})
