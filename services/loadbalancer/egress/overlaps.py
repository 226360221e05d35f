"""Finds egress gateway policies between which only the name decides. No I/O.

Such policies have the same destination CIDR and different gateways, and select the same pod.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence, Set

from msgspec.structs import replace

from cilia.contracts.announcements import selects
from cilia.contracts.egress import EgressPolicy, EgressSelector
from cilia.contracts.label_selectors import LabelSelector
from cilia.contracts.labels import NAMESPACE
from cilia.runtime.concurrency.time_slice import Steps

_Label = tuple[str, str]
_Item = tuple[EgressPolicy, EgressSelector]


def find_rivals(policies: Sequence[EgressPolicy]) -> list[EgressPolicy]:
    """Return the policies that share a destination CIDR, each with only the shared CIDRs."""
    uses = Counter(cidr for each in policies for cidr in each.destinations)
    shared = ((each, tuple(cidr for cidr in each.destinations if uses[cidr] > 1)) for each in policies)
    return [replace(each, destinations=cidrs) for each, cidrs in shared if cidrs]


def find_overlaps(
    rivals: Sequence[EgressPolicy], identities: Iterable[dict[str, str]], matching: Mapping[str, Set[str]]
) -> Steps[dict[str, str]]:
    """Describe one overlap for each policy that loses, by name.

    Args:
        identities: The labels of each identity that has pods.
        matching: The nodes of each node selector.
    """
    index, found = _index_by_label(rivals), dict[str, str]()
    for labels in identities:
        items = (item for label in (None, *labels.items()) for item in index.get(label, ()))
        earlier = defaultdict[str, list[_Item]](list)
        for item in sorted((each for each in items if selects(each[1].pods, labels)), key=lambda each: each[0].name):
            for cidr in item[0].destinations:
                if winner := next((each for each in earlier[cidr] if _conflict(each, item, matching)), None):
                    pods = f"some of its pods in namespace {labels.get(NAMESPACE, '')}"
                    text = f"it overlaps with {winner[0].name}, which wins by name for {cidr} and {pods}"
                    found[item[0].name] = min(text, found.get(item[0].name, text))
                earlier[cidr].append(item)
            yield
        yield
    return found


def _index_by_label(policies: Sequence[EgressPolicy]) -> dict[_Label | None, list[_Item]]:
    """File each selector under the values of one label that it requires, or else under None."""
    index = defaultdict[_Label | None, list[_Item]](list)
    for policy in policies:
        for selector in policy.selectors:
            terms = LabelSelector.parse(selector.pods).terms if selector.pods else ()
            choices: list[list[_Label | None]] = [
                [(term.key, value) for value in term.values] for term in terms if term.values and not term.is_negated
            ] or [[None]]
            rarest = min(choices, key=lambda labels: sum(len(index[each]) for each in labels))
            for label in rarest:
                index[label].append((policy, selector))
    return index


def _conflict(one: _Item, other: _Item, matching: Mapping[str, Set[str]]) -> bool:
    if one[1].nodes and other[1].nodes and matching[one[1].nodes].isdisjoint(matching[other[1].nodes]):
        return False
    return {replace(each, id=0) for each in one[0].groups} != {replace(each, id=0) for each in other[0].groups}
