"""Parses CiliumEgressGatewayPolicy."""

import re
from collections.abc import Iterator, Sequence
from hashlib import blake2b
from ipaddress import ip_address
from typing import Final

from msgspec.structs import replace

from cilia.contracts.egress import EgressPolicy, EgressPolicySpec, EgressSelector, GatewayGroup
from cilia.contracts.labels import NAMESPACE_LABELS
from cilia.manifests.documents import Field, Mapping
from cilia.manifests.formats import Format
from cilia.manifests.schemas import TEXT, having, items, mapping, none_of
from cilia.model.balancing.addresses import describe_special
from cilia.model.balancing.annotations import as_list
from cilia.model.balancing.fields import limit, read_labels, read_selector_text, read_spec
from cilia.model.egress.matching import parse_network
from cilia.model.policy.language.addresses import read_prefix
from cilia.model.policy.language.schemas.selectors import CIDR, SELECTOR
from cilia.model.policy.language.selectors import kubernetes_key, namespace_key

ANNOUNCE: Final = "cilia.io/egress-announce"
IPV6: Final = "cilia.io/egress-ipv6"
MAX_GATEWAYS: Final = 64
"""Maximum number of ``egressGateways`` in an egress gateway policy."""
MAX_SELECTORS: Final = 256
"""Maximum number of ``selectors`` in an egress gateway policy."""
MAX_CIDRS: Final = 4096
"""Maximum number of ``destinationCIDRs``, and of ``excludedCIDRs``, in an egress gateway policy."""
_DEVICE_RE: Final = re.compile(r"[!-.0-9;-~]{0,15}")


def read_egress_policy(body: Mapping, name: str, _namespace: str) -> EgressPolicySpec:
    """Read a CiliumEgressGatewayPolicy."""
    spec, metadata = read_spec(body, *_FIELDS, annotations=FORMAT.annotations), body.inner("metadata")
    for key in _REQUIRED:
        spec.require(key)
    for key, schema in _FIELDS.items():
        if "maxItems" in schema:
            limit(spec, key, schema["maxItems"])
    groups = tuple(_assign_ids(name, _read_groups(spec, metadata.inner("annotations")), _read_main_selector(spec)))
    policy = EgressPolicy(
        name,
        spec.each("selectors", _read_selector),
        tuple(dict.fromkeys(spec.each("destinationCIDRs", _read_cidr))),
        tuple(dict.fromkeys(spec.each("excludedCIDRs", _read_cidr))),
        groups,
        labels=metadata.read("labels", read_labels, {}) if groups[0].announce == "bgp" else {},
    )
    return EgressPolicySpec(name=name, policy=policy, warnings=tuple(_find_warnings(spec, policy)))


def _read_cidr(at: Field) -> str:
    return str(read_prefix(at, bare=False))


def _label_key(at: Field, text: str) -> tuple[str, str]:
    """Read a key that may name its source, as Cilium allows."""
    key = re.sub("^(k8s|any):", "", text)
    is_of_namespace = key.startswith(NAMESPACE_LABELS)
    return namespace_key(at, key.removeprefix(NAMESPACE_LABELS)) if is_of_namespace else kubernetes_key(at, key)


def _read_labels_selector(at: Field) -> str:
    return read_selector_text(at, _label_key)


def _read_selector(at: Field) -> EgressSelector:
    body = at.mapping().only("podSelector", "namespaceSelector", "nodeSelector")
    if "podSelector" not in body and "namespaceSelector" not in body:
        at.refuse("needs a podSelector or a namespaceSelector; 'podSelector: {}' selects all pods")
    pods = body.read("podSelector", _read_labels_selector, "")
    namespaces = body.read("namespaceSelector", lambda each: read_selector_text(each, namespace_key), "")
    nodes = body.read("nodeSelector", _read_labels_selector, "")
    return EgressSelector(",".join(filter(None, (pods, namespaces))), nodes)


def _read_groups(spec: Mapping, annotations: Mapping) -> list[GatewayGroup]:
    entries = spec.listed("egressGateways") or [spec.require("egressGateway")]
    groups = [_read_group(at) for at in entries]
    if twins := annotations.get(IPV6):
        if len(as_list(twins)) != len(groups):
            twins.refuse(f"must list one address for each gateway entry, of which the policy has {len(groups)}")
        if any(each.interface or each.egress_ipv6 for each in groups):
            twins.refuse("cannot be used with an interface, or with an IPv6 egressIP")
        groups = [replace(each, egress_ipv6=_read_ipv6(at)) for each, at in zip(groups, as_list(twins), strict=True)]
    announce = annotations.read(ANNOUNCE, lambda at: at.one_of(("l2", "bgp")), "")
    for at, group in zip(entries, groups, strict=True):
        if announce and not group.addresses:
            at.refuse(f"needs an egressIP, because the policy has the annotation {ANNOUNCE}")
    return [replace(each, announce=announce) for each in dict.fromkeys(groups)]


