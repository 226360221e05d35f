"""The inputs of the translation, other than the gateway's parts."""

import re
from dataclasses import dataclass, field
from os.path import isfile
from typing import Final

from cilia.envoy.xds.messages import Message

ServicePort = tuple[str, int, bool]
"""A Service's ``namespace/name``, its port, and whether that is a UDP port."""
Endpoint = tuple[str, int, int]
"""Address, port and weight."""
CA_BUNDLES: Final = (
    "/etc/ssl/certs/ca-certificates.crt",  # Debian, Alpine, Arch
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",  # Fedora, RHEL
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",  # SUSE
    "/etc/ssl/cert.pem",
)
UPGRADES: Final = ("websocket", "spdy/3.1", "tailscale-control-protocol", "derp")
"""For kubectl and Headscale too. Envoy has no wildcard, and answers others with 403."""


def safe_upgrades(envoy_version: str) -> tuple[str, ...]:
    """Return the protocols whose data Envoy holds back until the backend has agreed to them.

    A backend that declines would otherwise read the data as a request that passed no route.
    """
    return UPGRADES if [*map(int, re.findall(r"\d+", envoy_version))] >= [1, 40, 2] else UPGRADES[:1]


def _find_system_authorities() -> str:
    """Without a bundle, Envoy rejects the routes that need one, and names the first path."""
    return next(filter(isfile, CA_BUNDLES), CA_BUNDLES[0])


@dataclass(frozen=True, slots=True)
class Environment:
    """The settings of one replica, which do not change while it runs."""

    addresses: tuple[str, ...] = ("0.0.0.0", "::")
    """Each listener binds all of these."""
    log_fields: Message = field(default_factory=dict)
    """The access log, as fields of an HttpConnectionManager."""
    system_authorities: str = field(default_factory=_find_system_authorities)
    upgrades: tuple[str, ...] = UPGRADES
