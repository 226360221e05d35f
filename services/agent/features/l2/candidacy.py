"""Computes the Service addresses for which this node may answer ARP and NDP. No I/O."""

import re
from collections import Counter
from collections.abc import Container, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from cilia.contracts.announcements import L2Rule
from cilia.contracts.gateway_labels import may_be_gateway
from cilia.contracts.services import BackendState
from services.agent.base.address import parse_packed
from services.agent.base.datapath.loader.uplinks import Segment
from services.agent.core.balancer.directory import ServiceView
from services.agent.features.announced_addresses import AddressReport

SERVING_STATES: Final = (BackendState.ACTIVE, BackendState.TERMINATING)


def applies_to(rule: L2Rule, interface: str) -> bool:
    """Return True if a rule announces on an interface. As in Cilium, patterns are not anchored."""
    with suppress(re.error):
        return not rule.interfaces or any(re.search(pattern, interface) for pattern in rule.interfaces)
    return False


class EligibleAddresses:
    """The addresses that this node may announce on one uplink.

    Services that share an address vote. The node needs one vote for it, and none against it.

    Attributes:
        sticky: The addresses of gateways with ``externalTrafficPolicy: Local``.
    """

    def __init__(self, node: str) -> None:
        self._node = node
        self._votes = Counter[tuple[bytes, bool]]()
        self._rules: tuple[L2Rule, ...] = ()
        self._segment: Segment | None = None
        self.addresses: set[bytes] = set()
        self.sticky = Counter[bytes]()

    def update_service(self, before: ServiceView | None, after: ServiceView | None, name: str = "") -> set[bytes]:
        """Apply a change of a Service, and return the addresses that were added or removed."""
        if not (self._rules or self._votes or (after and after.service.announced_ips)):
            return set()
        return self._decide(self._count_service(name, before, -1) | self._count_service(name, after, 1))

    def set_rules(
        self, rules: tuple[L2Rule, ...], views: Mapping[str, ServiceView], segment: Segment | None = None
    ) -> set[bytes]:
        """Replace the uplink's L2 rules, and return the addresses that were added or removed.

        Args:
            segment: Given for a secondary uplink. Unless a rule names it, it announces only the
                addresses in its subnets, because it may lead to a network with other users.
        """
        self._rules, self._segment = rules, segment
        self._votes.clear()
        self.sticky.clear()
        return self._decide(self.addresses.union(*(self._count_service(name, view, 1) for name, view in views.items())))

    def _count_service(self, name: str, view: ServiceView | None, step: int) -> set[bytes]:
        touched = set()
        for vote in self._eligibility_of(name, view) if view else ():
            touched.add(vote[0])
            self._votes[vote] += step
            if not self._votes[vote]:
                del self._votes[vote]
            if view and view.service.balancing.external_local and may_be_gateway(name):
                self.sticky[vote[0]] += step
                if not self.sticky[vote[0]]:
                    del self.sticky[vote[0]]
        return touched

    def _decide(self, touched: set[bytes]) -> set[bytes]:
        wanted = {address for address in touched if self._votes[address, True] and not self._votes[address, False]}
        changed = wanted ^ (touched & self.addresses)
        self.addresses ^= changed
        return changed

    def _eligibility_of(self, name: str, view: ServiceView) -> Iterator[tuple[bytes, bool]]:
        """Yield each announced address of a Service, and whether this node can serve it.

        With ``externalTrafficPolicy: Local``, the Service abstains if no node has a backend.
        """
        named, others = set[str](), set(view.service.announced_ips)
        for rule in self._rules:
            (named if rule.interfaces else others).update(rule.services.addresses_of(name, view.service))
        for address in named | others:
            nodes = _serving_nodes(view, ":" in address) if view.service.balancing.external_local else {self._node}
            if nodes:
                with suppress(OSError, ValueError):  # the load balancer subsystem reports invalid rows
                    if address in named or not self._segment or self._segment.contains(address):
                        yield parse_packed(address), self._node in nodes


def _serving_nodes(view: ServiceView, is_ipv6: bool) -> set[str]:
    """Return the nodes with active backends or, without any, those with terminating ones.

    An address thus moves while its old node can still serve the clients that lag behind.
    """
    serving = {
        (backend.node, backend.state)
        for key, backend in view.backends.items()
        if (":" in key.address) is is_ipv6 and backend.state in SERVING_STATES and backend.weight
        if backend.node and not backend.cluster
    }
    return {node for node, state in serving if state is BackendState.ACTIVE} or {node for node, _ in serving}


# Decides whether this node's ARP and NDP replies reach the clients of an address.


class LinkState(NamedTuple):
    """The addresses that the node may claim on a device, and those that it has won."""

    segment: Segment
    eligible: Container[bytes] = ()
    held: Container[bytes] = ()
    problem: str = ""


def report_address(address: str, links: Sequence[LinkState], report: AddressReport) -> None:
    """Add an address to the report. If devices have its subnet, only those devices count."""
    packed = parse_packed(address)
    if not (eligible := [each for each in links if packed in each.eligible]):
        return
    on_link = [each for each in links if each.segment.contains(address)]
    useful = [each for each in on_link or eligible if packed in each.eligible]
    if any(packed in each.held for each in useful):
        report.addresses.append(address)
        if on_link:
            report.on_link.append(address)
    elif problem := (max(each.problem for each in useful) if useful else _describe_unused(on_link[0].segment)):
        report.problems.setdefault(problem, []).append(address)


def _describe_unused(segment: Segment) -> str:
    place = "spec.interfaces of the L2 policy" if segment.is_uplink else "the agent's setting 'uplinks'"
    return f"the address is in a subnet of {segment.name}, so add {segment.name} to {place}"
