"""Combines the shared layer and a subject's own layer into policy map entries. No I/O.

Agents run this. It passes the specs of both layers to the engine's :class:`~.groups.Group`, so the
result equals the rows of the flat form. See :mod:`cilia.contracts.shared_rules`.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import cached_property, lru_cache
from itertools import starmap
from typing import Final

from msgspec import DecodeError, msgpack

from cilia.contracts.ids import Identity
from cilia.contracts.shared_rules import (
    RULES_REFERENCE,
    SHARED_RULES,
    Enforcement,
    LayeredSubject,
    LayerSpec,
    Membership,
    RowKind,
    digest,
    is_layered,
)
from cilia.contracts.tables import PolicyEntry, PolicyKey
from cilia.manifests.errors import PolicyError
from cilia.model.policy.engine.clusters import LocalScope, cluster_label
from cilia.model.policy.engine.group_keys import GroupKey, build_key
from cilia.model.policy.engine.groups import Group, MergeCache
from cilia.model.policy.engine.peer_classes import HOST, PeerClass
from cilia.model.policy.engine.rules import Clusters
from cilia.model.policy.engine.selectors import ANY_POD, ContainerPort, Peer, Selection, make_peer, selects
from cilia.model.policy.engine.spec_encoding import DecodedSpec, decode_spec

Rows = Mapping[PolicyKey, PolicyEntry]
MAX_CACHED_BYTES: Final = 1024
"""Size up to which a spec's record stays decoded."""
_UNLISTED: Final = Membership()


class _DecodedLayer:
    """A layer's records by digest, and the peers that have each membership."""

    def __init__(self, rows: Rows) -> None:
        self.enforcement: Enforcement | None = None
        self.specs: dict[int, DecodedSpec] = {}
        memberships: dict[int, Membership] = {}
        members, chunks = defaultdict[int, set[Identity]](set), defaultdict[tuple[int, int], dict[int, bytes]](dict)
        for key, entry in rows.items():
            if key.protocol:
                chunks[key.protocol, key.identity][key.port] = entry.source
            elif key.identity != SHARED_RULES:
                members[entry.peer_set].add(key.identity)
        for (kind, number), parts in chunks.items():
            content = b"".join(map(parts.__getitem__, sorted(parts)))
            if digest(content) != number:
                raise ValueError(f"record {number} is incomplete")
            match RowKind(kind):
                case RowKind.SPEC:
                    self.specs[number] = (_read_small_spec if len(content) <= MAX_CACHED_BYTES else _read_spec)(content)
                case RowKind.MEMBERSHIP:
                    memberships[number] = msgpack.decode(content, type=Membership)
                case _:
                    self.enforcement = msgpack.decode(content, type=Enforcement)
        if missing := members.keys() - memberships.keys():
            raise ValueError(f"record {min(missing)} is missing")
        self.members = {memberships[number]: members[number] for number in sorted(members)}


class OwnRules:
    """One state of a subject's shard. It is decoded once for all states of the shared rules."""

    def __init__(self, rows: Rows) -> None:
        self.rows = rows
        self.is_layered = is_layered(rows)

    @cached_property
    def subject(self) -> LayeredSubject:
        """The content of the reference row."""
        with _reading("an identity's rules"):
            return msgpack.decode(self.rows[RULES_REFERENCE].source, type=LayeredSubject)

    @cached_property
    def layer(self) -> _DecodedLayer:
        """The specs and their peers."""
        with _reading("an identity's rules"):
            return _DecodedLayer(self.rows)


@dataclass(frozen=True)
class _View:
    """The part of the shared layer that applies to a subject."""

    specs: Mapping[int, DecodedSpec]
    members: Mapping[Membership, set[Identity]]
    entries: dict[GroupKey, Rows] = field(default_factory=dict)
    """The results for subjects without specs of their own."""

    @cached_property
    def fingerprint(self) -> int:
        return digest(
            msgpack.encode((sorted(self.specs), [(each, sorted(some)) for each, some in self.members.items()]))
        )


