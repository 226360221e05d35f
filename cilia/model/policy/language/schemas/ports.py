"""CRD schemas of the ``toPorts`` and ``icmps`` fields of a policy rule.

They mirror the parsers in :mod:`cilia.model.policy.language.ports` and
:mod:`~cilia.model.policy.language.layer7`.
"""

from typing import Final

from cilia.contracts.protocols import PORTLESS, TRANSPORTS
from cilia.manifests.schemas import (
    ANYTHING,
    NUMBER_OR_TEXT,
    TEXT,
    Schema,
    choice,
    exactly_one,
    having,
    integer,
    items,
    mapping,
    matching,
    none_of,
)
from cilia.model.policy.language.ports import ICMP_TYPES, ICMPV6_TYPES, LAST_PORT, MAX_PORTS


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
    """Return the schema of an element of ``toPorts``."""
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
