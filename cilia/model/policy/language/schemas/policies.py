"""The formats of Cilium's network policies and CIDR groups.

Their CRD schemas mirror the parser in :mod:`cilia.model.policy.language.cilium`.
"""

from typing import Final

from cilia.contracts.host_policy import CONFIRM
from cilia.contracts.names import LABEL
from cilia.manifests.formats import Format
from cilia.manifests.schemas import (
    ANYTHING,
    BOOLEAN,
    TEXT,
    Schema,
    cel_count_true,
    cel_not_empty,
    choice,
    exactly_one,
    items,
    mapping,
    matching,
    open_mapping,
    with_cel_rules,
)
from cilia.model.policy.engine.rules import Spec
from cilia.model.policy.language.cilium import MAX_RULES, SECTIONS, read_specs
from cilia.model.policy.language.enforcement import AUDIT, SHADOW
from cilia.model.policy.language.entities import ENTITIES
from cilia.model.policy.language.schemas.ports import FQDN, ICMP_RULE, port_rule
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


NAMESPACED: Final = _build_format(clusterwide=False)
CLUSTERWIDE: Final = _build_format(clusterwide=True)
_GROUP: Final = mapping({"externalCIDRs": items(CIDR_OR_ADDRESS)}, required=("externalCIDRs",))
CIDR_GROUP: Final = Format(lambda *_: (), {"spec": _GROUP})
"""A CiliumCIDRGroup has no rules."""
