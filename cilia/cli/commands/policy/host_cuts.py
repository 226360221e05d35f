"""Finds the open connections and recorded flows of nodes that a policy change would cut.

The new rules are compared with those that each node enforces. After a rollback, these differ from
the stored policies.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import cache
from ipaddress import ip_network
from itertools import zip_longest
from typing import Final, NamedTuple

from msgspec.structs import replace

from cilia.cli.commands.observe.record import fetch_flows
from cilia.cli.commands.output import inform
from cilia.cli.commands.policy.recorded import fetch_nodes, fetch_services
from cilia.client.formatting import count
from cilia.client.hosts import inspect_hosts
from cilia.client.session import Session
from cilia.client.verdicts.frontend_lookup import addresses_of
from cilia.contracts.flows import RECORDER_FLOWS, ListFlows, PolicyVerdict, RecordedFlow, RecordedPeer
from cilia.contracts.host_policy import POLICY_HOST_VERSION, GetHostVersion, Host, HostFirewall, PeerClass, find_guard
from cilia.contracts.identities import Reserved
from cilia.contracts.identity_service import IDENTITY_LOCATE, LocatePods
from cilia.contracts.ids import Identity, NodeName
from cilia.contracts.labels import NODE
from cilia.contracts.policies import PolicyChange
from cilia.contracts.protocols import protocol_name, protocol_number
from cilia.contracts.tables import POLICIES, PolicyObject, policy_name
from cilia.model.policy.engine.options import Options
from cilia.model.policy.engine.rules import cidr_label
from cilia.model.policy.explain.host_evaluation import HostRules, RuleSelector
from cilia.model.policy.language.parse import ParsedPolicy, enforcement_among
from cilia.model.policy.observed.comparison import PARTLY_DENIED, FlowChange, compare
from cilia.model.policy.observed.evaluator import FlowEvaluator
from cilia.model.policy.observed.flows import merge_flows, with_names
from cilia.model.policy.observed.node_ends import ClusterNodes, NodeEnds
from cilia.model.policy.stored.host_versions import is_manual, read_version
from cilia.model.policy.stored.recovery import load_policy
from cilia.runtime.text.lists import join_few

LOCATED_ADDRESSES: Final = 200
"""Number of addresses in one request to the identity component."""


class HostCuts(NamedTuple):
    """The number of nodes that get new rules, and a line for each flow that those rules cut."""

    nodes: int = 0
    connections: Sequence[str] = ()
    flows: Sequence[str] = ()
    is_manual: bool = False
    """A changed or deleted policy asks for manual confirmation."""


async def find_host_cuts(session: Session, hosts: Sequence[Host], changes: Sequence[PolicyChange]) -> HostCuts:
    """Return what some changes would cut. A node that loses its last policy is not examined."""
    if not changes:
        return HostCuts()
    stored = {key: load_policy(row) for key, row in (await session.read(POLICIES)).items() if not row.namespace}
    changed = _with_changes(stored, changes)
    old, is_new = _rules_by_node(stored, hosts), cache(_is_new)
    new = {node: rules for node, rules in _rules_by_node(changed, hosts).items() if is_new(rules, old[node])}
    if not new:
        return HostCuts()
    affected = [each for each in hosts if each.node in new]
    versions = {number: await _fetch_version(session, number) for number in {each.enforced for each in affected}}
    policies = {policy for rules in {*versions.values(), *new.values()} for policy in rules.policies}
    services = await fetch_services(session) if any(each.services for each in policies) else {}
    before, after = (
        FlowEvaluator(
            (), enforcement_among(parsed.values()).unaudited(Options(cluster=session.cluster)), services, hosts=rules
        )
        for parsed, rules in ((stored, {str(each.node): versions[each.enforced] for each in affected}), (changed, new))
    )

    def find_cut(flows: Sequence[RecordedFlow], unit: str, ends: NodeEnds | None = None) -> list[str]:
        found = compare([each for each in merge_flows(flows) if each.passed], before, after, ends)
        partly = (each for each in found.uncertain if each.uncertainty.startswith(PARTLY_DENIED))
        totals = Counter[tuple[str, str]]()  # a peer has other labels under each set of policies
        for each in (*found.newly_denied, *partly):
            totals[_describe(each)] += each.count
        return [f"{flow} ({count(total, unit)}): {cause}" for (flow, cause), total in totals.most_common()]

    recorded, nodes = await _fetch_recorded(session, affected), await fetch_nodes(session)
    firewalls = await inspect_hosts(session, _interleave(new))
    opened = await connections_as_flows(session, firewalls, hosts=hosts, nodes=nodes, recorded=recorded)
    recorded = [each for each in recorded if not _is_guarded(each, firewalls.get(NodeName(each.node)))]
    edited = (parsed[each.key] for each in changes for parsed in (stored, changed) if each.key in parsed)
    manual = any(each.policy.host_specs and is_manual(each.document) for each in edited)
    return HostCuts(
        len(new), find_cut(opened, "connection"), find_cut(recorded, "time", NodeEnds(nodes, policies)), manual
    )


def _is_guarded(flow: RecordedFlow, firewall: HostFirewall | None) -> bool:
    """Return True for a query to a guarded resolver, or a flow that is older than its guard."""
    guards, protocol = firewall.guards if firewall else (), protocol_number(flow.protocol)
    address = flow.source.address or flow.destination.address
    return bool(
        find_guard(guards, egress=flow.egress, protocol=protocol, port=flow.port, address=address, classes=set())
    )


def _with_changes(stored: Mapping[str, ParsedPolicy], changes: Sequence[PolicyChange]) -> dict[str, ParsedPolicy]:
    changed = dict(stored)
    for change in changes:
        changed.pop(change.key, None)
        if change.after:
            kind, namespace, name = change.key.split("/", 2)
            changed[change.key] = load_policy(PolicyObject(kind, namespace, name, change.after))
    return changed


def _rules_by_node(parsed: Mapping[str, ParsedPolicy], hosts: Sequence[Host]) -> dict[str, HostRules]:
    enforcement = enforcement_among(parsed.values())
    policies = (each.policy for _, each in sorted(parsed.items()))
    selector = RuleSelector(policies, enforcement.mode, audit=enforcement.audit)
    return {each.node: selector.select(each.labels) for each in hosts if each.labels is not None}


def _is_new(rules: HostRules, old: HostRules) -> bool:
    return bool(rules.policies) and (rules.policies, rules.audit) != (old.policies, old.audit)


def _interleave(rules: Mapping[str, HostRules]) -> list[NodeName]:
    """Order nodes so that the first few have as many different rules as possible."""
    groups: dict[HostRules, list[NodeName]] = {}
    for node, own in rules.items():
        groups.setdefault(own, []).append(NodeName(node))
    return [node for row in zip_longest(*groups.values()) for node in row if node]


async def _fetch_version(session: Session, number: Identity) -> HostRules:
    if not number:
        return HostRules()
    pages = [await session.call(POLICY_HOST_VERSION, GetHostVersion(number))]
    while pages[-1].next:
        pages.append(await session.call(POLICY_HOST_VERSION, GetHostVersion(number, pages[-1].next)))
    return HostRules(read_version([part for page in pages for part in page.parts]), pages[0].audit)


async def _fetch_recorded(session: Session, hosts: Sequence[Host]) -> list[RecordedFlow]:
    if not await session.try_lookup("the recorded flows of nodes", session.call(RECORDER_FLOWS, ListFlows(limit=1))):
        return []
    names = {each.node for each in hosts}
    flows = await fetch_flows(session, ListFlows(with_queries=True, only_nodes=True), quietly=True)
    if unrecorded := sorted(names - {each.node for each in flows}):
        inform(f"no flows are recorded for {join_few(unrecorded)}; a node records only while it has a host policy")
    return [each for each in flows if each.node in names]


def _describe(change: FlowChange) -> tuple[str, str]:
    """Return a flow, and why it is denied."""
    rules = [f"{policy_name(each.policy)} {each.rule}" for each in change.rules]
    cause = f"denied by {join_few(rules)}" if rules else change.uncertainty or "no rule allows it"
    destination = with_names(change.destination, change.destination_names, change.query)
    return f"{change.source} -> {destination} {change.port}/{change.protocol}", cause


# Converts the open connections of nodes to recorded flows, so that policies can be evaluated.


class _Owner(NamedTuple):
    """The pod, node or external machine that has an address."""

    peer: RecordedPeer
    classes: frozenset[PeerClass] = frozenset()
    node: str = ""


async def connections_as_flows(
    session: Session,
    firewalls: Mapping[NodeName, HostFirewall],
    *,
    hosts: Sequence[Host],
    nodes: ClusterNodes,
    recorded: Iterable[RecordedFlow],
) -> list[RecordedFlow]:
    """Return a flow for each peer and port with open connections that are not guarded.

    Args:
        recorded: Flows from which the DNS names of destinations are taken.
    """
    remote = {each.remote_address for firewall in firewalls.values() for each in firewall.connections}
    labels = {each.node: each.labels or {} for each in hosts}
    owners = dict(_find_nodes(remote, nodes, labels))
    owners |= await _find_pods(session, sorted(remote - owners.keys()))
    for address in remote - owners.keys():
        server = (Reserved.KUBE_APISERVER.label,) if str(ip_network(address)) in nodes.api_servers else ()
        owners[address] = _Owner(RecordedPeer((*server, Reserved.WORLD.label), address=address))
    names = {
        (each.node, each.destination.address): each.destination.names for each in recorded if each.destination.names
    }
    flows = []
    for node, firewall in sorted(firewalls.items()):
        host = RecordedPeer((Reserved.HOST.label,), node=node, node_labels=tuple(sorted(labels[node].items())))
        for (peer, egress, protocol, port), number in Counter(_unguarded(node, firewall, owners)).items():
            ends = (host, replace(peer, names=names.get((node, peer.address), ()))) if egress else (peer, host)
            flows.append(
                RecordedFlow(*ends, protocol_name(protocol), port, PolicyVerdict.ALLOWED, egress, count=number)
            )
    return flows


def _unguarded(
    node: str, firewall: HostFirewall, owners: Mapping[str, _Owner]
) -> Iterator[tuple[RecordedPeer, bool, int, int]]:
    for each in firewall.connections:
        address, port = each.remote_address, each.remote_port if each.egress else each.local_port
        peer, classes, place = owners[address]
        if address in firewall.addresses or (place == node and PeerClass.NODES in classes):
            continue
        if place == node:
            classes |= {PeerClass.LOCAL_PODS}
        if not find_guard(
            firewall.guards, egress=each.egress, protocol=each.protocol, port=port, address=address, classes=classes
        ):
            yield peer, each.egress, each.protocol, port


def _find_nodes(
    addresses: Collection[str], nodes: ClusterNodes, labels: Mapping[NodeName, Mapping[str, str]]
) -> Iterator[tuple[str, _Owner]]:
    for node in nodes.rows:
        for address in filter(addresses.__contains__, addresses_of(node)):
            own = [
                Reserved.REMOTE_NODE.label,
                *(f"{NODE}:{key}={value}" for key, value in labels.get(node.name, {}).items()),
            ]
            if str(ip_network(address)) in nodes.api_servers:
                own.append(Reserved.KUBE_APISERVER.label)
            if nodes.cidrs_match_nodes:
                own.append(str(cidr_label(ip_network(address))))
            yield address, _Owner(RecordedPeer(tuple(sorted(own)), node.name), frozenset({PeerClass.NODES}), node.name)


async def _find_pods(session: Session, addresses: Sequence[str]) -> dict[str, _Owner]:
    owners: dict[str, _Owner] = {}
    for first in range(0, len(addresses), LOCATED_ADDRESSES):
        located = await session.call(IDENTITY_LOCATE, LocatePods(tuple(addresses[first : first + LOCATED_ADDRESSES])))
        for row in located.endpoints:
            labels = located.labels.get(row.identity, (Reserved.POD.label,))
            peer = RecordedPeer(labels, f"{row.namespace}/{row.name}", ports=row.named_ports)
            owners |= dict.fromkeys((row.ipv4, row.ipv6), _Owner(peer, frozenset({PeerClass.PODS}), row.node))
    return owners
