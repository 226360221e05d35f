"""Security labels, written ``source:key=value``, and their canonical text form.

Each identity represents one label set. The set's canonical form (sorted, with ``;`` after each
label) is the key under which the identity is stored in the kvstore, as in Cilium (pkg/labels,
SortedList).
"""

import re
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from cilia.contracts.ids import NamedPort

DEFAULT_SOURCE: Final = "k8s"
NODE: Final = "node"
"""Source of the labels of nodes."""
NAMESPACE: Final = "io.kubernetes.pod.namespace"
NAMESPACE_LABELS: Final = "io.cilium.k8s.namespace.labels."
CLUSTER: Final = "io.cilium.k8s.policy.cluster"
SERVICE_ACCOUNT: Final = "io.cilium.k8s.policy.serviceaccount"
NAME_OF_NAMESPACE: Final = "kubernetes.io/metadata.name"
"""Key of the label that every namespace has, with its name as the value."""
PLATFORM_PREFIX: Final = "io.cilium.k8s."
"""Prefix of the label keys that only the platform sets: a workload's namespace labels, cluster and
service account. The workload's owner cannot set them.
"""
POOLS: Final = {4: "cilia.io/pool", 6: "cilia.io/pool6"}
"""IP family -> key of the label that selects an address pool, on a pod or else its namespace."""
NAMED_PORT: Final = "named-port"
"""Source of the labels that record a pod's named ports. Pods that map a port name to different
numbers therefore get different identities.
"""


MAX_LABELS: Final = 256
"""Maximum number of labels in one label set. Each set is an etcd key and is sent to identity
subscribers.
"""
MAX_LABEL_LENGTH: Final = 1024
"""Maximum number of characters in a label. With its prefixes, the longest Kubernetes
label has 420.
"""

_CLUSTER_PREFIX: Final = f"{DEFAULT_SOURCE}:{CLUSTER}="
_CONTROL_CHARS: Final = re.compile(r"[\x00-\x1f\x7f-\x9f]")


class BadLabel(ValueError):
    """The text is not a valid label."""

    def __init__(self, text: str, reason: str) -> None:
        super().__init__(f"label {text!r}: {reason}")
        self.text = text


def is_platform_key(key: str) -> bool:
    """Return True if only the platform may set a ``k8s`` label with this key."""
    return key == NAMESPACE or key.startswith(PLATFORM_PREFIX)


def cluster_label(cluster: str) -> str:
    """Return the label that a remote cluster's identities get in the local cluster."""
    return _CLUSTER_PREFIX + cluster


def cluster_in(labels: Iterable[str]) -> str:
    """Return the remote cluster named in the labels; empty for local pods and for non-pods."""
    return next((label.removeprefix(_CLUSTER_PREFIX) for label in labels if label.startswith(_CLUSTER_PREFIX)), "")


class Label(NamedTuple):
    """One security label. ``source`` is where it comes from: k8s, reserved, cidr, node, ..."""

    source: str
    key: str
    value: str

    @classmethod
    def parse(cls, text: str) -> "Label":
        """Parse ``[source:]key[=value]``. The source defaults to ``k8s``.

        Raises:
            BadLabel: The key or the source is empty, or the text contains a ``;``.
        """
        if ";" in text:
            raise BadLabel(text, "';' separates labels and can't be part of one")
        head, equals, value = text.partition("=")
        source, colon, key = head.partition(":")
        if not colon:
            source, key = DEFAULT_SOURCE, head
        if not key or not source:
            raise BadLabel(text, "the key is empty" if source else "the source is empty")
        return cls(source, key, value if equals else "")

    def __str__(self) -> str:
        return f"{self.source}:{self.key}={self.value}" if self.value else f"{self.source}:{self.key}"


Labels = frozenset[Label]


