"""Converts specs to and from the records of layers (:mod:`cilia.contracts.shared_rules`).

Agents may read neither policies nor identities. Records therefore have digests in place of labels
and selectors, except where merging needs the selector itself.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from itertools import starmap
from typing import Final, NamedTuple

from msgspec import msgpack, structs

from cilia.contracts.shared_rules import (
    LayeredSubject,
    LayerRule,
    LayerSelector,
    LayerSpec,
    NamedPorts,
    SelectorText,
    digest,
)
from cilia.contracts.tables import policy_cookie
from cilia.model.policy.engine.bound_specs import BoundSpec
from cilia.model.policy.engine.peer_hash import hash_peers
from cilia.model.policy.engine.rules import (
    RESERVED,
    Action,
    Authentication,
    Clusters,
    NamedPort,
    Operator,
    PortRange,
    Requirement,
    Rule,
    Selector,
    Spec,
    Tier,
)
from cilia.model.policy.engine.selectors import (
    ANY_POD,
    ContainerPort,
    Peer,
    Selection,
    labels_tested_by,
    tests_only_cluster,
)

_WITHHELD: Final = Selector((Requirement(RESERVED, "withheld", Operator.EXISTS),), is_subject=True)
"""Stands for a selector of which only the members are known."""


class DecodedSpec(NamedTuple):
    """A spec of a layer. Its selections list no member but ``reserved:pod``."""

    bound: BoundSpec
    subject: tuple[tuple[bool, tuple[int, ...]], ...]
    selections: Mapping[int, Selection]

    def selects(self, labels: frozenset[int]) -> bool:
        """Return True if it applies to a subject with these digests of labels."""
        return all(labels.isdisjoint(some) is not is_needed for is_needed, some in self.subject)


def encode_subject(subject: Peer) -> bytes:
    """Return the ``source`` of a layered subject's reference row."""
    labels = (each for key, value in subject.labels.items() for each in (_hash_label(*key), _hash_label(*key, value)))
    return msgpack.encode(LayeredSubject(tuple(sorted(labels)), encode_ports(subject.ports)))


def encode_ports(ports: Iterable[ContainerPort]) -> NamedPorts:
    """Return named ports in a fixed order."""
    return tuple(sorted((each.name, each.protocol, each.port) for each in ports))


def number_of(selection: Selection) -> int:
    """Return the digest of a selector."""
    if not selection.number:
        block, listed = selection.selector.block, selection.selector.listed
        prefixes = block and [*map(str, (block.cidr, *block.excepts)), *["any"] * block.one_suffices]
        if selection.selector.lacks_address:
            prefixes = []
        addresses = listed and (sorted(listed.ipv4), sorted(map(str, listed.ipv6)), listed.one_suffices)
        selection.number = digest(msgpack.encode((_text_of(selection.selector), prefixes, addresses)))
    return selection.number


def encode_spec(bound: BoundSpec) -> LayerSpec:
    """Return the record of a spec that is :attr:`~.BoundSpec.is_separable`."""
    spec, places = bound.spec, {each: place for place, each in enumerate(dict.fromkeys(bound.peer_selections))}
    return LayerSpec(
        bound.policy,
        tuple(map(_hash_requirement, spec.subject.requirements)),
        spec.isolates_ingress,
        spec.isolates_egress,
        spec.audit,
        tuple(_encode_selector(each, limits_pods=each in bound.limited) for each in places),
        tuple(each for rule, peers in bound.peers for each in _encode_rule(rule, peers, places)),
        tuple((egress, places[each]) for egress, each in bound.listed),
        tuple(each for rule, scope in bound.presumed for each in _encode_rule(rule, (scope,), places)),
        spec.tier,
        spec.priority,
    )


