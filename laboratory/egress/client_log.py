"""Logs the clients of a server outside the cluster.

nftables records the source of every packet. An application's log would miss a SYN from a pod's own
address, because the reply to it has no route.
"""

import json
import subprocess
from typing import Final

from cilia.cli.localcluster.external_host import ROUTER, ROUTER_IPV6
from cilia.cli.localcluster.layout import Layout
from cilia.cli.localcluster.machine import Machine
from cilia.cli.localcluster.namespaces import set_sysctls
from laboratory.dns.servers import inside
from laboratory.faults.firewalls import set_firewall

_RULES: Final = """
table inet clients {{
    set seen4 {{ type ipv4_addr; flags dynamic; }}
    set seen6 {{ type ipv6_addr; flags dynamic; }}
    chain prerouting {{
        type filter hook prerouting priority raw;
        icmpv6 type {{ nd-neighbor-solicit, nd-neighbor-advert }} accept
        ip daddr {0} add @seen4 {{ ip saddr }}
        ip6 daddr {1} add @seen6 {{ ip6 saddr }}
    }}
}}
"""


class ClientLog:
    """The log of one server. It replaces the nftables rules of the server's namespace."""

    def __init__(self, layout: Layout, server: Machine) -> None:
        self._server = server
        # A new namespace inherits rp_filter, with which the router would hide pods' addresses.
        set_sysctls(layout.hub, {f"ipv4/conf/{device}/rp_filter": "0" for device in ("all", "br0")})
        set_firewall(server.network, _RULES.format(*server.addresses))

    def read(self) -> set[str]:
        """Return the source addresses so far, except the router's, which sends ICMP errors."""
        listed = json.loads(subprocess.check_output(inside(self._server, "nft", "-j", "list", "ruleset")))
        sources = {source for each in listed["nftables"] for source in each.get("set", {}).get("elem", ())}
        return sources - {str(ROUTER), str(ROUTER_IPV6)}

    def close(self) -> None:
        """Stop logging."""
        set_firewall(self._server.network, "")
