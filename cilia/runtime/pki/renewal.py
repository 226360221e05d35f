"""Decides when a certificate is renewed, and checks a renewed one. No I/O.

A *renewed* certificate has the name and the public key of the old one, and a later end. It is
useless without the private key, so no key travels, and its holder needs no valid credentials to
ask for it. A machine that returns with an expired certificate therefore renews it like any other.
"""

from datetime import datetime
from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm

from cilia.runtime.pki.authority import LIFETIME, CertInfo, expiry, read_certificate

RENEW_BEFORE: Final = LIFETIME / 2
"""Remaining lifetime at which a certificate is renewed."""
OVERDUE_BEFORE: Final = RENEW_BEFORE - LIFETIME / 100
"""Remaining lifetime at which the renewal has failed for several days."""


def holder_of(certificate: bytes) -> CertInfo | None:
    """Parse a certificate. Return None if it is invalid or is not a Cilia certificate."""
    try:
        return read_certificate(certificate)
    except (ValueError, x509.ExtensionNotFound, x509.InvalidVersion, x509.DuplicateExtension):
        return None


def is_due(holder: CertInfo, authority: bytes, now: datetime) -> bool:
    """Return True if half of a certificate's lifetime has passed, and its CA lasts longer."""
    return holder.expires < min(now + RENEW_BEFORE, expiry(authority))


def is_overdue(certificate: bytes, now: datetime) -> bool:
    """Return True if a certificate should have been renewed. Other CAs have other schedules.

    Raises:
        ValueError: The data is not a certificate.
    """
    parsed = x509.load_pem_x509_certificate(certificate)
    return parsed.issuer.rfc4514_string().startswith("CN=cilia ") and parsed.not_valid_after_utc < now + OVERDUE_BEFORE


def is_same_holder(one: bytes, other: bytes) -> bool:
    """Return True if two certificates are valid PEM, and have the same name and public key."""
    try:
        first, second = map(x509.load_pem_x509_certificate, (one, other))
        return (first.subject, first.public_key()) == (second.subject, second.public_key())
    except (ValueError, UnsupportedAlgorithm, x509.InvalidVersion):
        return False


def is_signed_by(certificate: bytes, authorities: bytes) -> bool:
    """Return True if one of some authorities has signed a certificate, which may have expired."""
    for authority in x509.load_pem_x509_certificates(authorities):
        try:
            x509.load_pem_x509_certificate(certificate).verify_directly_issued_by(authority)
        except (ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm, x509.InvalidVersion):
            continue
        return True
    return False


def choose_newer(held: bytes, offered: bytes, authorities: bytes) -> bytes:
    """Return the certificate that a holder should use, after an issuer has offered one.

    Raises:
        ValueError: The offer is for another name or key, or no trusted authority has signed it.
    """
    if not (is_same_holder(held, offered) and is_signed_by(offered, authorities)):
        raise ValueError("the response is not a trusted certificate for the same name and key")
    return max(held, offered, key=expiry)
