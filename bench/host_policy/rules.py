"""The same firewall as a host policy and as nftables rules: one TCP port for 1,000 networks."""

import json
from ipaddress import IPv4Address, IPv4Network
from typing import Final

from bench.traffic import PORT
from cilia.cli.localcluster.external_host import ADDRESS
from cilia.contracts.node_labels import HOSTNAME_LABEL

RULES: Final = 1000
CLIENT_NETWORK: Final = IPv4Network((ADDRESS, 28), strict=False)
UNLISTED_ADDRESS: Final = CLIENT_NETWORK.broadcast_address + 1
"""A second address of the external host, which no rule allows."""


def allowed_networks() -> list[str]:
    """Return networks of several sizes around the client's. Gaps keep them from being merged."""
    starts = (IPv4Address(int(ADDRESS) + 512 * step) for step in range(-RULES // 2, RULES // 2))
    return [
        str(CLIENT_NETWORK if start == ADDRESS else IPv4Network((start, 24 + number % 9), strict=False))
        for number, start in enumerate(starts)
    ]


def host_policy(node: str) -> str:
    """Return the policy of one node, with a rule for each network and direction."""
    ports, networks = [{"ports": [{"port": str(PORT), "protocol": "TCP"}]}], allowed_networks()
    spec = {
        "nodeSelector": {"matchLabels": {HOSTNAME_LABEL: node}},
        "ingress": [{"fromCIDR": [each], "toPorts": ports} for each in networks],
        "egress": [{"toCIDR": [each], "toPorts": ports} for each in networks],
    }
    kind = "CiliumClusterwideNetworkPolicy"
    return json.dumps({"apiVersion": "cilium.io/v2", "kind": kind, "metadata": {"name": "bench"}, "spec": spec})


def nftables_rules() -> str:
    """Return rules that accept an established packet first, and a new one after one set lookup.

    The last rules of each chain keep the node in its cluster. No measured packet reaches them.
    """
    chains = "".join(
        f"""
  chain {hook} {{
    type filter hook {hook} priority filter; policy drop;
    ct state established,related accept
    tcp dport {PORT} ip {peer} @allowed accept
    ip {peer} {{ 10.0.0.0/8, 127.0.0.0/8, 172.16.0.0/12 }} accept
    meta nfproto ipv6 accept
  }}"""
        for hook, peer in (("input", "saddr"), ("output", "daddr"))
    )
    return f"""
table inet filter {{
  set allowed {{ type ipv4_addr; flags interval; elements = {{ {", ".join(allowed_networks())} }}; }}
{chains}
}}
"""
