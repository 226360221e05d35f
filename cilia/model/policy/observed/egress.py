"""Finds the recorded flows whose source address a change of egress gateway policies would alter."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from cilia.contracts.egress import EgressPolicy, GatewayGroup
from cilia.contracts.identities import Reserved
from cilia.contracts.messages import Message
from cilia.contracts.protocols import protocol_name
from cilia.contracts.tables import Node
from cilia.model.egress.gateways import resolve_policy
from cilia.model.egress.matching import Network, Selection, look_up, resolve_prefixes, select
from cilia.model.policy.observed.flows import ObservedFlow, name_of

DIRECT: Final = "its own node"
DROPPED: Final = "dropped"
_INSIDE: Final = frozenset(each.label for each in (Reserved.HOST, Reserved.REMOTE_NODE, Reserved.KUBE_APISERVER))
Pod = tuple[str, Mapping[str, str] | None]
"""A pod's ``namespace/name``, and the labels of its node."""
_ANY_POD: Final[Pod] = "", None


class SourceChange(Message, frozen=True):
    """Recorded flows whose new connections would leave the cluster differently.

    Attributes:
        old_sources, new_sources: Egress addresses, or the devices that supply them, or ``its own
            node``, or ``dropped``. There are several if the workload's pods differ.
        policies: The deciding policies after the change, or else those before it.
    """

    source: str
    destination: str
    destination_names: tuple[str, ...]
    protocol: str
    port: int
    count: int
    old_sources: tuple[str, ...]
    new_sources: tuple[str, ...]
    policies: tuple[str, ...]

    @property
    def is_dropped(self) -> bool:
        """Whether the change leaves some pods without a gateway or an address."""
        return DROPPED in self.new_sources


@dataclass(frozen=True, slots=True)
class EgressState:
    """The current policies by name, and all that decides their effect."""

    policies: Mapping[str, EgressPolicy] = field(default_factory=dict)
    nodes: Sequence[tuple[Node, dict[str, str]]] = ()
    """The nodes with their labels; empty if they are unknown."""
    pods: Mapping[tuple[tuple[str, ...], str], Sequence[Pod]] = field(default_factory=dict)
    """The running pods, by their labels and workload."""
    omitted_labels: Mapping[tuple[tuple[str, ...], str], tuple[str, ...]] = field(default_factory=dict)
    """The further labels of a pod, by its recorded labels and its name."""


class _Sources:
    """Evaluates one set of policies. It resolves the prefixes once for all pods that are alike."""

    def __init__(self, policies: Iterable[EgressPolicy], state: EgressState) -> None:
        self._policies = [resolve_policy(each, state.nodes) for each in policies]
        self._knows_nodes, self._omitted = bool(state.nodes), state.omitted_labels
        self._selected: dict[tuple[tuple[str, ...], str], dict[str, Selection]] = {}
        self._prefixes: dict[tuple[str, ...], dict[Network, Selection | None]] = {}
        self._winners: dict[tuple[tuple[str, ...], str], str] = {}

    def find(self, flow: ObservedFlow, pod: Pod) -> tuple[set[str], str]:
        """Return the sources that a pod's flow may have, and the name of the deciding policy."""
        (name, node_labels), labels, address = pod, flow.source.labels, flow.destination.address
        if (selected := self._selected.get((labels, name))) is None:
            selections = select(self._policies, labels + self._omitted.get((labels, name), ()), node_labels, name)
            selected = self._selected[labels, name] = {each.policy.name: each for each in selections}
        if not (winner := self._match(selected, address)):
            return {DIRECT}, ""
        policy, group = selected[winner]
        if name:
            return {self._describe(group, address) if group else DROPPED}, winner
        suffix = "" if group else " on some nodes"
        return {self._describe(each, address) + suffix for each in policy.groups}, winner

    def _match(self, selected: Mapping[str, Selection], destination: str) -> str:
        names = tuple(selected)
        if names not in self._prefixes:
            self._prefixes[names] = resolve_prefixes([*selected.values()])
        if (names, destination) not in self._winners:
            found = look_up(self._prefixes[names], destination)
            self._winners[names, destination] = found.policy.name if found else ""
        return self._winners[names, destination]

    def _describe(self, group: GatewayGroup, destination: str) -> str:
        if self._knows_nodes and not group.nodes:
            return DROPPED
        if address := group.egress_ipv6 if ":" in destination else group.egress_ipv4:
            return address
        if group.addresses:
            return DROPPED if group.is_floating else f"the device of {group.addresses[0]}"
        node = min(group.nodes, key=lambda each: each.is_draining).name if group.nodes else f"{{{group.node_selector}}}"
        return f"{group.interface or 'the uplink'} of {node}"


def compare_sources(
    flows: Iterable[ObservedFlow], state: EgressState, puts: Collection[EgressPolicy], removes: Collection[str]
) -> tuple[SourceChange, ...]:
    """Return the effect of writing some policies and removing others, while all gateways work."""
    kept = {name: each for name, each in state.policies.items() if name not in removes}
    before = _Sources(state.policies.values(), state)
    after = _Sources((kept | {each.name: each for each in puts}).values(), state)
    changes = []
    for flow in filter(_leaves_cluster, flows):
        old, new, policies = set[str](), set[str](), set[str]()
        for pod in state.pods.get((flow.source.labels, flow.source.workload), (_ANY_POD,)):
            (was, old_policy), (becomes, new_policy) = before.find(flow, pod), after.find(flow, pod)
            if was != becomes:
                old |= was
                new |= becomes
                policies.add(new_policy or old_policy)
        if policies:
            ends = name_of(flow.source), flow.destination.address, flow.destination.names
            port = protocol_name(flow.packet.protocol), flow.packet.port
            effect = tuple(sorted(old)), tuple(sorted(new)), tuple(sorted(policies))
            changes.append(SourceChange(*ends, *port, flow.count, *effect))
    return tuple(changes)


def _leaves_cluster(flow: ObservedFlow) -> bool:
    is_connection = flow.passed and not (flow.packet.query or flow.request)
    return is_connection and bool(flow.destination.address) and _INSIDE.isdisjoint(flow.destination.labels)
