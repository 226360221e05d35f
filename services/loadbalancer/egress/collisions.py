"""Keeps floating egress addresses apart from all other addresses of the cluster.

A gateway attracts every packet for a floating address, so the address can have no other use. It
must also be outside all LoadBalancer pools. Otherwise a Service could take it while the objects
are imported again after a loss of etcd.
"""

from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from cilia.contracts.egress import EgressPolicy, EgressPolicySpec, GatewayGroup
from cilia.contracts.service_objects import PoolSpec
from cilia.model.allocation.catalog import key_of, pool_with
from cilia.model.allocation.draft import Draft
from cilia.model.allocation.errors import ValueTaken
from cilia.model.allocation.records import Claim
from cilia.model.balancing.egress import ANNOUNCE, IPV6
from cilia.runtime.concurrency.time_slice import Steps
from services.loadbalancer.egress.derivation import KEY_PREFIX, EgressTables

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


def check_egress_addresses(tables: EgressTables, draft: Draft, changed: Mapping[str, object]) -> Steps[None]:
    """Check a change, after its Services have their addresses.

    Raises:
        ValueTaken: A floating address would have another use. The error names the changed object.
    """
    if not (draft.allocations or any(isinstance(spec, EgressPolicySpec | PoolSpec) for spec in changed.values())):
        return
    first_users: dict[str, EgressAddress] = {}
    for each in list_egress_addresses(tables, changed):
        first = first_users.setdefault(each.address, each)
        if each.key in changed:
            _check_policy(draft, each, first)
        elif each.group.is_floating:
            _check_newcomers(draft, changed, each)
        yield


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
