"""The formats of Cilium's network policies and CIDR groups.

Their CRD schemas mirror the parser in :mod:`cilia.model.policy.language.cilium`.
"""

from typing import Final

from cilia.contracts.host_policy import CONFIRM
from cilia.contracts.names import LABEL
from cilia.contracts.protocols import PORTLESS, TRANSPORTS
from cilia.manifests.formats import Format
from cilia.manifests.schemas import (
    ANYTHING,
    BOOLEAN,
    NUMBER_OR_TEXT,
    TEXT,
    Schema,
    cel_count_true,
    cel_not_empty,
    choice,
    exactly_one,
    having,
    integer,
    items,
    mapping,
    matching,
    none_of,
    open_mapping,
    with_cel_rules,
)
from cilia.model.policy.engine.rules import Spec
from cilia.model.policy.language.cilium import MAX_RULES, SECTIONS, read_specs
from cilia.model.policy.language.enforcement import AUDIT, SHADOW
from cilia.model.policy.language.entities import ENTITIES
from cilia.model.policy.language.ports import ICMP_TYPES, ICMPV6_TYPES, LAST_PORT, MAX_PORTS
from cilia.model.policy.language.schemas.selectors import CIDR, CIDR_OR_ADDRESS, SELECTOR

_CIDR_SET: Final = mapping(
    {"cidr": CIDR, "except": items(CIDR), "cidrGroupRef": TEXT, "cidrGroupSelector": SELECTOR},
    exactly_one("cidr", "cidrGroupRef", "cidrGroupSelector"),
)
_AWS: Final = mapping(dict.fromkeys(("labels", "securityGroupsIds", "securityGroupsNames", "region"), ANYTHING))
_NAMESPACE: Final = matching(f"({LABEL.pattern})?")
_SERVICE: Final = mapping(
    {
        "k8sService": mapping(
            {"serviceName": matching(LABEL.pattern), "namespace": _NAMESPACE}, required=("serviceName",)
        ),
        "k8sServiceSelector": mapping({"selector": SELECTOR, "namespace": _NAMESPACE}, required=("selector",)),
    },
    exactly_one("k8sService", "k8sServiceSelector"),
)
_PEERS: Final = {
    "Endpoints": SELECTOR,
    "CIDR": CIDR_OR_ADDRESS,
    "CIDRSet": _CIDR_SET,
    "Entities": choice(*ENTITIES),
    "Groups": mapping({"aws": _AWS}, required=("aws",)),
    "Nodes": SELECTOR,
}
_AUTHENTICATION: Final = mapping({"mode": choice("disabled", "required", "test-always-fail")}, required=("mode",))
_LABEL: Final = mapping({"key": TEXT, "value": ANYTHING, "source": ANYTHING, "cidr": ANYTHING}, required=("key",))


def _rule_schema(section: str, *, with_cel: bool) -> Schema:
    egress, deny = section.startswith("egress"), section.endswith("Deny")
    prefix = "to" if egress else "from"
    kinds = _PEERS | ({"Services": _SERVICE} if egress else {}) | ({"FQDNs": FQDN} if egress and not deny else {})
    peers = {prefix + kind: items(schema) for kind, schema in kinds.items()}
    rule = open_mapping(
        peers
        | {f"{prefix}Requires": items(TEXT, 0)}
        | {"toPorts": items(port_rule(egress=egress, deny=deny)), "icmps": items(ICMP_RULE)}
        | ({} if deny else {"authentication": _AUTHENTICATION})
    )
    rules = {
        "has several kinds of peers; write a rule for each": f"{cel_count_true(map(cel_not_empty, peers))} <= 1",
        "icmps cannot be combined with toPorts; move icmps to a separate rule": (
            f"!({cel_not_empty('icmps')} && {cel_not_empty('toPorts')})"
        ),
    }
    return with_cel_rules(rule, rules) if with_cel else rule


