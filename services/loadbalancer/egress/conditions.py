"""Derives an egress gateway policy's conditions from its gateways and other policies. No I/O."""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence, Set
from typing import Final

from msgspec.structs import replace

from cilia.contracts.announcements import Condition, selects
from cilia.contracts.egress import EgressPolicy, EgressSelector, EgressStatus, GatewayGroup
from cilia.contracts.label_selectors import LabelSelector
from cilia.contracts.labels import NAMESPACE
from cilia.runtime.concurrency.time_slice import Steps
from cilia.runtime.text.lists import join_few

Responses = Mapping[str, EgressStatus]
MAX_DETAILS: Final = 3
REDUNDANT: Final = "Redundant"
_SILENT: Final = "its agent does not respond"
SETTING: Final = "egress_gateway (Helm: egressGateway.enabled)"
AGENT_DISABLED: Final = f"the agent lacks the setting {SETTING}"
_Label = tuple[str, str]
_Item = tuple[EgressPolicy, EgressSelector]


def describe_disabled(nodes: Collection[str]) -> str:
    """Name the nodes that enforce no egress gateway policies; empty if there are none."""
    if not nodes:
        return ""
    return f"egress gateway policies are not enforced on {join_few(sorted(nodes))}: {AGENT_DISABLED}"


def describe_unserved(policy: EgressPolicy, responses: Responses) -> str:
    """Return why a policy's packets find no gateway, or an empty string."""
    return "" if _list_working(policy, responses) else _describe_failed_groups("it", policy, responses)


def _describe_failed_groups(subject: str, policy: EgressPolicy, responses: Responses) -> str:
    found = []
    for group in policy.groups:
        if not group.nodes:
            found.append(group.why_empty)
        elif len(faults := _list_faults(group, responses)) == len(group.nodes):
            found += faults.values()
    # A gateway forwards without its agent.
    state = "is known to work" if any(each.endswith(_SILENT) for each in found) else "works"
    return f"{subject} has no gateway that {state}: {_join(found)}" if found else ""


def has_faults(policy: EgressPolicy, responses: Responses) -> bool:
    """Return True if one of a policy's gateways does not serve it."""
    return any(_list_faults(group, responses) for group in policy.groups)


def policy_conditions(
    policy: EgressPolicy, responses: Responses, *, disabled: str, overlap: str, remarks: Sequence[str]
) -> tuple[Condition, ...]:
    """Return a policy's conditions, with the parser's warnings as ``remarks``."""
    unserved = describe_unserved(policy, responses)
    reason = "Unreadable" if policy.unknown else "Disabled" if disabled else "NoGateway"
    ready = _condition("Ready", reason, policy.unknown or disabled or unserved)
    single = _describe_single(policy, responses)
    problem = single or _describe_failed_groups("one of its entries", policy, responses)
    redundant = _condition(REDUNDANT, "NoStandby" if single else "NoGateway", problem)
    return (
        replace(ready, message="; ".join(remarks)) if ready.status else ready,
        Condition(REDUNDANT, False, "NoGateway") if unserved or policy.unknown else redundant,
        _condition("PortsAvailable", "PortsExhausted", _describe_exhaustion(policy, responses)),
        _condition("Unambiguous", "Overlap", overlap),
    )


def _condition(kind: str, reason: str, problem: str) -> Condition:
    return Condition(kind, not problem, reason if problem else kind, problem, is_problem=bool(problem))


def _join(details: Sequence[str]) -> str:
    distinct = [*dict.fromkeys(details)]
    more = f"; and {len(distinct) - MAX_DETAILS:,} more" if len(distinct) > MAX_DETAILS else ""
    return "; ".join(distinct[:MAX_DETAILS]) + more


def _list_working(policy: EgressPolicy, responses: Responses) -> set[str]:
    working = set[str]()
    for group in policy.groups:
        working |= {each.name for each in group.nodes} - _list_faults(group, responses).keys()
    return working


def _list_faults(group: GatewayGroup, responses: Responses) -> dict[str, str]:
    """Describe the fault of each node that does not serve a group, by the node's name."""
    faults, holders = dict[str, str](), dict[str, str]()
    for node in group.nodes:
        fault = _find_fault(group, responses.get(node.name))
        for address in () if fault else group.addresses:
            if address in responses[node.name].held and (first := holders.setdefault(address, node.name)) != node.name:
                fault = f"{first} also answers for {address}; check that the switch passes EtherType 0x88b5"
        if fault:
            faults[node.name] = f"{node.name}: {fault}"
    return faults


def _find_fault(group: GatewayGroup, status: EgressStatus | None) -> str:
    if status is None:
        return _SILENT
    if group.id not in status.served:
        return next(iter(status.obstacles), "its agent has not programmed the policy")
    return status.served[group.id].problem or status.unannounced.get(group.id, "")


def _describe_single(policy: EgressPolicy, responses: Responses) -> str:
    if len(_list_working(policy, responses)) != 1:
        return ""
    found = [fault for group in policy.groups for fault in _list_faults(group, responses).values()]
    found += (group.why_empty for group in policy.groups if not group.nodes)
    found = found or [f"only {group.nodes[0].name} matches {group.node_selector!r}" for group in policy.groups]
    return f"it has no standby gateway: {_join(found)}"


def _describe_exhaustion(policy: EgressPolicy, responses: Responses) -> str:
    found = [
        f"from {each.address} to {each.destination} on {node.name}"
        for group in policy.groups
        for node in group.nodes
        if (served := responses.get(node.name, EgressStatus()).served.get(group.id))
        for each in served.exhausted
    ]
    return f"new connections are dropped, because source ports are exhausted {_join(sorted(found))}" if found else ""


def find_rivals(policies: Sequence[EgressPolicy]) -> list[EgressPolicy]:
    """Return the policies that share a destination CIDR, each with only the shared CIDRs."""
    uses = Counter(cidr for each in policies for cidr in each.destinations)
    shared = ((each, tuple(cidr for cidr in each.destinations if uses[cidr] > 1)) for each in policies)
    return [replace(each, destinations=cidrs) for each, cidrs in shared if cidrs]


def find_overlaps(
    rivals: Sequence[EgressPolicy], identities: Iterable[dict[str, str]], matching: Mapping[str, Set[str]]
) -> Steps[dict[str, str]]:
    """Describe one overlap for each policy that loses, by name.

    Two policies overlap if they have the same destination CIDR and different gateways, and select
    the same pod. Only the name then decides between them.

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
