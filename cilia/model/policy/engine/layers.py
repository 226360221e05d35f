"""Lays out unmerged specs and their peers as the rows of a layer of the shared form.

A layer is a kind of group, so the engine tracks its peers and computes its differences in the same
way as for merged entries. See :mod:`cilia.contracts.shared_rules`.
"""

from collections import Counter
from collections.abc import Set
from functools import lru_cache
from typing import Final, NamedTuple
from weakref import WeakKeyDictionary

from msgspec import msgpack

from cilia.contracts.ids import Identity
from cilia.contracts.shared_rules import CHUNK_BYTES, Enforcement, Membership, RowKind, digest
from cilia.contracts.tables import REMOTE_POD, PolicyEntry, Row
from cilia.model.policy.engine.base_group import BaseGroup
from cilia.model.policy.engine.bound_specs import BoundSpec
from cilia.model.policy.engine.mapstate import Entries, Match
from cilia.model.policy.engine.peer_classes import Criteria, PeerClass
from cilia.model.policy.engine.peersets import Layout
from cilia.model.policy.engine.port_ranges import split_range
from cilia.model.policy.engine.rules import NamedPort
from cilia.model.policy.engine.selectors import ANY_POD, Peer, Selection, tests_only_cluster
from cilia.model.policy.engine.spec_encoding import encode_ports, encode_spec, encode_subject, number_of

_PEER: Final = Match(False, RowKind.PEER.value, 0, 0)


class LayerKey(NamedTuple):
    """Everything that determines a layer's rows, apart from the cluster's identities."""

    specs: frozenset[BoundSpec]
    enforcement: Enforcement | None = None
    """Only the shared layer has it."""


class Extent(NamedTuple):
    """The counts of a layer that limit the number of combined entries."""

    peers: int
    classes: int
    matches: int
    has_dns: bool
    has_layer7: bool
    has_tiers: bool

    def bound_with(self, other: "Extent") -> int:
        """Return an upper bound of the number of entries that two layers combine into.

        A peer has at most one row in each direction. A class has at most one entry for each match,
        which DNS and HTTP rules may repeat under another protocol, and four default entries. The
        host, any peer, every pod and ``toFQDNs`` count as four more classes. Tiers add the
        joined ranges of ports, and a list of names for each entry.
        """
        peers = self.peers + other.peers
        classes = min((self.classes + 1) * (other.classes + 1) - 1, peers) + 4
        protocols = 1 + (self.has_dns or other.has_dns) + (self.has_layer7 or other.has_layer7)
        factor = 3 if self.has_tiers or other.has_tiers else 1
        return 2 * peers + factor * classes * (protocols * (self.matches + other.matches) + 4)


class _EncodedSpec(NamedTuple):
    number: Identity
    chunks: Entries
    matches: int


EncodedSpecs = WeakKeyDictionary[BoundSpec, _EncodedSpec]


