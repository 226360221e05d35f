"""Asks an issuer for renewed certificates, and stores them. All calls block."""

import ssl
from collections.abc import Iterator, Mapping
from http import HTTPStatus
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from typing import Final

from cilia.contracts.installation import RENEWAL_PATH
from cilia.runtime.errors import Unavailable
from cilia.runtime.net.tls import CA_FILE, CERTIFICATE
from cilia.runtime.pki.errors import NotRenewed
from cilia.runtime.pki.files import MEMBERS_PREFIX, replace_certificate
from cilia.runtime.pki.renewal import choose_newer, holder_of

REQUEST_SECONDS: Final = 5.0
MAX_BYTES: Final = 64 << 10


def post(issuer: str, path: str, body: bytes, trust: ssl.SSLContext, headers: Mapping[str, str]) -> tuple[int, bytes]:
    """Send a request to the issuer at ``host:port``. Return the HTTP status and the body.

    Raises:
        OSError, HTTPException, ValueError: There is no response, or the address is invalid.
    """
    connection = HTTPSConnection(issuer, timeout=REQUEST_SECONDS, context=trust)
    try:
        connection.request("POST", path, body, headers)
        response = connection.getresponse()
        return response.status, response.read(MAX_BYTES)
    finally:
        connection.close()


def fetch_renewed(issuer: str, certificate: bytes, authorities: Path) -> bytes:
    """Return the issuer's newest certificate for the name and key of ``certificate``.

    The issuer's host name is not verified, because it serves with the certificate of NATS, on any
    machine. The holder checks the result with :func:`~.renewal.choose_newer`.

    Raises:
        NotRenewed: The issuer refuses.
        Unavailable: The issuer does not respond, or has no certificate from ``authorities``.
    """
    try:
        trust = ssl.create_default_context(cafile=authorities)
        trust.check_hostname = False
        status, body = post(issuer, RENEWAL_PATH, certificate, trust, {})
    except (OSError, HTTPException, ValueError) as error:
        raise Unavailable(f"the certificate issuer at {issuer}", str(error)) from error
    if status == HTTPStatus.FORBIDDEN:
        raise NotRenewed(body.decode(errors="replace"))
    if status != HTTPStatus.OK:
        raise Unavailable(f"the certificate issuer at {issuer}", body.decode(errors="replace"))
    return body


def copied_certificates(directory: Path) -> Iterator[Path]:
    """Yield the certificate files of a credentials directory, or of all such below it."""
    for name in (CERTIFICATE, MEMBERS_PREFIX + CERTIFICATE):
        yield from (*directory.glob(name), *sorted(directory.glob(f"*/{name}")))


def renew_copy(issuer: str, file: Path) -> bool:
    """Replace a certificate file if the issuer has a newer certificate. Return True if it has.

    Raises:
        NotRenewed: The issuer refuses, or a file cannot be read or written.
        Unavailable: The issuer does not respond.
    """
    try:
        held, trusted = file.read_bytes(), file.with_name(file.name.replace(CERTIFICATE, CA_FILE)).read_bytes()
        if holder_of(held) is None:
            raise NotRenewed("it is not a certificate issued by 'cilia pki'")
        newest = choose_newer(held, fetch_renewed(issuer, held, file.with_name(CA_FILE)), trusted)
        if newest != held:
            replace_certificate(file, newest)
    except (OSError, ValueError) as error:
        raise NotRenewed(str(error)) from error
    return newest != held
