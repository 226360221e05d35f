"""Parses Kubernetes NetworkPolicy (networking.k8s.io/v1).

Where Cilium deviates from the Kubernetes specification, Cilia follows the specification.
"""

from typing import Final

from cilia.manifests.documents import Field, Mapping, path_in_object, read_both, read_each
from cilia.manifests.formats import Format
from cilia.model.policy.engine.rules import EVERYTHING, NAMESPACED, Rule, Selector, Spec, split_named_ports
from cilia.model.policy.language.addresses import mark_source_cidr, read_ip_block
from cilia.model.policy.language.enforcement import AUDIT, SHADOW
from cilia.model.policy.language.ports import kubernetes_port
from cilia.model.policy.language.selectors import (
    in_namespace,
    kubernetes_key,
    namespace_key,
    narrow,
    read_selector,
    read_subject,
)


def read_spec(at: Field, namespace: str) -> Spec:
    """Read ``spec``. Rules of a direction that ``policyTypes`` leaves out have no effect."""
    body = at.mapping().only("podSelector", "policyTypes", "ingress", "egress")
    listed = ((item, name == "egress") for name in ("ingress", "egress") for item in body.listed(name))
    subject, rules = read_both(
        lambda: _read_subject(body, namespace),
        lambda: read_each(listed, lambda each: read_rule(each[0], namespace, egress=each[1])),
    )
    ingress, egress = read_types(body)
    return Spec(
        subject,
        tuple(part for rule in rules if (egress if rule.egress else ingress) for part in split_named_ports(rule)),
        isolates_ingress=ingress,
        isolates_egress=egress,
    )


def _read_subject(body: Mapping, namespace: str) -> Selector:
    at = body.get("podSelector")
    return read_subject(at, kubernetes_key, namespace) if at is not None else Selector((in_namespace(namespace),))


def read_types(body: Mapping) -> tuple[bool, bool]:
    """Return whether the policy applies to ingress and to egress.

    Without ``policyTypes``, it always applies to ingress, and to egress if it has egress rules.
    """
    names = [item.one_of(("Ingress", "Egress")) for item in body.listed("policyTypes")]
    if not names:
        return True, bool(body.listed("egress"))
    return "Ingress" in names, "Egress" in names


def read_rule(at: Field, namespace: str, *, egress: bool) -> Rule:
    """Read one element of ``ingress`` or ``egress``."""
    peers_name = "to" if egress else "from"
    body = at.mapping().only(peers_name, "ports")
    listed, peers = read_both(
        lambda: read_each(body.listed("ports"), kubernetes_port),
        lambda: read_each(body.listed(peers_name), lambda item: _read_peer(item, namespace)),
    )
    ports = tuple(port for some in listed for port in some) or None
    distinct = dict.fromkeys(peers if egress else map(mark_source_cidr, peers))
    return Rule(egress, False, tuple(distinct) or None, ports, path=path_in_object(at))


def _read_peer(at: Field, namespace: str) -> Selector:
    body = at.mapping().only("podSelector", "namespaceSelector", "ipBlock")
    pods, namespaces, block = body.get("podSelector"), body.get("namespaceSelector"), body.get("ipBlock")
    if block is not None:
        if pods is not None or namespaces is not None:
            block.refuse("cannot be combined with podSelector or namespaceSelector")
        return read_ip_block(block)
    if pods is None and namespaces is None:
        at.refuse("needs one of podSelector, namespaceSelector and ipBlock")
    selector = read_selector(pods, kubernetes_key) if pods is not None else EVERYTHING
    if namespaces is None:
        return narrow(selector, in_namespace(namespace))
    return narrow(selector, NAMESPACED, *read_selector(namespaces, namespace_key).requirements)


FORMAT: Final = Format(
    lambda body, _, namespace: (read_spec(body.require("spec"), namespace),), annotations=(AUDIT, SHADOW)
)