class Layer(BaseGroup):
    """The rows of the shared layer, or of all layered subjects with the same specs of their own."""

    key: LayerKey

    def __init__(self, key: LayerKey, encoded: EncodedSpecs) -> None:
        self.key = key
        specs = [encoded.get(bound) or encoded.setdefault(bound, _encode(bound)) for bound in key.specs]
        fixed = {each.number: each.chunks for each in specs}
        if key.enforcement is not None:
            fixed.update([_split_record(RowKind.ENFORCEMENT, key.enforcement)])
        rules = [each for bound in key.specs for each in bound.peers]
        self._named = tuple((rule, peers) for rule, peers in rules if rule.egress and peers and rule.is_named)
        self.limits_pods = any(bound.limited for bound in key.specs)
        self.has_names = any(rule.dns or rule.fqdns or rule.layer7 for rule, _ in rules)
        has_dns, has_layer7 = any(rule.dns for rule, _ in rules), any(rule.layer7 for rule, _ in rules)
        has_tiers = any(bound.spec.tier for bound in key.specs)
        self._extent = -1, Extent(0, 0, sum(each.matches for each in specs), has_dns, has_layer7, has_tiers)
        self._matches = _count_matches(key.specs, encoded) if has_tiers else None
        selections = frozenset(each for bound in key.specs for each in bound.peer_selections)
        super().__init__(Criteria(selections, bool(self._named), by_cluster=True), fixed)

    @property
    def extent(self) -> Extent:
        """Its current counts."""
        if self._extent[0] != self.classes.moves:
            layout = self.lay_out(self.classes.present)
            peers = sum(map(self.classes.sizes.__getitem__, layout.rows))
            extent = self._extent[1]._replace(peers=peers, classes=len(layout.sets))
            if counts := self._matches:  # tiers have many specs, of which few select any one peer
                of_classes = (sum(map(counts.__getitem__, each.selections)) for each in self.classes.present)
                extent = extent._replace(matches=counts[None] + max(of_classes, default=0))
            self._extent = self.classes.moves, extent
        return self._extent[1]

    def has_rows(self, peers: PeerClass) -> bool:
        """Return True if each peer of a class needs a row."""
        return self._membership_of(peers) is not None

    def _arrange(self, present: tuple[PeerClass, ...]) -> Layout[PeerClass]:
        rows, records = dict[PeerClass, Entries](), dict[Identity, Entries]()
        for peers in present:
            if (membership := self._membership_of(peers)) is not None:
                number, chunks, rows[peers] = _encode_membership(membership)
                records[number] = chunks
        return Layout(rows, records)

    def _membership_of(self, peers: PeerClass) -> Membership | None:
        listed = _listed_selections(peers)
        ports = {
            port
            for rule, selections in self._named
            if not peers.selections.isdisjoint(selections)
            for port in peers.ports
            if NamedPort(port.protocol, port.name) in (rule.ports or ())
        }
        if not listed and not ports:
            return None
        numbers = tuple(sorted(map(number_of, listed)))
        return Membership(numbers, encode_ports(ports), peers.is_host, peers.is_pod, peers.remoteness, peers.cluster)


def reference_of(subject: Peer | None) -> Entries:
    """Return the entry that refers a subject to the shared layer; nothing for None."""
    return {_PEER: PolicyEntry(deny=True, precedence=0, source=encode_subject(subject))} if subject else {}


def _listed_selections(peers: PeerClass) -> Set[Selection]:
    """Leave out the selectors that follow from a pod's cluster.

    The scope of a presumed denial stays, because each known pod in it needs entries of its own.
    """
    if peers.is_pod:
        return {each for each in peers.selections if ANY_POD not in each.members}
    if peers.remoteness == REMOTE_POD:
        return {
            each for each in peers.selections if each.selector.is_remote_only or not tests_only_cluster(each.selector)
        }
    return peers.selections


def _count_matches(specs: Set[BoundSpec], encoded: EncodedSpecs) -> Counter[Selection | None]:
    """Return an upper bound of each selector's matches. None stands for any peer."""
    counts = Counter[Selection | None]()
    for bound in specs:
        is_for_any = any(peers is None or rule.fqdns for rule, peers in bound.peers)
        for each in (None,) if is_for_any else set(bound.peer_selections):
            counts[each] += encoded[bound].matches
    return counts


def _encode(bound: BoundSpec) -> _EncodedSpec:
    record = encode_spec(bound)
    ranges = (split_range(first, last) for rule in record.rules for _, first, last in rule.ports or ())
    matches = sum(map(len, ranges)) + sum(len(rule.port_names) for rule in record.rules)
    return _EncodedSpec(*_split_record(RowKind.SPEC, record), matches)


@lru_cache(maxsize=1024)
def _encode_membership(membership: Membership) -> tuple[Identity, Entries, Entries]:
    number, chunks = _split_record(RowKind.MEMBERSHIP, membership)
    return number, chunks, {_PEER: PolicyEntry(deny=True, precedence=0, peer_set=number)}


def _split_record(kind: RowKind, record: Row) -> tuple[Identity, Entries]:
    content = msgpack.encode(record)
    return Identity(digest(content)), {
        Match(False, kind.value, place, 0): PolicyEntry(deny=True, precedence=0, source=content[at : at + CHUNK_BYTES])
        for place, at in enumerate(range(0, len(content), CHUNK_BYTES))
    }
