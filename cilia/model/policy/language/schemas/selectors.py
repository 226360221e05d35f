"""CRD schemas of the label selectors, addresses and CIDRs in policies and pools."""

from typing import Final

from cilia.manifests.schemas import TEXT, Schema, choice, having, items, mapping, matching, none_of
from cilia.model.policy.engine.rules import Operator

_NAME: Final = "[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?"
_VALUE: Final = matching(f"({_NAME})?")
_EXPRESSION: Final = mapping(
    {"key": TEXT | {"minLength": 1}, "operator": choice(*(each.value for each in Operator)), "values": items(_VALUE)},
    {
        "oneOf": [
            having(operator={"enum": [Operator.IN.value, Operator.NOT_IN.value]}, values={"minItems": 1}),
            having(operator={"enum": [Operator.EXISTS.value, Operator.ABSENT.value]})
            | none_of(having(values={"minItems": 1})),
        ]
    },
    required=("key", "operator"),
)
SELECTOR: Final = mapping(
    {"matchLabels": {"type": "object", "additionalProperties": _VALUE}, "matchExpressions": items(_EXPRESSION)}
)


def _address_schema(*names: str) -> Schema:
    """Return an address schema that also rejects leading zeros, such as 010.0.0.1."""
    return TEXT | {"anyOf": [{"format": name} for name in names]} | none_of({"pattern": r"^0[0-9]+\.|\.0[0-9]"})


ADDRESS: Final = _address_schema("ipv4", "ipv6")
CIDR: Final = _address_schema("cidr")
CIDR_OR_ADDRESS: Final = _address_schema("cidr", "ipv4", "ipv6")
