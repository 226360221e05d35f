"""Gives an explanation the state of the host firewalls at the ends of its flow. No I/O."""

from collections.abc import Sequence

from cilia.contracts.explanations import ExplainFlow
from cilia.contracts.host_policy import Host
from cilia.contracts.ids import NodeName
from cilia.contracts.tables import Node
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.explain.hosts import Firewalls, NodeFirewall, live_firewall

KnownHosts = dict[NodeName, Host | None]
"""The nodes that an explanation has asked for. The engine's thread must not read their state, so it
adds them with None. The event loop fills them in, and explains the flow again.
"""


def find_firewalls(engine: Engine, request: ExplainFlow, nodes: Sequence[Node], hosts: KnownHosts | None) -> Firewalls:
    """Return the cluster's firewalls. ``hosts`` is None while the host firewall is off."""
    if hosts is None:
        return Firewalls(otherwise="host policies are not enforced, because the host firewall is off")

    def find(name: str) -> NodeFirewall | None:
        host = hosts.setdefault(NodeName(name), None)
        return live_firewall(engine, host, request.firewalls.get(host.node)) if host else None

    return Firewalls(True, find, {each.name: each.ipv4 for each in nodes})