def decode_spec(record: LayerSpec) -> DecodedSpec:
    """Return a spec from which a group merges the same entries as from the original."""
    selections = [*map(_decode_selector, record.selectors)]
    peers = tuple(_decode_rule(each, selections) for each in record.rules)
    denials = (_decode_rule(each, selections) for each in record.presumed)
    rules = tuple(rule for rule, _ in peers)
    tier = Tier(record.tier) if record.tier else None
    bound = BoundSpec(
        record.policy,
        policy_cookie(record.policy),
        Spec(
            _WITHHELD,
            rules,
            record.isolates_ingress,
            record.isolates_egress,
            record.audit,
            tier=tier,
            priority=record.priority,
        ),
        Selection(_WITHHELD, set()),
        peers,
        tuple((egress, selections[place]) for egress, place in record.listed),
        tuple((rule, scope) for rule, scopes in denials for scope in scopes or ()),
    )
    return DecodedSpec(bound, record.subject, {each.number: each for each in selections})


@lru_cache(maxsize=4096)
def _hash_label(*parts: str) -> int:
    return digest(msgpack.encode(parts))


def _hash_requirement(item: Requirement) -> tuple[bool, tuple[int, ...]]:
    return item.operator in (Operator.IN, Operator.EXISTS), tuple(starmap(_hash_label, labels_tested_by(item)))


def _text_of(selector: Selector) -> SelectorText:
    requirements = tuple((each.source, each.key, each.operator.value, each.values) for each in selector.requirements)
    clusters = selector.clusters.value if selector.clusters else None
    return SelectorText(requirements, clusters, selector.is_remote_only, selector.is_source_cidr)


def _encode_selector(selection: Selection, *, limits_pods: bool) -> LayerSelector:
    text = _text_of(selection.selector) if limits_pods or tests_only_cluster(selection.selector) else None
    return LayerSelector(number_of(selection), ANY_POD in selection.members, limits_pods, text)


def _decode_selector(record: LayerSelector) -> Selection:
    selector = _WITHHELD
    if (text := record.text) is not None:
        selector = Selector(
            tuple(Requirement(source, key, Operator(name), values) for source, key, name, values in text.requirements),
            clusters=Clusters(text.clusters) if text.clusters else None,
            is_remote_only=text.is_remote_only,
            is_source_cidr=text.is_source_cidr,
        )
    members = {ANY_POD} if record.selects_all_pods else set()
    return Selection(selector, members, may_select_our_pods=record.limits_pods, number=record.number)


def _encode_rule(
    rule: Rule, peers: Collection[Selection] | None, places: Mapping[Selection, int]
) -> Iterator[LayerRule]:
    """Yield a rule. An HTTP rule is split by port name, because its hash of peers depends on it."""
    ranges = tuple((each.protocol, each.first, each.last) for each in rule.ports or () if isinstance(each, PortRange))
    names = tuple((each.protocol, each.name) for each in rule.ports or () if isinstance(each, NamedPort))
    record = LayerRule(
        rule.egress,
        rule.deny,
        None if peers is None else tuple(places[each] for each in peers),
        None if rule.ports is None else ranges,
        () if rule.layer7 else names,
        rule.fqdns,
        rule.dns,
        rule.authentication.value,
        rule.layer7 and structs.replace(rule.layer7, peers=hash_peers(rule, "")),
        rule.action,
        rule.ip_version,
    )
    yield record
    if rule.layer7:
        for protocol, name in names:
            layer7 = structs.replace(rule.layer7, peers=hash_peers(rule, name))
            yield structs.replace(record, ports=(), port_names=((protocol, name),), layer7=layer7)


def _decode_rule(record: LayerRule, selections: Sequence[Selection]) -> tuple[Rule, tuple[Selection, ...] | None]:
    peers = None if record.peers is None else tuple(selections[place] for place in record.peers)
    rule = Rule(
        record.egress,
        record.deny,
        None if peers is None else tuple(each.selector for each in peers),
        None if record.ports is None else (*starmap(PortRange, record.ports), *starmap(NamedPort, record.port_names)),
        fqdns=record.fqdns,
        dns=record.dns,
        authentication=Authentication(record.authentication),
        layer7=record.layer7,
        action=Action(record.action) if record.action else None,
        ip_version=record.ip_version,
    )
    return rule, peers
