"""Exempts the kubelet's probes from deny rules, on the probed ports only.

The engine keeps these ports among an identity's named ports, under a name that no container port
can have. They thus reach the agents in the shared form too. Pods with equal labels share them.
"""

from collections.abc import Iterable
from dataclasses import replace
from typing import Final

from cilia.contracts.protocols import TRANSPORTS
from cilia.contracts.tables import PolicyEntry
from cilia.model.policy.engine.events import EndpointsChanged
from cilia.model.policy.engine.mapstate import DENY, Entries, Match
from cilia.model.policy.engine.port_ranges import PORT_BITS
from cilia.model.policy.engine.selectors import ContainerPort

UNREPORTED: Final = 0
"""Stands for all TCP ports, while an older agent does not report a pod's probes. Denying them would
make the kubelet kill the pod during an upgrade.
"""
_NAME: Final = "kubelet probe"
_TCP: Final = int(TRANSPORTS["TCP"])
_PASS: Final = PolicyEntry(deny=False, precedence=DENY)
"""It has the precedence of a denial, which ends the lookup."""


def with_probe_ports(event: EndpointsChanged) -> EndpointsChanged:
    """Add the ports of the probes to an event's named ports."""
    return replace(event, ports=event.ports.union(ContainerPort(_NAME, _TCP, each) for each in event.probes))


def probes_among(ports: Iterable[ContainerPort]) -> frozenset[int]:
    """Return the probed ports of an identity with these named ports."""
    return frozenset(each.port for each in ports if each.name == _NAME)


def is_probe(ports: Iterable[ContainerPort], protocol: int, port: int) -> bool:
    """Return True if an identity with these named ports is probed on a port."""
    return protocol == _TCP and not probes_among(ports).isdisjoint((port, UNREPORTED))


def admit_probes(entries: Entries, probes: frozenset[int]) -> Entries:
    """Return the entries for a pod's own node, changed so that its probes pass."""
    if UNREPORTED not in probes:
        return entries | {Match(False, _TCP, port, PORT_BITS): _PASS for port in probes}
    others = {match: entry for match, entry in entries.items() if match.egress or match.protocol != _TCP}
    return others | {Match(False, _TCP, 0, 0): _PASS}
