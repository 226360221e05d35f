"""The agent's ``names.*`` settings."""

import os

from msgspec import Struct

from cilia.contracts.names import is_subdomain
from cilia.contracts.services import NODE_PORTS
from cilia.model.dns.resolv_conf import DNS_PORT, MAX_SERVERS, Server, parse_server
from services.agent.base.validation import check_address, refuse


class NamesConfig(Struct, frozen=True, kw_only=True):
    """The node's resolver for the names of Services and containers (docs/guides/names.md)."""

    enabled: bool = False
    """Run the resolver at the pods' gateway address, and give it to new containers. It cannot be
    combined with ``kubernetes.enabled``.
    """
    domain: str = "cluster.local"
    """Domain of the cluster, up to 63 characters. It should be equal on all nodes."""
    upstreams: tuple[str, ...] = ()
    """Up to three DNS servers for names outside the cluster, such as ``192.0.2.1`` or
    ``[2001:db8::1]:5353``. If empty, the servers in ``names.resolv_conf`` are used. With ``none``,
    queries for such names are refused.
    """
    resolv_conf: str = "/etc/resolv.conf"
    """File that lists the node's own DNS servers. Changes to it apply within a second."""
    port: int = DNS_PORT
    """Port on which the resolver listens. Pods always send to port 53, but policies and firewalls
    see this port. Change it if another DNS server listens on all addresses of the node.
    """

    def __post_init__(self) -> None:
        if not is_subdomain(self.domain) or len(self.domain) > 63:
            refuse(
                "names.domain", self.domain, "must be a lowercase domain of up to 63 characters, without a final dot"
            )
        if self.domain == "clusterset.local":
            refuse("names.domain", self.domain, "is reserved for the global Services of a mesh")
        if len(self.upstreams) > MAX_SERVERS:
            refuse("names.upstreams", ",".join(self.upstreams), f"must be at most {MAX_SERVERS} servers")
        for text in () if self.upstreams == ("none",) else self.upstreams:
            check_address("names.upstreams", text, parse_server)
        if not os.path.isabs(self.resolv_conf):
            refuse("names.resolv_conf", self.resolv_conf, "must be an absolute path")
        if not 0 < self.port <= 65_535 or self.port in NODE_PORTS:
            refuse("names.port", self.port, "must be 1 to 65535, and outside the NodePort range")

    @property
    def servers(self) -> tuple[Server, ...]:
        """The servers that ``upstreams`` lists."""
        return tuple(parse_server(text) for text in self.upstreams if text != "none")