def _spec_schema(*, clusterwide: bool, rules_with_cel: bool) -> Schema:
    subjects = ("endpointSelector", "nodeSelector") if clusterwide else ("endpointSelector",)
    fields = {
        **dict.fromkeys(subjects, SELECTOR),
        **{section: items(_rule_schema(section, with_cel=rules_with_cel), MAX_RULES) for section in SECTIONS},
        "enableDefaultDeny": mapping({"ingress": BOOLEAN, "egress": BOOLEAN}),
        "labels": items(_LABEL),
        "description": TEXT,
        "log": mapping({"value": TEXT}),
    }
    rules = {
        f"needs {' or else '.join(subjects)}": f"{cel_count_true(f'has(self.{name})' for name in subjects)} == 1",
        f"needs at least one rule in {', '.join(SECTIONS)}": " || ".join(map(cel_not_empty, SECTIONS)),
    }
    return with_cel_rules(open_mapping(fields), rules)


def _build_format(*, clusterwide: bool) -> Format[tuple[Spec, ...]]:
    """Return the format of a policy, which has ``spec`` or ``specs``.

    The rules in ``specs`` have no CEL checks, because nested lists exceed the server's cost limit.
    """
    fields = {
        "spec": _spec_schema(clusterwide=clusterwide, rules_with_cel=True),
        "specs": items(_spec_schema(clusterwide=clusterwide, rules_with_cel=False), MAX_RULES),
    }
    rules = {"the object has neither spec nor specs": f"has(self.spec) || {cel_not_empty('specs')}"}
    return Format(
        lambda body, _, namespace: read_specs(body, namespace),
        fields,
        rules,
        "ciliumpolicy",
        annotations=(AUDIT, SHADOW, CONFIRM) if clusterwide else (AUDIT, SHADOW),
    )


def _string_matching(pattern: str) -> Schema:
    """Return a check that a port is a matching string. A pattern alone would accept any number."""
    return {"pattern": pattern, "maximum": -1}


def _any_case(*words: str) -> Schema:
    return {"pattern": f"^(?i:{'|'.join(words)})$"}


_TO_65535: Final = "0|[1-9][0-9]{0,3}|[1-5][0-9]{4}|6[0-4][0-9]{3}|65[0-4][0-9]{2}|655[0-2][0-9]|6553[0-5]"
_TO_255: Final = "[1-9]?[0-9]|1[0-9]{2}|2[0-4][0-9]|25[0-5]"
_EVERY_PORT: Final[Schema] = {"enum": [0, "0", ""]}
_RANGE: Final[Schema] = {"minimum": 1}
_IS_PORTLESS: Final = having(protocol=_any_case(*PORTLESS))
_PORT: Final = mapping(
    {
        "port": NUMBER_OR_TEXT
        | {"minimum": 0, "maximum": LAST_PORT, "maxLength": 15, "pattern": f"^({_TO_65535})?$|[A-Za-z]"}
        | {"allOf": [{"pattern": "^([A-Za-z0-9]+(-[A-Za-z0-9]+)*)?$"}]}
        | none_of(_string_matching("^0([xX][0-9A-Fa-f]+|[oO][0-7]+|[bB][01]+)$")),
        "endPort": integer(0, LAST_PORT),
        "protocol": TEXT | _any_case("ANY", *TRANSPORTS, *PORTLESS),
    },
    {"anyOf": [having(port={"minLength": 1}), _IS_PORTLESS]},
    {"anyOf": [{"properties": {"port": _EVERY_PORT}}, none_of(_IS_PORTLESS)]},
    none_of(
        having(port=_string_matching("[A-Za-z]"), endPort=_RANGE),
        having(port=_EVERY_PORT, endPort=_RANGE) | none_of(_IS_PORTLESS),
    ),
)
_PORTS: Final = items(_PORT, MAX_PORTS)

