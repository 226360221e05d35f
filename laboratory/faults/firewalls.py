"""nftables rules that imitate common host firewalls, for testing Cilia alongside them.

Each rule set has the effect of one program's default rules on forwarded traffic. Each is a separate
nftables table, so several can be loaded together.
"""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from cilia.cli.localcluster.layout import netns_path
from cilia.runtime.net.netns import inside

KUBE_PROXY: Final = """
table inet kube-proxy {
    chain forward { type filter hook forward priority 0; ct state invalid counter drop; }
}
"""
DOCKER: Final = """
table inet docker {
    chain forward {
        type filter hook forward priority 0; policy drop;
        oifname "docker0" ct state established,related accept
        iifname "docker0" accept
    }
    chain postrouting {
        type nat hook postrouting priority srcnat;
        ip saddr 172.17.0.0/16 oifname != "docker0" masquerade
    }
}
"""
UFW: Final = """
table inet ufw {
    chain input {
        type filter hook input priority 0; policy drop;
        iifname "lo" accept
        ct state established,related accept
        ct state invalid drop
        meta l4proto { icmp, ipv6-icmp } accept
        udp dport 8472 accept comment "docs/guides/hosts.md says to open this port"
        tcp dport 4240 accept comment "and this one"
    }
    chain forward {
        type filter hook forward priority 0; policy drop;
        ct state established,related accept
        meta l4proto { icmp, ipv6-icmp } accept
    }
}
"""
USUAL: Final = KUBE_PROXY + DOCKER
"""Rules of a test node, unless its test says otherwise."""


def set_firewall(namespace: str, rules: str) -> None:
    """Replace all nftables rules of a network namespace.

    Raises:
        subprocess.CalledProcessError: nft refused them.
    """
    with inside(netns_path(namespace)):
        subprocess.run(["nft", "-f", "-"], input=f"flush ruleset\n{rules}", text=True, check=True)


@contextmanager
def forwarding(namespace: str) -> Iterator[None]:
    """Open a test node's forward chain for the block, so that other machines can call its pods."""
    set_firewall(namespace, KUBE_PROXY)
    try:
        yield
    finally:
        set_firewall(namespace, USUAL)
