"""Computes the tables ``egress`` and ``egress-nodes``, and the policies' conditions. No I/O.

A changed node is matched against each distinct node selector, and a new selector against each node.
A policy's row changes only with the policy or with one of its gateways.
"""

import zlib
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple, cast

from msgspec import Struct
from msgspec.json import decode, encode
from msgspec.structs import replace

from cilia.contracts.announcements import Condition, selects
from cilia.contracts.egress import EgressNode, EgressPolicy, EgressPolicySpec, GatewayGroup, GatewayNode
from cilia.contracts.names import display_key
from cilia.contracts.node_labels import NodeLabels, selectable_labels
from cilia.contracts.service_objects import ServiceObject
from cilia.contracts.tables import Node
from cilia.model.allocation.index import assign
from cilia.model.egress.gateways import choose_nodes, with_nodes
from cilia.runtime.concurrency.time_slice import Steps
from cilia.store.kvstore import Event
from services.loadbalancer.tables.cache import Cache
from services.loadbalancer.tables.hooks import FeatureTables

KEY_PREFIX: Final = f"{EgressPolicySpec.kind}//"
PENDING: Final = Condition("Ready", False, "Pending", "its gateways have not confirmed it yet")


def egress_spec(found: ServiceObject | None) -> EgressPolicySpec | None:
    """Return an object's spec if it is an egress gateway policy."""
    spec = cast(object, found and found.spec)
    return spec if isinstance(spec, EgressPolicySpec) else None


class PolicyReport(Struct, frozen=True):
    """The conditions that the leader has found for one version of a policy."""

    digest: int
    conditions: tuple[Condition, ...]


class ChangedRows(NamedTuple):
    """Rows that changed; None marks a removed row."""

    policies: dict[str, EgressPolicy | None]
    nodes: dict[str, EgressNode | None]
    conditions: dict[str, tuple[Condition, ...] | None]


