"""A baseline for benchmarks: plain routing, with nftables rules in place of Cilia's policy.

It has one accept rule for each port that the policy allows.
"""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from enum import StrEnum

from bench.ours import ports
from bench.plain import CLIENT, SERVER, address, plain_routing
from bench.traffic import TrafficPath
from cilia.cli.localcluster.layout import Layout, netns_path


class Order(StrEnum):
    """Position of the rule that accepts what conntrack calls established."""

    STATE_FIRST = "state_first"
    """The conntrack rule comes first, as is usual, so an established packet evaluates one rule."""
    RULES_FIRST = "rules_first"
    """The conntrack rule comes last, so every packet goes through the port rules."""


@contextmanager
def nftables(layout: Layout, count: int, order: Order) -> Iterator[TrafficPath]:
    """One node with two pods, and ``count`` rules between them, for the block."""
    with plain_routing(layout, f"nft-{count}-{order.replace('_', '-')}") as (node, way):
        command = ["nsenter", f"--net={netns_path(node.namespace)}", "nft", "-f", "-"]
        subprocess.run(command, input=rule_set(count, order), text=True, check=True)
        yield way


def rule_set(count: int, order: Order) -> str:
    """Return the rule set; the port that traffic uses has the rule in the middle."""
    state = ["ct state vmap { established : accept, related : accept, invalid : drop }"]
    pair = f"ip saddr {address(CLIENT)} ip daddr {address(SERVER)}"
    rules = [f"{pair} tcp dport {port} accept" for port in ports(count)]
    chain = "\n".join(state + rules if order is Order.STATE_FIRST else rules + state)
    return f"""
table inet filter {{
  chain forward {{
    type filter hook forward priority filter; policy drop;
{chain}
  }}
}}
"""
