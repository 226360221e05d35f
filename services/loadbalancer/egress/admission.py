"""Checks a change of egress gateway policies against the cluster. No I/O.

A gateway attracts every packet for a floating address, so the address can have no other use. It
must also be outside all LoadBalancer pools. Otherwise a Service could take it while the objects
are imported again after a loss of etcd.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from cilia.contracts.announcements import selects
from cilia.contracts.egress import (
    MAX_GROUP_NODES,
    MAX_GROUPS,
    MAX_PREFIXES,
    EgressPolicy,
    EgressPolicySpec,
    GatewayGroup,
)
from cilia.contracts.names import display_key
from cilia.contracts.service_objects import PoolSpec
from cilia.model.allocation.catalog import key_of, pool_with
from cilia.model.allocation.draft import Draft
from cilia.model.allocation.errors import BadObject, NoCapacity, ValueTaken
from cilia.model.allocation.records import Claim
from cilia.model.balancing.egress import ANNOUNCE, IPV6
from cilia.runtime.concurrency.time_slice import Steps
from cilia.runtime.net.spans import Span
from services.loadbalancer.changes.warnings import MAX_WARNINGS
from services.loadbalancer.egress.conditions import SETTING, describe_disabled
from services.loadbalancer.egress.derivation import KEY_PREFIX, EgressTables, egress_spec
from services.loadbalancer.tables.hooks import Admission, Changed, Desired

IPV6_FIELD: Final = f"metadata.annotations[{IPV6}]"


class EgressAddress(NamedTuple):
    """An address that one gateway entry of a policy names."""

    address: str
    policy: EgressPolicy
    group: GatewayGroup

    @property
    def key(self) -> str:
        """The key of the policy's object."""
        return KEY_PREFIX + self.policy.name

    @property
    def user(self) -> str:
        """The policy, as messages name it."""
        return f"{EgressPolicySpec.kind} {self.policy.name}"

    def refuse(self, reason: str) -> ValueTaken:
        """Return the error that rejects the policy because of this address."""
        groups = self.policy.groups
        entry = f"egressGateways[{groups.index(self.group)}]" if len(groups) > 1 else "egressGateway"
        return ValueTaken(
            self.key, IPV6_FIELD if ":" in self.address else f"spec.{entry}.egressIP", self.address, reason
        )


def list_egress_addresses(tables: EgressTables, changed: Mapping[str, object]) -> Iterator[EgressAddress]:
    """Yield the addresses of all policies after a change. Unchanged policies come first."""
    kept = (policy for name, policy in tables.parsed.items() if KEY_PREFIX + name not in changed)
    for policy in (*kept, *(spec.policy for spec in changed.values() if isinstance(spec, EgressPolicySpec))):
        yield from (EgressAddress(each, policy, group) for group in policy.groups for each in group.addresses)