class EgressTables(FeatureTables):
    """The setters mark data as outdated, and ``recompute`` brings the rows up to date.

    Attributes:
        is_enabled: The component's setting.
        is_used: The feature is on here or on a node, or a policy exists. Until then, no row does.
        parsed, rows: The policies by name, without and with their nodes.
        matching: The nodes that each node selector of a policy matches.
        disabled_nodes: The nodes whose agents enforce no egress gateway policies.
    """

    def __init__(self, cache: Cache, *, is_enabled: bool) -> None:
        self.reports_prefix = cache.keys.loadbalancer + "egress-reports/"
        super().__init__({self.reports_prefix: self._apply_report})
        self.is_enabled = self.is_used = is_enabled
        self.parsed: dict[str, EgressPolicy] = {}
        self.rows: dict[str, EgressPolicy] = {}
        self.digests: dict[str, int] = {}
        self.reports: dict[str, PolicyReport] = {}
        self.matching: dict[str, set[str]] = {}
        self.disabled_nodes: set[str] = set()
        self.node_rows: dict[str, EgressNode] = {}
        self._cache, self._catalog = cache, cache.catalog
        self._nodes: dict[str, Node] = {}
        self._labels: dict[str, NodeLabels] = {}
        self._gateways: dict[str, tuple[GatewayNode, ...]] = {}
        self._conflicts: dict[str, str] = {}
        """Floating addresses that have another use, each with a description of it."""
        self._outdated_nodes: set[str] = set()
        self._outdated_policies: set[str] = set()

    def set_node(self, name: str, node: Node | None) -> None:
        """Record a changed node. One that runs Cilium has no agent, and does not count."""
        old, node = self._nodes.get(name), None if node and node.runs_cilium else node
        assign(self._nodes, name, node)
        (self.disabled_nodes.add if node and not node.has_egress_gateway else self.disabled_nodes.discard)(name)
        if node and node.has_egress_gateway:
            self._start()
        if self.is_used and _relevant_fields(old) != _relevant_fields(node):
            self._outdated_nodes.add(name)

    def set_labels(self, name: str, labels: NodeLabels | None) -> None:
        """Record the changed labels of a Kubernetes Node."""
        assign(self._labels, name, labels)
        if self.is_used:
            self._outdated_nodes.add(name)

    def _apply_report(self, name: str, event: Event) -> None:
        """Record what the leader has found out about a policy."""
        assign(self.reports, name, self._cache.read(event, partial(decode, type=PolicyReport)))
        self._outdated_policies.add(name)

    def on_object_change(self, key: str) -> None:
        """Record that an object of the catalog has changed."""
        if not key.startswith(KEY_PREFIX):
            return
        name, spec = key.removeprefix(KEY_PREFIX), egress_spec(self._catalog.objects.get(key))
        policy = spec.policy if spec else None
        if key in self._catalog.damaged:
            policy = EgressPolicy(name, unknown=f"{display_key(key)} cannot be read; apply it again, or delete it")
        assign(self.parsed, name, policy)
        assign(self.digests, name, zlib.crc32(encode(policy)) if policy else None)
        self._outdated_policies.add(name)
        self._start()

    def find_conflicts(self, owner_of: Callable[[str], str]) -> Steps[None]:
        """Suspend each group whose floating address a node or a pod pool has taken since."""
        found = {}
        for policy in self.parsed.values():
            for address in (each for group in policy.groups if group.is_floating for each in group.addresses):
                if owner := owner_of(address):
                    found[address] = f"the floating address {address} belongs to {owner}"
            yield
        if found != self._conflicts:
            self._conflicts = found
            self._outdated_policies.update(self.parsed)

    def _suspend_on_conflict(self, group: GatewayGroup) -> GatewayGroup:
        conflict = next(filter(None, map(self._conflicts.get, group.addresses)), "")
        return replace(group, nodes=(), conflict=conflict) if conflict and group.is_floating else group

    def _start(self) -> None:
        if not self.is_used:
            self.is_used = True
            self._outdated_nodes.update(self._nodes)

    def recompute(self) -> Steps[ChangedRows]:
        """Bring the rows up to date."""
        changed, affected = ChangedRows({}, {}, {}), set[str]()
        for name in self._outdated_nodes:
            affected |= self._derive_node(name, changed)
            yield
        if self._outdated_policies:
            yield from self._match_new_selectors()
        for selector in affected:
            self._gateways.pop(selector, None)
        for name, policy in self.parsed.items() if affected else ():
            if any(group.node_selector in affected for group in policy.groups):
                self._outdated_policies.add(name)
        for name in self._outdated_policies:
            self._derive_policy(name, changed)
            yield
        self._outdated_nodes, self._outdated_policies = set(), set()
        return changed

    def _derive_node(self, name: str, changed: ChangedRows) -> set[str]:
        """Update a node's row, and return the selectors that match or matched the node."""
        labels = selectable_labels(self._nodes[name], self._labels.get(name)) if name in self._nodes else None
        if (row := None if labels is None else EgressNode(labels)) != self.node_rows.get(name):
            assign(self.node_rows, name, row)
            changed.nodes[name] = row
        affected = set[str]()
        for selector, nodes in self.matching.items():
            if (matches := labels is not None and selects(selector, labels)) or name in nodes:
                (nodes.add if matches else nodes.discard)(name)
                affected.add(selector)
        return affected

    def _match_new_selectors(self) -> Steps[None]:
        wanted = {group.node_selector for policy in self.parsed.values() for group in policy.groups}
        wanted |= {each.nodes for policy in self.parsed.values() for each in policy.selectors if each.nodes}
        for selector in self.matching.keys() - wanted:
            del self.matching[selector]
            self._gateways.pop(selector, None)
        for selector in wanted - self.matching.keys():
            self.matching[selector] = {name for name, row in self.node_rows.items() if selects(selector, row.labels)}
            yield

    def _gateways_of(self, selector: str) -> tuple[GatewayNode, ...]:
        if selector not in self._gateways:
            self._gateways[selector] = choose_nodes(self._nodes[name] for name in self.matching[selector])
        return self._gateways[selector]

    def _derive_policy(self, name: str, changed: ChangedRows) -> None:
        row, conditions, key = None, None, KEY_PREFIX + name
        if name in self.parsed:
            row, report = with_nodes(self.parsed[name], self._gateways_of), self.reports.get(name)
            row = replace(row, groups=tuple(map(self._suspend_on_conflict, row.groups)))
            conditions = report.conditions if report and report.digest == self.digests[name] else (PENDING,)
        if row != self.rows.get(name):
            assign(self.rows, name, row)
            changed.policies[name] = row
        if conditions != self.conditions.get(key):
            assign(self.conditions, key, conditions)
            changed.conditions[key] = conditions


def _relevant_fields(node: Node | None) -> object:
    return node and (node.ipv4, node.labels, node.in_kubernetes, node.draining, node.is_cordoned)