def parse_labels(texts: Iterable[str]) -> Labels:
    """Parse a label set. Each combination of source and key may have only one value.

    Raises:
        BadLabel: A label is invalid or too long, a key has two values, or there are too many.
    """
    given = tuple(texts)
    for text in given:
        if len(text) > MAX_LABEL_LENGTH or _CONTROL_CHARS.search(text):
            raise BadLabel(
                text[:MAX_LABEL_LENGTH], f"must have at most {MAX_LABEL_LENGTH:,} characters and no control characters"
            )
    labels = frozenset(map(Label.parse, given))
    if len(labels) > MAX_LABELS:
        raise BadLabel(given[-1], f"{len(labels):,} labels were given; at most {MAX_LABELS} are allowed")
    seen: dict[tuple[str, str], Label] = {}
    for label in labels:
        other = seen.setdefault((label.source, label.key), label)
        if other != label:
            raise BadLabel(str(label), f"another label with this key already has the value {other.value!r}")
    return labels


def canonical(labels: Iterable[Label]) -> str:
    """Return the canonical text of a label set: ``source:key=value;`` for each, sorted."""
    return "".join(f"{label.source}:{label.key}={label.value};" for label in sorted(labels))


def from_canonical(text: str) -> Labels:
    """Parse text written by :func:`canonical`."""
    return frozenset(Label.parse(part) for part in text.split(";") if part)


def node(labels: Iterable[str]) -> Labels:
    """Return the label set of a remote node with labels such as ``zone=a``; empty if it has none.

    Raises:
        BadLabel: A label is invalid, or a key has two values.
    """
    own = parse_labels(f"{NODE}:{text}" for text in labels)
    return own | {Label("reserved", "remote-node", "")} if own else own


def workload(namespace: str, labels: Mapping[str, str], namespace_labels: Mapping[str, str] | None = None) -> Labels:
    """Return a workload's label set as Cilium builds it: its own labels, its namespace's labels,
    and the name of the namespace.

    Raises:
        BadLabel: One of the workload's own labels has a key that only the platform may set.
    """
    for key, value in labels.items():
        if is_platform_key(key):
            raise BadLabel(f"{key}={value}", "this key is reserved for labels that Cilia sets itself")
    of_namespace = {NAME_OF_NAMESPACE: namespace, **(namespace_labels or {})}
    return frozenset(
        {Label(DEFAULT_SOURCE, key, value) for key, value in labels.items()}
        | {Label(DEFAULT_SOURCE, NAMESPACE_LABELS + key, value) for key, value in of_namespace.items()}
        | {Label(DEFAULT_SOURCE, NAMESPACE, namespace)}
    )


def security_labels(
    namespace: str, labels: Mapping[str, str], namespace_labels: Mapping[str, str], service_account: str = ""
) -> tuple[str, ...]:
    """Return the security labels of a pod, sorted.

    Raises:
        BadLabel: A label is invalid.
    """
    account = {Label(DEFAULT_SOURCE, SERVICE_ACCOUNT, service_account)} if service_account else set()
    found = tuple(sorted(map(str, workload(namespace, labels, namespace_labels) | account)))
    parse_labels(found)
    return found


def split_workload(labels: Iterable[str]) -> tuple[dict[str, str], dict[str, str]]:
    """Return a workload's own labels and its namespace's labels; reverses :func:`workload`."""
    own, of_namespace = {}, {}
    for source, key, value in map(Label.parse, labels):
        if source == DEFAULT_SOURCE and key.startswith(NAMESPACE_LABELS):
            of_namespace[key.removeprefix(NAMESPACE_LABELS)] = value
        elif source == DEFAULT_SOURCE and not is_platform_key(key):
            own[key] = value
    of_namespace.pop(NAME_OF_NAMESPACE, None)
    return own, of_namespace


def named_port_labels(ports: Iterable[NamedPort]) -> Labels:
    """Return a label such as ``named-port:http/TCP/8080`` for each named port of a pod.

    A named port in a policy means the number that each pod assigns to that name. All pods of an
    identity share one policy map state, so these labels ensure that they agree on the number.
    """
    return frozenset(Label(NAMED_PORT, f"{name}/{protocol.upper()}/{port}", "") for name, protocol, port in ports)