def _read_group(at: Field) -> GatewayGroup:
    body = at.mapping().only("nodeSelector", "egressIP", "interface")
    address, interface = body.read("egressIP", _read_address, ""), body.read("interface", Field.text, "")
    if not _DEVICE_RE.fullmatch(interface):
        body.require("interface").refuse("must be a device name of at most 15 characters")
    if address and interface:
        body.require("interface").refuse("cannot be used with egressIP, which already determines the device")
    ipv4, ipv6 = ("", address) if ":" in address else (address, "")
    return GatewayGroup(0, (), ipv4, ipv6, interface, node_selector=_read_labels_selector(body.require("nodeSelector")))


def _read_address(at: Field) -> str:
    if not at.text():
        return ""
    if "%" in at.text():
        at.refuse("must not have an IPv6 zone (%)")
    try:
        address = ip_address(at.text())
    except ValueError:
        at.refuse("must be an IP address without a prefix length, such as 192.0.2.7")
    if special := describe_special(address, address):
        at.refuse(f"an egress gateway cannot use {special}")
    return str(address)


def _read_ipv6(at: Field) -> str:
    if ":" not in at.text():
        at.refuse("must be an IPv6 address, such as 2001:db8::7")
    return _read_address(at)


def _read_main_selector(spec: Mapping) -> str | None:
    return spec.inner("egressGateway").read("nodeSelector", _read_labels_selector, None)


def _assign_ids(policy: str, groups: Sequence[GatewayGroup], main_selector: str | None) -> Iterator[GatewayGroup]:
    """Hash as little as possible, so that an entry keeps its flows when the policy is edited.

    Only the selector distinguishes list entries without addresses. ``egressGateway`` needs none,
    and keeps its ID when the list repeats it.

    Flows and other nodes store the ID, so no release may change this function.
    """
    used = set[int]()
    for group in groups:
        selector = "*" if group.node_selector == main_selector else group.node_selector
        text = f"{policy}/{group.egress_ipv4 or group.egress_ipv6 or f'{group.interface}/{selector}'}"
        while (number := int.from_bytes(blake2b(text.encode(), digest_size=4).digest())) in used or not number:
            text += f"/{group.node_selector}"
        used.add(number)
        yield replace(group, id=number)


def _find_warnings(spec: Mapping, policy: EgressPolicy) -> Iterator[str]:
    yield from (f"it has no effect, because spec.{key} is empty" for key in _REQUIRED if not spec.listed(key))
    listed, single = [at.value for at in spec.listed("egressGateways")], spec.get("egressGateway")
    if listed and single and single.value not in listed:
        yield "spec.egressGateway has no effect, because spec.egressGateways replaces it"
    if idle := _find_idle_exclusion(policy):
        yield f"spec.excludedCIDRs: {idle} has no effect, because no destination contains it"
    named = [each for each in policy.groups if each.addresses]
    effect = "are dropped" if policy.groups[0].is_floating else "use an address of the device that has the egressIP"
    if 6 in policy.families and not all(each.egress_ipv6 for each in named):
        yield f"packets to its IPv6 destinations {effect}; name an IPv6 address in the annotation {IPV6}"
    if 4 in policy.families and not all(each.egress_ipv4 for each in named):
        yield f"packets to its IPv4 destinations {effect}; set egressIP to an IPv4 address"
    pods, nodes = {each.pods for each in policy.selectors}, {each.nodes for each in policy.selectors}
    if len(set(policy.selectors)) < len(pods) * len(nodes):
        yield "each nodeSelector in spec.selectors limits only its own item; Cilium applies them to all items together"


def _find_idle_exclusion(policy: EgressPolicy) -> str:
    destinations = set(map(parse_network, policy.destinations))
    lengths = {each.prefixlen for each in destinations}
    for hole in map(parse_network, policy.excluded):
        if destinations.isdisjoint(hole.supernet(new_prefix=each) for each in lengths if each <= hole.prefixlen):
            return str(hole)
    return ""


_GATEWAY: Final = mapping(
    {
        "nodeSelector": SELECTOR,
        "egressIP": TEXT | {"anyOf": [{"format": "ipv4"}, {"format": "ipv6"}, {"maxLength": 0}]},
        "interface": TEXT | {"maxLength": 15},
    },
    none_of(having(egressIP={"minLength": 1}, interface={"minLength": 1})),
    required=("nodeSelector",),
)
_SELECTOR: Final = mapping(
    dict.fromkeys(("podSelector", "namespaceSelector", "nodeSelector"), SELECTOR),
    {"anyOf": [having(podSelector={}), having(namespaceSelector={})]},
)
_FIELDS: Final = {
    "selectors": items(_SELECTOR, MAX_SELECTORS),
    "destinationCIDRs": items(CIDR, MAX_CIDRS),
    "excludedCIDRs": items(CIDR, MAX_CIDRS),
    "egressGateway": _GATEWAY,
    "egressGateways": items(_GATEWAY, MAX_GATEWAYS),
}
_REQUIRED: Final = ("selectors", "destinationCIDRs")
_HAS_GATEWAY: Final = {"anyOf": [having(egressGateway={}), having(egressGateways={"minItems": 1})]}
FORMAT: Final[Format[EgressPolicySpec]] = Format(
    read_egress_policy,
    {"spec": mapping(_FIELDS, _HAS_GATEWAY, required=_REQUIRED)},
    category="ciliumpolicy",
    annotations=(ANNOUNCE, IPV6),
)
