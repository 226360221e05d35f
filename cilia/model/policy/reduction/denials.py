"""Writes valid deny rules that cover at least the traffic of any given Cilium rule."""

import json
from collections.abc import Iterator, Sequence
from functools import partial
from ipaddress import ip_network
from typing import Final

from cilia.contracts.labels import CLUSTER, NAMESPACE
from cilia.contracts.protocols import ICMP_ANSWERS, IpProtocol
from cilia.manifests.documents import Value
from cilia.model.policy.language.cilium import read_rule
from cilia.model.policy.language.selectors import cilium_key
from cilia.model.policy.reduction.selectors import widen_selector
from cilia.model.policy.reduction.values import Body, elements_of, errors_of, fields_of

_EXTERNAL_KINDS: Final = ("CIDR", "CIDRSet", "FQDNs")
_KINDS: Final = (*_EXTERNAL_KINDS, "Endpoints", "Entities", "Nodes", "Services", "Groups")
_ALL_ADDRESSES: Final = ("0.0.0.0/0", "::/0")
_ANY_POD: Final[list[Value]] = [{"key": f"k8s:{key}", "operator": "Exists"} for key in (NAMESPACE, CLUSTER)]
_NEGATED_OPERATORS: Final = {"In": "NotIn", "NotIn": "In", "Exists": "DoesNotExist", "DoesNotExist": "Exists"}
_ICMP_REQUESTS: Final[list[Value]] = [
    {"family": "IPv4" if protocol == IpProtocol.ICMP else "IPv6", "type": request}
    for protocol, responses in ICMP_ANSWERS.items()
    for request in responses.values()
]


def cover_prefixes(prefixes: Sequence[Value], bits: int) -> list[Value]:
    """Shorten prefixes to at most ``bits``, or twice that in IPv6. An invalid one may be any."""
    try:
        networks = [ip_network(str(each), strict=False) for each in prefixes]
    except ValueError:
        return [*_ALL_ADDRESSES]
    shorter = (each.supernet(max(0, each.prefixlen - (bits if each.version == 4 else 2 * bits))) for each in networks)
    return [*sorted(set(map(str, shorter)))]


class DenyRuleWriter:
    """Writes rules for ``ingressDeny`` or ``egressDeny``."""

    def __init__(self, direction: str) -> None:
        self._prefix = "to" if direction == "egress" else "from"
        self._read = partial(read_rule, section=f"{direction}Deny", namespace="")
        self.everything: Body = {f"{self._prefix}Entities": ["all"]}

    def cover(self, rule: Value, bits: int | None = None) -> list[Value]:
        """Return rules for the peers and ports of a rule, each widened as far as it is invalid.

        Args:
            bits: Save entries by shortening prefixes to this length. With 0, other peers are
                replaced by all peers of their kind.
        """
        body = fields_of(rule)
        listed = {kind: elements_of(body.get(self._prefix + kind)) for kind in _KINDS}
        peers = [self._widen_peers(kind, items, bits) for kind, items in listed.items() if items]
        ports = [*self._widen_ports(body)] or [{}]
        return [some | each for some in peers or [self.everything] for each in ports]

    def unmet_requirements(self, rule: Value) -> list[Value]:
        """Deny the pods that fail ``fromRequires`` or ``toRequires``, which limit all rules."""
        selectors: list[Value] = []
        for each in elements_of(fields_of(rule).get(f"{self._prefix}Requires")):
            required = widen_selector(each, cilium_key)
            if not self._is_valid({f"{self._prefix}Endpoints": [each]}):
                selectors.append({"matchExpressions": _ANY_POD})
            for term in map(fields_of, required.expressions):
                opposite: Body = {**term, "operator": _NEGATED_OPERATORS[str(term["operator"])]}
                selectors.append({"matchExpressions": [opposite, *_ANY_POD]})
        return [{f"{self._prefix}Endpoints": selectors}] if selectors else []

    def _is_valid(self, rule: Body) -> bool:
        return not errors_of(self._read, rule)

    def _widen_peers(self, kind: str, items: list[Value], bits: int | None) -> Body:
        name = self._prefix + kind
        forms: list[Body] = []
        if kind in _EXTERNAL_KINDS:
            prefixes = [fields_of(each).get("cidr", each) for each in items]
            forms += [{name: items}] if bits is None else []
            forms.append({f"{self._prefix}CIDR": cover_prefixes(prefixes, 64 if bits is None else bits)})
        elif bits != 0 or kind == "Entities":
            forms.append({name: items})
        if kind == "Endpoints":
            widened = [widen_selector(each, cilium_key) for each in items]
            if bits != 0 and all(each.has_all_keys for each in widened):
                forms.append({name: [{"matchExpressions": each.expressions} for each in widened]})
            if "reserved" not in json.dumps(items):
                forms.append({name: [{"matchExpressions": _ANY_POD}]})
        return next(filter(self._is_valid, forms), self.everything)

    def _widen_ports(self, body: Body) -> Iterator[Body]:
        """Yield the ports and the ICMP types of a rule. An empty mapping means all traffic."""
        if listed := [elements_of(fields_of(each).get("ports")) for each in elements_of(body.get("toPorts"))]:
            ports = [self._widen_port(port) for some in listed for port in some]
            yield {"toPorts": ports} if all(listed) and all(ports) else {}
        if icmps := body.get("icmps"):
            yield {"icmps": icmps if self._is_valid({"icmps": icmps}) else [{"fields": _ICMP_REQUESTS}]}

    def _widen_port(self, port: Value) -> Value:
        """Return an element of ``toPorts`` for a port, else for its whole protocol, else None."""
        whole: Body = {"port": "0", "protocol": fields_of(port).get("protocol", "ANY")}
        forms: list[Value] = [{"ports": [port]}, {"ports": [whole]}]
        return next((each for each in forms if self._is_valid({"toPorts": [each]})), None)
