"""Validates requests to connect or disconnect a remote cluster. No I/O.

Error messages never include secrets.
"""

import re
from typing import Final

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from cilia.contracts.mesh_service import Connect, PeerCredentials
from cilia.contracts.messages import Problem, ProblemCode
from cilia.model.mesh.claims import MAX_SHOWN_CHARS
from cilia.runtime.errors import Refused

MAX_ENDPOINTS: Final = 16
MAX_SECONDS: Final = 366 * 86_400
_ENDPOINT: Final = re.compile(r"(?!unix:)([A-Za-z0-9_.-]{1,253}|\[[0-9A-Fa-f:.]{2,45}\]):(?P<port>[0-9]{1,5})")


def is_endpoint(text: str) -> bool:
    """Return True for ``host:port``. Other gRPC targets, such as Unix sockets, are rejected."""
    found = _ENDPOINT.fullmatch(text)
    return found is not None and 0 < int(found["port"]) < 1 << 16


def check_seconds(field: str, seconds: float) -> None:
    """Validate a duration.

    Raises:
        Refused: It is negative, or longer than a year. The error names the field.
    """
    if not 0 <= seconds <= MAX_SECONDS:
        raise _invalid(field, f"{seconds:g}", "must be between 0 and a year")


def check_connect(request: Connect) -> None:
    """Validate a request's endpoints, timers and credentials, but not its membership.

    Raises:
        Refused: A field is invalid. The error names it.
    """
    remote = request.remote
    if not 0 < len(remote.endpoints) <= MAX_ENDPOINTS:
        raise _invalid("endpoints", str(len(remote.endpoints)), f"must list 1 to {MAX_ENDPOINTS} etcd members")
    for endpoint in remote.endpoints:
        if not is_endpoint(endpoint):
            raise _invalid("endpoints", endpoint.rpartition("@")[2][:MAX_SHOWN_CHARS], "must each be host:port")
    check_seconds("drain_seconds", remote.drain_seconds)
    check_seconds("forget_seconds", remote.forget_seconds)
    if request.credentials is not None:
        _check_credentials(request.credentials)


def _check_credentials(credentials: PeerCredentials) -> None:
    field = "authorities"
    try:
        x509.load_pem_x509_certificates(credentials.authorities.encode())
        field = "certificate"
        public = x509.load_pem_x509_certificate(credentials.certificate.encode()).public_key()
        field = "key"
        is_pair = load_pem_private_key(credentials.key.encode(), None).public_key() == public
    except (ValueError, TypeError, UnsupportedAlgorithm):
        raise _invalid(f"credentials.{field}", "", "is not valid PEM") from None
    if not is_pair:
        raise _invalid("credentials.key", "", "does not match the certificate")


def _invalid(field: str, value: str, reason: str) -> Refused:
    return Refused(Problem(ProblemCode.INVALID, f"{field} {reason}", field, value))