class SharedRules:
    """One state of the shard SHARED_RULES.

    Raises:
        PolicyError: Rows are missing or cannot be decoded. All methods raise it too.
    """

    def __init__(self, rows: Rows) -> None:
        with _reading("the shared rules"):
            self._layer = _DecodedLayer(rows)
            if self._layer.enforcement is None:
                raise ValueError("the enforcement mode is missing")
        self._enforcement = self._layer.enforcement
        self._views: dict[tuple[int, ...], _View] = {}
        self._tested = frozenset(
            each for spec in self._layer.specs.values() for _, some in spec.subject for each in some
        )
        self._views_by_labels: dict[frozenset[int], _View] = {}
        self._merges: MergeCache = {}

    def affects(self, own: OwnRules, since: "SharedRules") -> bool:
        """Return False if a subject's rows certainly combine as they did with an earlier state."""
        return own.is_layered and self.fingerprint_for(own.subject) != since.fingerprint_for(own.subject)

    def fingerprint_for(self, subject: LayeredSubject) -> tuple[Enforcement, int]:
        """Return a value that changes with the settings, specs and peers that a subject uses."""
        return self._enforcement, self._view_of(subject).fingerprint

    def combine(self, own: OwnRules) -> Rows:
        """Return a subject's policy map entries. Rows that are complete stay as they are."""
        if not own.is_layered:
            return own.rows
        layer, view = own.layer, self._view_of(own.subject)
        with _reading("an identity's rules"):
            ports = frozenset(starmap(ContainerPort, own.subject.ports))
            specs = [*layer.specs.values(), *view.specs.values()]
            key = build_key(frozenset(each.bound for each in specs), self._enforcement, ports)
            if not layer.specs and (known := view.entries.get(key)) is not None:
                return known
            members = self._classify(specs if key.specs else (), layer.members, view.members)
        group = Group(key, self._merges)
        group.count_peers(members)
        rows = group.rows(members)
        if not layer.specs:
            view.entries[key] = rows
        return rows

    def _view_of(self, subject: LayeredSubject) -> _View:
        labels = self._tested.intersection(subject.labels)
        if (view := self._views_by_labels.get(labels)) is None:
            view = self._views_by_labels[labels] = self._select_view(labels)
        return view

    def _select_view(self, labels: frozenset[int]) -> _View:
        layer = self._layer
        numbers = tuple(number for number, spec in layer.specs.items() if spec.selects(labels))
        if (view := self._views.get(numbers)) is None:
            specs = {number: layer.specs[number] for number in numbers}
            used = {number for spec in specs.values() for number in spec.selections}
            members = {each: some for each, some in layer.members.items() if each.ports or used & {*each.selectors}}
            view = self._views[numbers] = _View(specs, members)
        return view

    def _classify(
        self,
        specs: Collection[DecodedSpec],
        own: Mapping[Membership, set[Identity]],
        shared: Mapping[Membership, set[Identity]],
    ) -> dict[PeerClass, list[Identity]]:
        selections = [each for spec in specs for each in spec.selections.values()]
        numbered = defaultdict[int, list[Selection]](list)
        for selection in selections:
            numbered[selection.number].append(selection)
        of_all_pods = [each for each in selections if ANY_POD in each.members]
        classes: dict[PeerClass, list[Identity]] = {}
        for one, other, members in _intersect(own, shared):
            found = [each for number in one.selectors + other.selectors for each in numbered.get(number, ())]
            if one.is_pod:
                found += of_all_pods
            elif one.cluster:
                any_pod = _unknown_pod(one.cluster, self._enforcement.peer_clusters)
                found += (each for each in selections if selects(each.selector, any_pod))
            if found:
                ports = frozenset(starmap(ContainerPort, one.ports + other.ports))
                peers = PeerClass(frozenset(found), ports, one.is_host, one.is_pod, one.remoteness)
                classes.setdefault(peers, []).extend(members)
        if not any(each.is_host for each in classes):
            classes[PeerClass(frozenset(), frozenset(), is_host=True)] = [HOST]
        return classes


def _intersect(
    own: Mapping[Membership, set[Identity]], shared: Mapping[Membership, set[Identity]]
) -> Iterator[tuple[Membership, Membership, set[Identity]]]:
    """Yield the peers that have each pair of memberships. Only the second may be _UNLISTED."""
    listed, in_both = set[Identity]().union(*own.values()), set[Identity]()
    for membership, members in shared.items():
        if common := members & listed:
            in_both |= common
            yield from ((each, membership, both) for each, some in own.items() if (both := some & common))
        if len(common) < len(members):
            yield membership, _UNLISTED, members - common if common else members
    yield from ((each, _UNLISTED, rest) for each, some in own.items() if (rest := some - in_both))


@lru_cache(maxsize=256)
def _unknown_pod(cluster: str, peer_clusters: str) -> Peer:
    return make_peer(ANY_POD, frozenset({cluster_label(cluster)}), home=LocalScope("", Clusters(peer_clusters)))


def _read_spec(content: bytes) -> DecodedSpec:
    return decode_spec(msgpack.decode(content, type=LayerSpec))


_read_small_spec: Final = lru_cache(maxsize=512)(_read_spec)


@contextmanager
def _reading(what: str) -> Iterator[None]:
    try:
        yield
    except (DecodeError, ValueError, IndexError) as error:
        raise PolicyError(f"cannot read {what}: {error}") from error
