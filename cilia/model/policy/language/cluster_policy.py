"""Parses ClusterNetworkPolicy (policy.networking.k8s.io/v1alpha2), with its experimental fields."""

import re
from typing import Final, NamedTuple

from cilia.contracts.labels import NODE
from cilia.contracts.protocols import TRANSPORTS
from cilia.manifests.documents import Field, Mapping, path_in_object, read_both, read_each
from cilia.manifests.formats import Format
from cilia.model.dns.patterns import normalize_pattern
from cilia.model.policy.engine.rules import (
    NAMESPACED,
    Action,
    NamedPort,
    PortRange,
    Ports,
    Prefix,
    Rule,
    Selector,
    Spec,
    Tier,
)
from cilia.model.policy.engine.tier_networks import select_networks
from cilia.model.policy.engine.tiers import select_all_nodes
from cilia.model.policy.language.addresses import read_prefix
from cilia.model.policy.language.enforcement import AUDIT, SHADOW
from cilia.model.policy.language.left_out import LEFT_OUT
from cilia.model.policy.language.ports import LAST_PORT, read_port_name
from cilia.model.policy.language.selectors import kubernetes_key, namespace_key, narrow, read_selector

KCNP: Final = "ClusterNetworkPolicy"
PEER_FIELDS: Final = {"ingress": "from", "egress": "to"}
MAX_ITEMS: Final = 25
"""Maximum length of each list of a ClusterNetworkPolicy, as in its CRD."""
_LAST_PRIORITY: Final = 1000
_NAME_CHARACTERS: Final = 100
_POD_PEERS: Final = ("namespaces", "pods")
_OTHER_PEERS: Final = ("nodes", "networks", "domainNames")
_NAMED_PORT: Final = "destinationNamedPort"
_DOMAIN_RE: Final = re.compile(r"(?=.{1,254}$)(\*\.)?(\w[-\w]{0,62}\.)+\w[-\w]{0,62}\.?", re.ASCII)


class _Peer(NamedTuple):
    selectors: tuple[Selector, ...] = ()
    prefixes: tuple[Prefix, ...] = ()
    names: tuple[str, ...] = ()


def read_spec(at: Field, *, is_reduced: bool = False) -> Spec:
    """Read ``spec``. ``is_reduced`` is as in :func:`read_rule`."""
    body = at.mapping().only("tier", "priority", "subject", *PEER_FIELDS)
    tier, priority = read_both(lambda: read_tier(body.require("tier")), lambda: read_priority(body.require("priority")))
    directions = filter(body.listed, PEER_FIELDS)
    listed = [(item, name) for name in directions for item in _read_list(body.require(name), is_reduced)]
    subject, rules = read_both(
        lambda: read_subject(body.require("subject")),
        lambda: read_each(listed, lambda each: read_rule(*each, is_reduced=is_reduced)),
    )
    return Spec(subject, tuple(rules), isolates_ingress=False, isolates_egress=False, tier=tier, priority=priority)


def read_tier(at: Field) -> Tier:
    """Read ``tier``."""
    return Tier(at.one_of([*Tier]))


def read_priority(at: Field) -> int:
    """Read ``priority``."""
    return at.integer(0, _LAST_PRIORITY)


def read_subject(at: Field) -> Selector:
    """Read ``subject``, or a peer of the same form."""
    kind, value = _read_choice(at, *_POD_PEERS)
    if kind == "namespaces":
        return narrow(read_selector(value, namespace_key), NAMESPACED)
    body = value.mapping().only("namespaceSelector", "podSelector")
    namespaces = body.read("namespaceSelector", lambda each: read_selector(each, namespace_key), Selector())
    return narrow(read_selector(body.require("podSelector"), kubernetes_key), NAMESPACED, *namespaces.requirements)


