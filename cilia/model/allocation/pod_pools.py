"""Converts a CiliumPodIPPool into the address pools from which nodes get pod addresses. No I/O.

The ipam component stores the result in the table ``pools``. The loadbalancer component, which
stores the CiliumPodIPPool, runs the same conversion to reject an unusable object and to report the
object's status.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from cilia.contracts.label_selectors import LabelSelector
from cilia.contracts.mesh import Membership
from cilia.contracts.pod_pools import PodPoolSpec
from cilia.contracts.tables import Pool, PoolBinding
from cilia.runtime.net.spans import Span, family_of, int_to_ip

IPV6_SUFFIX: Final = "_v6"
"""Follows an object's name in the key of its IPv6 row. An object's name has no underscore."""


class PoolConflict(Exception):
    """A pod pool cannot be applied. ``reason`` completes a sentence that starts with the value."""

    def __init__(self, field: str, value: object, reason: str) -> None:
        super().__init__(f"{field}: {value} {reason}")
        self.field, self.value, self.reason = field, value, reason


@dataclass(frozen=True, slots=True)
class AddressSpace:
    """The addresses that are in use.

    Attributes:
        of_nodes: Lists each node's blocks and own addresses. It is only called for a changed pool.
    """

    pools: Mapping[str, Pool]
    of_nodes: Callable[[], Iterable[tuple[str, Span]]]
    remotes: Iterable[Membership]

    def changes_for(self, name: str, spec: PodPoolSpec | None) -> dict[str, Pool | None]:
        """Return the rows to write, or to delete (None), for an object or its deletion.

        Raises:
            PoolConflict: The object overlaps other addresses, or drops a block that a node holds.
        """
        rows = dict[str, Pool | None](self._row_for(spec, family) for family in spec.families) if spec else {}
        for key, row in self.pools.items():
            if key not in rows and row.binding and row.binding.name == name:
                rows[key] = self._unbind_row(row, row.binding)
        return {key: row for key, row in rows.items() if row != self.pools.get(key)}

    def _unbind_row(self, row: Pool, binding: PoolBinding) -> Pool | None:
        if binding.is_configured:
            return replace(row, binding=None)
        return replace(row, binding=replace(binding, is_retired=True)) if any(self._blocks_of(row)) else None

    def _row_for(self, spec: PodPoolSpec, family: Pool) -> tuple[str, Pool]:
        version = family_of(family.cidr)
        field, key = f"spec.ipv{version}", spec.name + IPV6_SUFFIX * (version == 6)
        labels = tuple(sorted(spec.labels.items()))
        binding = PoolBinding(spec.name, labels, spec.pod_selector, spec.namespace_selector)
        for other, row in self.pools.items():
            is_same = (set(row.cidrs), row.block_prefix) == (set(family.cidrs), family.block_prefix)
            if is_same and row.is_configured and (row.binding or binding).name == spec.name:
                if missing := set(family.reserved).difference(row.reserved):
                    reason = f"is in pool {other} of the ipam component's settings; add it to the setting 'reserved'"
                    raise PoolConflict(f"{field}.pool", min(missing), reason)
                return other, replace(row, binding=replace(binding, is_configured=True))
        old = self.pools.get(key)
        if old and old.is_configured:
            networks = f"{', '.join(old.cidrs)} and maskSize {old.block_prefix}"
            reason = f"is a pool in the ipam component's settings, with {networks}; use those values or another name"
            raise PoolConflict("metadata.name", key, reason)
        if old is None or (old.cidrs, old.block_prefix) != (family.cidrs, family.block_prefix):
            self.check_vacant(key, family, f"{field}.cidrs")
            if old:
                self._check_blocks_stay(old, family, field)
        return key, replace(family, binding=binding)

    def check_vacant(self, key: str, family: Pool, field: str) -> None:
        """Raise PoolConflict if the pool with this key would overlap addresses that are in use."""
        spans = {cidr: Span.of(cidr) for cidr in family.cidrs}
        for user, used in self._address_users(key):
            for cidr, span in spans.items():
                if span.overlaps(used):
                    raise PoolConflict(field, cidr, f"overlaps {user} at {int_to_ip(max(span.first, used.first))}")

    def _address_users(self, key: str) -> Iterator[tuple[str, Span]]:
        """Yield the users of all addresses that the pool with this key does not have already."""
        for other, row in self.pools.items():
            yield from ((f"pod pool {other}", Span.of(cidr)) for cidr in row.cidrs if other != key)
        for remote in self.remotes:
            networks = (*remote.pod_networks, *remote.node_networks)
            yield from ((f"the remote cluster {remote.name}", Span.of(cidr)) for cidr in networks)
        own = [*map(Span.of, self.pools[key].cidrs)] if key in self.pools else []
        yield from ((f"node {node}", span) for node, span in self.of_nodes() if not any(map(span.overlaps, own)))

    def _check_blocks_stay(self, old: Pool, new: Pool, field: str) -> None:
        spans = [*map(Span.of, new.cidrs)]
        for node, block in self._blocks_of(old):
            cidr = f"{int_to_ip(block.first)}/{old.block_prefix}"
            advice = "a node releases an address block ten minutes after the block's last pod is deleted"
            if old.block_prefix != new.block_prefix:
                raise PoolConflict(
                    f"{field}.maskSize",
                    new.block_prefix,
                    f"does not fit the address block {cidr} of node {node}; {advice}",
                )
            if not any(map(block.overlaps, spans)):
                raise PoolConflict(f"{field}.cidrs", cidr, f"must stay in the pool while node {node} has it; {advice}")

    def _blocks_of(self, row: Pool) -> Iterator[tuple[str, Span]]:
        spans = [*map(Span.of, row.cidrs)]
        return (
            (node, span) for node, span in self.of_nodes() if span.first < span.last and any(map(span.overlaps, spans))
        )


def check_stored(spec: PodPoolSpec) -> None:
    """Check an object that was read from etcd.

    Raises:
        ValueError: A network or a selector is not valid.
    """
    for family in spec.families:
        for cidr in (*family.cidrs, *family.reserved):
            Span.of(cidr)
    for selector in filter(None, (spec.pod_selector, spec.namespace_selector)):
        LabelSelector.parse(selector)
