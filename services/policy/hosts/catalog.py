"""Computes the host version that each node needs, from the stored policies. No I/O."""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Set
from functools import cache, cached_property
from typing import Final, NamedTuple

from cilia.contracts.host_policy import Part
from cilia.contracts.ids import NodeName
from cilia.contracts.kinds import kind_of
from cilia.contracts.tables import PolicyObject
from cilia.model.policy.engine.hosts import depends_on_group, group_selectors
from cilia.model.policy.engine.options import Mode
from cilia.model.policy.engine.rules import Selector
from cilia.model.policy.language.enforcement import ENFORCEMENT
from cilia.model.policy.language.parse import CCNP, CIDR_GROUP, enforcement_among
from cilia.model.policy.stored.host_versions import freeze_part, select_specs
from cilia.model.policy.stored.recovery import load_policy
from cilia.runtime.concurrency.time_slice import Steps
from services.policy.hosts.node_index import NodeIndex
from services.policy.hosts.records import Version

HOST_KINDS: Final = (CCNP, CIDR_GROUP, ENFORCEMENT)
"""The kinds of the objects that versions depend on."""
OPEN: Final = Version()
_Selection = tuple[tuple[str, tuple[int, ...]], ...]
"""Policy keys, each with the indexes of the host specs that select a node."""


class _Copy(NamedTuple):
    part: Part
    row: PolicyObject
    groups: set[Selector]


class Source:
    """A stored object, and the copies of it that versions have needed."""

    def __init__(self, row: PolicyObject) -> None:
        self.parsed = load_policy(row)
        self.host_specs = () if self.parsed.policy.shadow else self.parsed.policy.host_specs
        self.copies: dict[tuple[int, ...], _Copy] = {}

    def copy(self, indexes: tuple[int, ...]) -> _Copy:
        """Return the copy with some host specs, or that of a CIDR group."""
        if indexes not in self.copies:
            frozen, specs = freeze_part(self.parsed, indexes), select_specs(self.parsed.policy, indexes).specs
            self.copies[indexes] = _Copy(frozen.reference, frozen.row, group_selectors(specs))
        return self.copies[indexes]


class Catalog:
    """An immutable set of host policies, with the CIDR groups and the enforcement mode."""

    def __init__(self, sources: Mapping[str, Source] | None = None) -> None:
        self.sources = dict(sorted((sources or {}).items()))
        self._enforcement = enforcement_among(each.parsed for each in self.sources.values())
        self._groups = {key: group for key, each in self.sources.items() if (group := each.parsed.policy.group)}

    @cached_property
    def policies(self) -> dict[str, Source]:
        """The policies that are enforced on the nodes that they select."""
        is_off = self._enforcement.mode is Mode.NEVER
        return {key: each for key, each in self.sources.items() if each.host_specs and not is_off}

    @cached_property
    def damaged(self) -> set[str]:
        """The keys of the objects that may have had host specs, but cannot be read."""
        return {key for key, each in self.sources.items() if each.parsed.problem and not each.parsed.policy.host_specs}

    def is_affected_by(self, changes: Mapping[str, PolicyObject | None]) -> bool:
        """Return True if a change of objects may change a version. This parses nothing."""
        return any(key in self.sources or (row and _is_source(key, row)) for key, row in changes.items())

    def changed(self, changes: Mapping[str, PolicyObject | None]) -> "Catalog":
        """Return the catalog after a change of objects. Parsing them may take seconds."""
        kept = {key: each for key, each in self.sources.items() if key not in changes}
        return Catalog(kept | {key: Source(row) for key, row in changes.items() if row and _is_source(key, row)})

    def document(self, part: Part) -> PolicyObject:
        """Return the copy that a part of one of this catalog's versions refers to."""
        return next(each.row for each in self.sources[part.key].copies.values() if each.part == part)

    def versions_of(self, index: NodeIndex, nodes: Set[NodeName]) -> Steps[dict[NodeName, Version]]:
        """Return the versions of some nodes, except where they depend on unknown labels."""
        selected = defaultdict[NodeName, dict[str, tuple[int, ...]]](dict)
        for key, source in self.policies.items():
            for place, spec in enumerate(source.host_specs):
                for node in index.select(spec.subject, nodes):
                    selected[node][key] = *selected[node].get(key, ()), place
                yield
        build, versions = cache(self._build), dict[NodeName, Version]()
        for node in nodes:
            if node in index.labels or not self.policies:
                versions[node] = build(tuple(selected[node].items()))
            yield
        return versions

    def _build(self, selection: _Selection) -> Version:
        copies = [self.sources[key].copy(indexes) for key, indexes in selection]
        groups = [
            self.sources[key].copy(()) for key in self._groups_of(peer for each in copies for peer in each.groups)
        ]
        return Version(tuple(each.part for each in copies + groups), self._enforcement.audit) if copies else OPEN

    def _groups_of(self, peers: Iterable[Selector]) -> list[str]:
        return sorted({key for peer in peers for key, group in self._groups.items() if depends_on_group(peer, group)})


def _is_source(key: str, row: PolicyObject) -> bool:
    if kind_of(key) == CCNP:
        return '"nodeSelector"' in row.document or '"endpointSelector"' not in row.document
    return kind_of(key) in HOST_KINDS
