"""Extracts and validates the header values, certificates and keys that Envoy gets from secrets.

Everything that Envoy would reject is rejected here first, because Envoy rejects a whole update for
one bad item, and may quote the item in its log.
"""

import re
from collections.abc import Container
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import lru_cache
from typing import Final

from cilia.contracts.layer7 import HeaderMatch, Layer7Rule, SecretRef, TlsContext
from cilia.model.http.files import Secrets

MAX_VALUE_BYTES: Final = 8192
"""Maximum size of a header value in bytes. Envoy accepts twice as much, but each ``%`` must be
doubled.
"""
_HEADER_VALUE: Final = re.compile(r"(?! )[^\x00-\x1f\x7f\udc80-\udcff]+(?<! )")
_CURVES: Final = ("secp256r1", "secp384r1", "secp521r1")
_MIN_RSA_BITS: Final = 2048


class BadSecret(Exception):
    """A secret cannot be used. The message contains none of its content."""

    def __init__(self, secret: SecretRef, reason: str) -> None:
        super().__init__(f"secret {secret} {reason}")


@dataclass(frozen=True, slots=True)
class Credentials:
    """Items of a TLS context as PEM. An unused item is empty."""

    chain: str = ""
    key: str = field(default="", repr=False)
    expires: datetime | None = None
    authorities: str = ""


def header_value(header: HeaderMatch, secrets: Secrets) -> str:
    """Return the value that a header must have; empty means any. Raises BadSecret."""
    if header.secret is None or (header.value and str(header.secret) not in secrets):
        return header.value
    items = _secret_items(header.secret, secrets)
    if len(items) != 1:
        raise BadSecret(header.secret, f"has {len(items)} items, but a secret for an HTTP header needs exactly one")
    (raw,) = items.values()
    value = raw.decode(errors="surrogateescape")
    if len(raw) > MAX_VALUE_BYTES or not _HEADER_VALUE.fullmatch(value):
        raise BadSecret(
            header.secret,
            f"is not a header value: it must be 1 to {MAX_VALUE_BYTES} bytes of UTF-8, "
            "without newlines, and without leading or trailing spaces",
        )
    return value


def terminating_credentials(context: TlsContext, secrets: Secrets) -> Credentials:
    """Return Envoy's credentials as a server. Raises BadSecret.

    Clients need a certificate only if ``trustedCA`` is given, because tools such as cert-manager
    add ``ca.crt`` to every secret.
    """
    return _read_credentials(context, secrets, presents=True, verifies=bool(context.trusted_ca))


def originating_credentials(context: TlsContext, secrets: Secrets) -> Credentials:
    """Return Envoy's credentials as a client. It always verifies the server. Raises BadSecret."""
    presents = bool(context.certificate or context.private_key or _secret_items(context.secret, secrets).get("tls.key"))
    return _read_credentials(context, secrets, presents=presents, verifies=True)


def check_secrets(rule: Layer7Rule, secrets: Secrets, names: Container[str]) -> None:
    """Raise BadSecret if a rule cannot use one of the named secrets."""
    for header in (each for http in rule.http for each in http.headers):
        if header.secret and str(header.secret) in names:
            header_value(header, secrets)
    for context, read in ((rule.terminating, terminating_credentials), (rule.originating, originating_credentials)):
        if context and str(context.secret) in names:
            expires = read(context, secrets).expires
            if expires and expires < datetime.now(UTC):
                raise BadSecret(context.secret, "has an expired certificate")


def _secret_items(secret: SecretRef, secrets: Secrets) -> dict[str, bytes]:
    if not secrets.get(str(secret)):
        raise BadSecret(secret, "is missing")
    return secrets[str(secret)]


def _read_credentials(context: TlsContext, secrets: Secrets, *, presents: bool, verifies: bool) -> Credentials:
    def item(name: str) -> bytes:
        if value := _secret_items(context.secret, secrets).get(name):
            return value
        raise BadSecret(context.secret, f"has no item {name}")

    authorities = _read_certificates(context.secret, item(context.trusted_ca or "ca.crt")) if verifies else ""
    if not presents:
        return Credentials(authorities=authorities)
    chain = _read_certificates(context.secret, item(context.certificate or "tls.crt"))
    key, expires = _key_and_expiry(context.secret, chain, item(context.private_key or "tls.key"))
    return Credentials(chain, key, expires, authorities)


@lru_cache(maxsize=256)
def _read_certificates(secret: SecretRef, text: bytes) -> str:
    from cryptography import x509
    from cryptography.hazmat.primitives.serialization import Encoding

    try:
        return "".join(each.public_bytes(Encoding.PEM).decode() for each in x509.load_pem_x509_certificates(text))
    except (ValueError, x509.InvalidVersion):
        raise BadSecret(secret, "has a certificate that is not valid PEM") from None


@lru_cache(maxsize=256)
def _key_and_expiry(secret: SecretRef, chain: str, text: bytes) -> tuple[str, datetime]:
    from cryptography import x509
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives import serialization as formats
    from cryptography.hazmat.primitives.asymmetric import ec, rsa

    try:
        key = formats.load_pem_private_key(text, None)
    except (ValueError, TypeError, UnsupportedAlgorithm):
        raise BadSecret(secret, "has a private key that is encrypted or not valid PEM") from None
    is_rsa = isinstance(key, rsa.RSAPrivateKey) and key.key_size >= _MIN_RSA_BITS
    if not is_rsa and not (isinstance(key, ec.EllipticCurvePrivateKey) and key.curve.name in _CURVES):
        raise BadSecret(secret, f"needs an RSA key of at least {_MIN_RSA_BITS} bits, or P-256, P-384 or P-521")
    try:
        leaf = x509.load_pem_x509_certificate(chain.encode())
        public_key, extensions = leaf.public_key(), {type(each.value) for each in leaf.extensions}
        common_names = leaf.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
    except (ValueError, UnsupportedAlgorithm, x509.DuplicateExtension, x509.UnsupportedGeneralNameType):
        raise BadSecret(secret, "has a malformed certificate") from None
    if public_key != key.public_key():
        raise BadSecret(secret, "has a private key that does not match its certificate")
    if not common_names and x509.SubjectAlternativeName not in extensions:
        raise BadSecret(secret, "has a certificate without a common name or subject alternative name")
    if x509.TLSFeature in extensions:
        raise BadSecret(secret, "has a certificate that requires OCSP stapling, which is not supported")
    pem = key.private_bytes(formats.Encoding.PEM, formats.PrivateFormat.PKCS8, formats.NoEncryption())
    return pem.decode(), leaf.not_valid_after_utc