FQDN: Final = mapping(
    {"matchName": matching("[-_a-zA-Z0-9.]{1,255}"), "matchPattern": matching("[-_a-zA-Z0-9.*]{1,255}")},
    exactly_one("matchName", "matchPattern"),
)
_HEADER: Final = mapping(
    {"name": TEXT, "value": ANYTHING, "secret": ANYTHING, "mismatch": choice("LOG", "ADD", "DELETE", "REPLACE")},
    required=("name",),
)
_HTTP: Final = mapping(
    {"path": TEXT, "method": TEXT, "host": TEXT, "headers": items(TEXT), "headerMatches": items(_HEADER)},
    rare=("host", "headers", "headerMatches"),
)
_SECRET: Final = mapping({"name": TEXT, "namespace": ANYTHING}, required=("name",))
_TLS: Final = mapping(
    {"secret": _SECRET, "trustedCA": ANYTHING, "certificate": ANYTHING, "privateKey": ANYTHING}, required=("secret",)
)
_ENVOY: Final = mapping(
    {"kind": choice("CiliumEnvoyConfig", "CiliumClusterwideEnvoyConfig"), "name": TEXT}, required=("name",)
)
_LISTENER: Final = mapping(
    {"envoyConfig": _ENVOY, "name": TEXT, "priority": integer(1, 100)}, required=("envoyConfig", "name")
)


def _no_port(check: Schema) -> Schema:
    return {"properties": {"ports": {"items": none_of(check)}}}


def _every_port(check: Schema) -> Schema:
    return {"properties": {"ports": {"items": check}}}


def port_rule(*, egress: bool, deny: bool) -> Schema:
    """Return the schema of an element of ``toPorts``.

    They mirror the parsers in :mod:`cilia.model.policy.language.ports` and
    :mod:`~cilia.model.policy.language.layer7`.
    """
    if deny:
        return mapping({"ports": _PORTS})
    kinds = {"http": items(_HTTP), "dns": items(FQDN, None if egress else 0)}
    fields = {
        "ports": _PORTS,
        "rules": mapping(kinds, {"maxProperties": 1}),
        "terminatingTLS": _TLS,
        "originatingTLS": _TLS,
        "serverNames": items(TEXT | {"minLength": 1}),
        "listener": _LISTENER,
    }
    has_rules = having(rules={"anyOf": [having(**{kind: {"minItems": 1}}) for kind in kinds]})
    is_dns = having(rules=having(dns={}))
    is_only_53 = having(port={"enum": [53, "53"]}, endPort={"enum": [53]})
    ports = [
        _every_port(having(protocol=_any_case("TCP"))) | none_of(is_dns),
        _no_port(having(endPort=_RANGE) | none_of(is_only_53)) | {"allOf": [is_dns]},
    ]
    return mapping(
        fields,
        {"anyOf": [_no_port(having(port=_EVERY_PORT)) | {"anyOf": ports}, none_of(has_rules)]},
        none_of(
            having(listener={}) | {"allOf": [has_rules]},
            having(serverNames={"minItems": 1}) | {"allOf": [has_rules]} | none_of(having(terminatingTLS={})),
        ),
        rare=("terminatingTLS", "originatingTLS", "serverNames", "listener"),
    )


def _icmp_type(names: dict[str, int]) -> Schema:
    return {"properties": {"type": {"pattern": f"^({'|'.join([_TO_255, *names])})$"}}}


_IS_IPV6: Final = having(family={"enum": ["IPv6"]})
_ICMP_FIELD: Final = mapping(
    {"family": choice("IPv4", "IPv6"), "type": NUMBER_OR_TEXT | {"minimum": 0, "maximum": 255}},
    {"anyOf": [_icmp_type(ICMP_TYPES) | none_of(_IS_IPV6), _icmp_type(ICMPV6_TYPES) | {"allOf": [_IS_IPV6]}]},
    required=("type",),
)
ICMP_RULE: Final = mapping({"fields": items(_ICMP_FIELD, MAX_PORTS)})


NAMESPACED: Final = _build_format(clusterwide=False)
CLUSTERWIDE: Final = _build_format(clusterwide=True)
_GROUP: Final = mapping({"externalCIDRs": items(CIDR_OR_ADDRESS)}, required=("externalCIDRs",))
CIDR_GROUP: Final = Format(lambda *_: (), {"spec": _GROUP})
"""A CiliumCIDRGroup has no rules."""
