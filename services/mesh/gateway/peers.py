"""Checks that a client of the mesh gateway has the certificate of a connected remote cluster.

A valid signature is not enough, because the same CA also signs for nodes, components and users.
"""

import ssl
import time
from collections.abc import Callable, Container, Mapping
from functools import lru_cache
from typing import Any

from cilia.contracts.principals import Role
from cilia.runtime.net.tls import common_name
from services.mesh.gateway.requests import Denied

_read_time = lru_cache(maxsize=1024)(ssl.cert_time_to_seconds)


class PeerAuthorizer:
    """Authorises client certificates that the TLS handshake has already verified.

    Args:
        is_remote: Returns True if the named cluster is currently connected.
        revoked: The currently revoked serial numbers.
    """

    def __init__(self, is_remote: Callable[[str], bool], revoked: Container[int]) -> None:
        self._is_remote = is_remote
        self._revoked = revoked

    def admit(self, certificate: Mapping[str, Any] | None) -> str:
        """Return the name of the remote cluster that presents a certificate.

        Raises:
            Denied: The certificate does not permit reading the export, or no longer does.
        """
        role, _, name = common_name(certificate).partition(".")
        if not certificate or role != Role.PEER:
            raise Denied("a peer certificate is required: only remote clusters may use the mesh gateway")
        if int(certificate["serialNumber"], 16) in self._revoked:
            raise Denied(f"this certificate of {name} is revoked")
        if _read_time(certificate["notAfter"]) < time.time():  # a connection may outlive it
            raise Denied(f"this certificate of {name} has expired")
        if not self._is_remote(name):
            raise Denied(f"this cluster is not connected to {name}")
        return name

    def quota_owner(self, certificate: Mapping[str, Any] | None) -> str:
        """Return the cluster whose quota a connection uses. All denied clients share one quota."""
        try:
            return self.admit(certificate)
        except Denied:
            return ""