def read_rule(at: Field, direction: str, *, is_reduced: bool = False) -> Rule:
    """Read one element of ``ingress`` or ``egress``.

    Args:
        is_reduced: The rule stands in for a refused one. Its lists may have any length. An empty
            peer fails closed as the API defines: Accept matches nothing, and others deny all.
    """
    body, egress = at.mapping().only("name", "action", PEER_FIELDS[direction], "protocols"), direction == "egress"
    if len(body.read("name", Field.text, "")) > _NAME_CHARACTERS and not is_reduced:
        body.require("name").refuse(f"must have at most {_NAME_CHARACTERS} characters")
    action = Action(body.require("action").one_of((Action.ACCEPT, Action.DENY, Action.PASS)))
    items, path = _read_list(body.require(PEER_FIELDS[direction]), is_reduced), path_in_object(at)
    if is_reduced and any(each.value == {} for each in items):
        deny = action is not Action.ACCEPT
        return Rule(egress, deny, None if deny else (), None, path, action=Action.DENY if deny else action)
    protocols = _read_list(body.require("protocols"), is_reduced) if "protocols" in body else []
    peers, ports = read_both(
        lambda: read_each(items, lambda each: _read_peer(each, egress, is_reduced)),
        lambda: read_each(protocols, _read_protocol),
    )
    _check_combination(action, items, has_named_port=any(_NAMED_PORT in each.mapping() for each in protocols))
    networks = select_networks([prefix for each in peers for prefix in each.prefixes])
    selectors = (selector for each in peers for selector in each.selectors)
    return Rule(
        egress,
        action is Action.DENY,
        None if networks is None else tuple(dict.fromkeys((*selectors, *networks))),
        tuple(dict.fromkeys(port for some in ports for port in some)) or None,
        path,
        fqdns=tuple(dict.fromkeys(name for each in peers for name in each.names)),
        action=action,
    )


def _check_combination(action: Action, peers: list[Field], *, has_named_port: bool) -> None:
    for kind, value in (pair for each in peers for pair in each.mapping()):
        if kind == "domainNames" and action is not Action.ACCEPT:
            value.refuse(f"cannot be used with the action {action}; accept the wanted names, and deny networks later")
        if has_named_port and kind in _OTHER_PEERS:
            value.refuse(f"cannot be combined with {_NAMED_PORT}, because only pods have named ports")


def _read_list(at: Field, is_reduced: bool) -> list[Field]:
    items = at.items()
    if not items:
        at.refuse("must not be empty")
    if len(items) > MAX_ITEMS and not (is_reduced or at.document.is_stored):
        at.refuse(f"has {len(items):,} entries; at most {MAX_ITEMS} are allowed")
    return items


def _read_choice(at: Field, *names: str) -> tuple[str, Field]:
    """Return the only field of a mapping, with its name."""
    found: list[tuple[str, Field]] = [*at.mapping().only(*names)]
    if len(found) != 1:
        at.refuse(f"needs exactly one of {', '.join(names)}")
    return found[0]


def _read_peer(at: Field, egress: bool, is_reduced: bool) -> _Peer:
    kind, value = _read_choice(at, *_POD_PEERS, *(_OTHER_PEERS if egress else ()))
    if kind in _POD_PEERS:
        return _Peer((read_subject(at),))
    if kind == "nodes":
        return _Peer(select_all_nodes(read_selector(value, lambda item, key: (NODE, kubernetes_key(item, key)[1]))))
    items = _read_list(value, is_reduced)
    if kind == "networks":
        return _Peer(prefixes=tuple(read_each(items, lambda each: read_prefix(each, bare=False))))
    return _Peer(names=tuple(read_each(items, _read_domain_name)))


def _read_domain_name(at: Field) -> str:
    if not _DOMAIN_RE.fullmatch(at.text()):
        at.refuse("must be a DNS name with two or more labels, such as example.com or *.example.com")
    return normalize_pattern(at.text().replace("*", "**"))


def _read_protocol(at: Field) -> Ports:
    name, value = _read_choice(at, *map(str.lower, TRANSPORTS), _NAMED_PORT)
    if name == _NAMED_PORT:
        return tuple(NamedPort(protocol, read_port_name(value)) for protocol in TRANSPORTS.values())
    form, port = _read_choice(value.mapping().only("destinationPort").require("destinationPort"), "number", "range")
    if form == "number":
        first = last = port.integer(1, LAST_PORT)
    else:
        ends = port.mapping().only("start", "end")
        first, last = (ends.require(each).integer(1, LAST_PORT) for each in ("start", "end"))
        if last <= first:
            ends.require("end").refuse(f"must be greater than start {first}")
    return (PortRange(TRANSPORTS[name.upper()], first, last),)


def _read_object(body: Mapping, _name: str, _namespace: str) -> tuple[Spec, ...]:
    return (read_spec(body.require("spec"), is_reduced=LEFT_OUT in body.inner("metadata").inner("annotations")),)


FORMAT: Final = Format(_read_object, annotations=(AUDIT, SHADOW))
