"""Parses the label selectors of Cilium and Kubernetes policies, and scopes them to namespaces.

Cilium's keys may name a source (``k8s:``, ``any:``, ``reserved:``, ``cidr:``); without one any
source counts. Selectors of Kubernetes always mean labels of the source ``k8s``.
"""

import re
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from cilia.contracts.labels import NAMESPACE, NAMESPACE_LABELS, NODE
from cilia.manifests.documents import Field
from cilia.model.policy.engine.rules import (
    ANY_SOURCE,
    CIDR,
    NAMESPACED,
    RESERVED,
    Clusters,
    Operator,
    Requirement,
    Selector,
    parse_prefix,
)

SOURCES: Final = (
    "k8s",
    ANY_SOURCE,
    RESERVED,
    CIDR,
    "cidrgroup",
    "fqdn",
    "container",
    "unspec",
    NODE,
    "cni",
    "generated",
)
_NAME_RE: Final = re.compile(r"[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?")
_DNS_SUBDOMAIN: Final = re.compile(r"(?=.{1,253}$)[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*")
KeyReader = Callable[[Field, str], tuple[str, str]]


def read_selector(at: Field, read_key: KeyReader, *, without: tuple[str, str] | None = None) -> Selector:
    """Read ``matchLabels`` and ``matchExpressions``; no requirement selects everything.

    Args:
        without: (source, key) that is left out of ``matchLabels``.
    """
    body = at.mapping().only("matchLabels", "matchExpressions")
    found: list[Requirement] = []
    for text, item in body.inner("matchLabels").labels():
        source, key = read_key(item, text)
        value = read_label_value(item)
        if (source, key) != without:
            found.append(Requirement(source, key, Operator.IN, (value,)))
    found += [_read_expression(item, read_key) for item in body.listed("matchExpressions")]
    return _normalise(Selector(tuple(found)))


def _normalise(selector: Selector) -> Selector:
    """Sort the requirements, so that equivalent selectors compare equal."""
    ordered = sorted(
        set(selector.requirements), key=lambda item: (item.key, item.source, item.operator.value, item.values)
    )
    return replace(selector, requirements=tuple(ordered))


def _read_expression(at: Field, read_key: KeyReader) -> Requirement:
    body = at.mapping().only("key", "operator", "values")
    name = body.require("key")
    source, key = read_key(name, name.text())
    operator = Operator(body.require("operator").one_of([item.value for item in Operator]))
    values = body.get("values")
    items = values.items() if values is not None else []
    if operator in (Operator.IN, Operator.NOT_IN) and not items:
        (values or at).refuse(f"the operator {operator.value} needs values")
    if operator in (Operator.EXISTS, Operator.ABSENT) and values is not None and items:
        values.refuse(f"the operator {operator.value} takes no values")
    return Requirement(source, key, operator, tuple(sorted({read_label_value(item) for item in items})))


def read_label_value(at: Field) -> str:
    """Read the value of a label."""
    text = at.text()
    if text and not _NAME_RE.fullmatch(text):
        at.refuse("is not a valid label value: at most 63 letters, digits, '-', '_' and '.', alphanumeric at both ends")
    return text


def _check_key(at: Field, key: str) -> None:
    prefix, slash, name = key.rpartition("/")
    if not _NAME_RE.fullmatch(name) or (slash and not _DNS_SUBDOMAIN.fullmatch(prefix)):
        at.refuse(f"{key!r} is not a valid label key: use [DNS name/]name, with a name of at most 63 characters")


def cilium_key(at: Field, text: str) -> tuple[str, str]:
    """Read ``[source:]key``."""
    source, colon, key = text.partition(":")
    if not colon:
        source, key = ANY_SOURCE, text
    if source not in SOURCES:
        at.refuse(f"{source!r} is not a label source; use one of {', '.join(SOURCES)}")
    if source == CIDR:
        try:
            return CIDR, str(parse_prefix(key))
        except ValueError:
            at.refuse(f"{key!r} is not a valid CIDR")
    if source in ("cidrgroup", "fqdn"):
        at.mark_unenforced()
        return source, key
    _check_key(at, key.removeprefix(NAMESPACE_LABELS))  # the prefix does not count towards the length limit
    return source, key


def node_key(at: Field, text: str) -> tuple[str, str]:
    """Read a node selector's ``[source:]key``. The default source is ``node``."""
    source, key = cilium_key(at, text if ":" in text else f"{ANY_SOURCE}:{text}")
    return NODE if source == ANY_SOURCE else source, key


def select_nodes(at: Field) -> Selector:
    """Read a node selector. It matches only remote nodes, because a pod's own node is ``host``."""
    return narrow(read_selector(at, node_key), Requirement(RESERVED, "remote-node", Operator.EXISTS))


def kubernetes_key(at: Field, text: str) -> tuple[str, str]:
    """Read a key of a pod selector."""
    _check_key(at, text)
    return "k8s", text


def namespace_key(at: Field, text: str) -> tuple[str, str]:
    """Read a key of a namespace selector."""
    _check_key(at, text)
    return "k8s", NAMESPACE_LABELS + text


def narrow(selector: Selector, *requirements: Requirement) -> Selector:
    """Return a narrower selector."""
    return _normalise(replace(selector, requirements=selector.requirements + requirements))


def in_namespace(namespace: str) -> Requirement:
    """Return the requirement that a workload is in a namespace."""
    return Requirement("k8s", NAMESPACE, Operator.IN, (namespace,))


def read_subject(at: Field, read_key: KeyReader, namespace: str) -> Selector:
    """Read a subject selector, and limit it to the policy's namespace, even if its ``matchLabels``
    name another namespace.
    """
    if not namespace:
        return read_selector(at, read_key)
    return narrow(read_selector(at, read_key, without=("k8s", NAMESPACE)), in_namespace(namespace))


def scope_peer(selector: Selector, *, namespace: str) -> Selector:
    """Limit a peer selector as Cilium does (pkg/k8s/apis/cilium.io/utils).

    A selector that names reserved labels is not limited. Any other selector is limited to the
    policy's namespace, unless it selects namespaces itself. It is also limited to workloads,
    because ``world`` would otherwise meet a ``NotIn`` of namespaces. The engine decides which
    clusters the selector covers (cilia/model/policy/engine/clusters.py).
    """
    if any(item.source == RESERVED for item in selector.requirements):
        return replace(selector, clusters=Clusters.ALL)
    places = [
        item.operator
        for item in selector.requirements
        if item.source in ("k8s", ANY_SOURCE) and (item.key == NAMESPACE or item.key.startswith(NAMESPACE_LABELS))
    ]
    if namespace and not places:
        return narrow(selector, in_namespace(namespace))
    is_of_workloads = namespace and (Operator.IN in places or Operator.EXISTS in places)
    return selector if is_of_workloads else narrow(selector, NAMESPACED)
