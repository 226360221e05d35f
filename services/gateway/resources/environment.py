"""The inputs of the translation, other than the gateway's parts."""

from dataclasses import dataclass, field

from cilia.xds.messages import Message

ServicePort = tuple[str, int, bool]
"""A Service's ``namespace/name``, its port, and whether that is a UDP port."""
Endpoint = tuple[str, int, int]
"""Address, port and weight."""


@dataclass(frozen=True, slots=True)
class Environment:
    """The settings of one replica, which do not change while it runs."""

    addresses: tuple[str, ...] = ("0.0.0.0", "::")
    """Each listener binds all of these."""
    log_fields: Message = field(default_factory=dict)
    """The access log, as fields of an HttpConnectionManager."""
    system_authorities: str = "/etc/ssl/certs/ca-certificates.crt"
