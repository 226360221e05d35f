"""Computes each pod's entries of cilia_egress_rules, and writes them without a gap."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from cilia.abi import maps
from cilia.abi.enums import EgressBits
from cilia.abi.structs import EgressRule, EgressRuleKey
from cilia.kernel.datapath.errors import MapError
from cilia.kernel.datapath.objects import LoadedObject
from cilia.model.egress.matching import Network, Selection, resolve_prefixes
from services.agent.base.address import HOST_BITS, parse_packed


class Subject(NamedTuple):
    """A pod with one identity. A pod is two subjects while it is being relabelled."""

    identity: int
    endpoint: int


class Destination(NamedTuple):
    """The rest of a rule's key. Destinations sort by their length."""

    prefixlen: int
    family: int = 0
    address: bytes = bytes(16)


Rules = Mapping[Destination, EgressRule]
Choices = Mapping[tuple[str, int], int]
"""The group for a pod's new flows, by the name of the policy and the IP family. 0 drops them."""

DIRECT, DROP = EgressRule(0, 1), EgressRule(0, 0)
API_SERVER: Final = EgressRule(0, 2)
"""Acts like DIRECT. A restarted agent recognises the API servers by it."""
UNSELECTED: Final[Rules] = {Destination(EgressBits.POD): DIRECT}
ANY_POD: Final = Subject(0, 0)
UNCLASSIFIED: Final[Rules] = {Destination(0): DROP}
"""The rules of ANY_POD, which apply to each pod that has none."""


def destination_of(network: Network) -> Destination:
    """Convert a CIDR."""
    length = EgressBits.FAMILY + HOST_BITS - network.max_prefixlen + network.prefixlen
    return Destination(length, network.version, parse_packed(str(network.network_address)))


def build_rules(selections: Sequence[Selection], groups: Choices, api_servers: Iterable[Destination]) -> Rules:
    """Return the rules of a pod that these policies select."""
    if not selections:
        return UNSELECTED
    rules = dict(UNSELECTED)
    for network, found in resolve_prefixes(selections).items():
        rules[destination_of(network)] = EgressRule(groups[found.policy.name, network.version], 0) if found else DIRECT
    return rules | dict.fromkeys(api_servers, API_SERVER)


class RuleMap:
    """The map cilia_egress_rules. Only ``read`` may run in another thread.

    Attributes:
        entries: The rules in the kernel.
        writes: Counts the changes, so that a reader can tell whether its result is current.
    """

    def __init__(self, objects: LoadedObject) -> None:
        self._map, self._read_map = objects.map(maps.EGRESS_RULES), objects.map(maps.EGRESS_RULES)
        self.entries, self.writes = self.read(), 0

    def __len__(self) -> int:
        return sum(map(len, self.entries.values()))

    def close(self) -> None:
        """Close the map's file descriptors."""
        self._map.close()
        self._read_map.close()

    def read(self) -> dict[Subject, Rules]:
        """Return the rules in the kernel."""
        found: dict[Subject, dict[Destination, EgressRule]] = {}
        for (length, identity, endpoint, family, address), rule in self._read_map.items():
            found.setdefault(Subject(identity, endpoint), {})[Destination(length, family, address)] = rule
        return dict(found)

    def put(self, subject: Subject, rules: Rules) -> None:
        """Replace the rules of a subject.

        Longer prefixes are written first and deleted last. Each address therefore matches either
        its old rule or its new one at every moment.

        Raises:
            MapError: The map is full. The subject is then unclassified.
        """
        old = self.entries.get(subject, {})
        if old == rules:
            return
        self.writes += 1
        self.entries.pop(subject, None)
        changed = sorted(rules.items() - old.items(), reverse=True)
        try:
            self._map.update_many((_key(subject, each), rule) for each, rule in changed)
        except MapError:
            self._delete(subject, old.keys() | rules.keys())
            raise
        self._delete(subject, old.keys() - rules.keys())
        if rules:
            self.entries[subject] = rules

    def repair(self, found: Mapping[Subject, Rules]) -> list[str]:
        """Undo the external changes in a current result of :meth:`read`, and describe them."""
        wrong = [each for each in found.keys() | self.entries.keys() if found.get(each) != self.entries.get(each)]
        for subject in wrong:
            wanted, self.entries[subject] = self.entries.get(subject, {}), found.get(subject, {})
            self.put(subject, wanted)
        return [f"the rules of endpoint {each.endpoint} were changed" for each in wrong]

    def _delete(self, subject: Subject, destinations: Iterable[Destination]) -> None:
        self._map.delete_many(_key(subject, each) for each in sorted(destinations))


def _key(subject: Subject, destination: Destination) -> EgressRuleKey:
    return EgressRuleKey(destination.prefixlen, *subject, destination.family, destination.address)