class EgressAdmission(Admission):
    """The checks of a change that concern egress gateway policies."""

    def __init__(self, tables: EgressTables) -> None:
        self._tables = tables

    def require_enabled(self, keys: Iterable[str]) -> None:
        """Raise BadObject if a change writes an egress gateway policy while the feature is off."""
        for key in () if self._tables.is_enabled else keys:
            if key.startswith(KEY_PREFIX):
                reason = f"needs the setting {SETTING} in the loadbalancer component and in all agents"
                raise BadObject(key, "kind", EgressPolicySpec.kind, reason)

    def check_addresses(self, draft: Draft, changed: Changed) -> Steps[None]:
        """Check a change, after its Services have their addresses.

        Raises:
            ValueTaken: A floating address would have another use. It names the changed object.
        """
        if not (draft.allocations or any(isinstance(spec, EgressPolicySpec | PoolSpec) for spec in changed.values())):
            return
        first_users: dict[str, EgressAddress] = {}
        for each in list_egress_addresses(self._tables, changed):
            first = first_users.setdefault(each.address, each)
            if each.key in changed:
                _check_policy(draft, each, first)
            elif each.group.is_floating:
                _check_newcomers(draft, changed, each)
            yield

    def list_reserved(self, changed: Changed) -> Iterator[tuple[str, Span]]:
        for each in list_egress_addresses(self._tables, changed):
            if each.group.is_floating:
                yield f"the floating address {each.address} of {each.user}", Span.of(each.address)

    def admit(self, desired: Desired, author: str) -> Steps[tuple[str, ...]]:
        """Return the warnings about the policies of a change.

        Raises:
            BadObject: The policies exceed a limit, or two groups have the same ID.
        """
        written = {key: spec.policy for key, each in desired.items() if (spec := egress_spec(each))}
        if not written:
            return ()
        kept = [each for name, each in self._tables.parsed.items() if KEY_PREFIX + name not in desired]
        owners = {group.id: each.name for each in kept for group in each.groups}
        prefixes = sum(len(each.destinations) + len(each.excluded) for each in kept)
        warnings = [describe_disabled(self._tables.disabled_nodes)]
        for key, policy in written.items():
            for group in policy.groups:
                if (owner := owners.setdefault(group.id, policy.name)) != policy.name:
                    raise ValueTaken(
                        key, "metadata.name", policy.name, f"has the same hash as {owner}; use another name"
                    )
            prefixes += len(policy.destinations) + len(policy.excluded)
            for field, noun, count, most in (
                ("spec.egressGateways", "gateway entries", len(owners), MAX_GROUPS),
                ("spec.destinationCIDRs", "CIDRs", prefixes, MAX_PREFIXES),
            ):
                if count > most:
                    raise NoCapacity(
                        key, field, count, f"{noun} would be stored; the limit for all policies is {most:,}"
                    )
            for text in _find_warnings(self._tables, policy):
                warnings.append(text and f"{display_key(key)}: {text}")
                yield
        return tuple(filter(None, warnings))[:MAX_WARNINGS]


def _find_warnings(tables: EgressTables, policy: EgressPolicy) -> Iterator[str]:
    """Yield warnings. An empty string follows each pass over the nodes."""
    selectors = dict.fromkeys(group.node_selector for group in policy.groups)
    effect = "the selected packets are dropped" if len(selectors) == 1 else "that entry has no gateway"
    for selector in selectors:
        count = sum(selects(selector, row.labels) for row in tables.node_rows.values())
        if not count:
            yield f"no node matches {selector!r}, so {effect}"
        elif count > MAX_GROUP_NODES:
            yield f"{count:,} nodes match {selector!r}; only the first {MAX_GROUP_NODES} by name are gateways"
        yield ""


def _check_policy(draft: Draft, own: EgressAddress, first: EgressAddress) -> None:
    is_alike = (own.group.announce, own.group.node_selector) == (first.group.announce, first.group.node_selector)
    if (own.group.is_floating or first.group.is_floating) and not is_alike:
        raise own.refuse(f"is used by {first.user}; to share it, use the same nodeSelector and {ANNOUNCE}")
    if not own.group.is_floating:
        return
    owner = draft.networks.owner_of(own.address)
    if holders := draft.holders(Claim(own.address)):
        owner = f"Service {min(holders)}"
    elif pool := pool_with(draft.pools.values(), own.address):
        owner = f"LoadBalancer pool {pool.spec.name}"
    if owner:
        raise own.refuse(f"belongs to {owner}; a floating egress address must have no other use")


def _check_newcomers(draft: Draft, changed: Mapping[str, object], stored: EgressAddress) -> None:
    address, reason = stored.address, f"is the floating address of {stored.user}"
    if (pool := pool_with(draft.pools.values(), address)) and pool.spec.key in changed:
        raise ValueTaken(pool.spec.key, "spec.blocks", address, reason)
    for name in draft.holders(Claim(address)):
        if key_of(name) in changed and (held := draft.allocation(name)):
            fields = dict.fromkeys(held.service.external_ips, "spec.externalIPs")
            fields |= dict.fromkeys(held.service.cluster_ips, "spec.clusterIPs")
            raise ValueTaken(key_of(name), fields.get(address, "status.loadBalancer"), address, reason)
