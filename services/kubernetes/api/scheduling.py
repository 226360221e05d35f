"""Tells whether the scheduler can put a pod on a node. No I/O."""

from collections.abc import Mapping
from datetime import datetime

from msgspec import field

from services.kubernetes.api.objects import Part


class LabelledMetadata(Part, frozen=True):
    """The metadata by which objects are selected."""

    name: str
    uid: str = ""
    deletion_timestamp: str = ""
    labels: dict[str, str] = field(default_factory=dict)


class Condition(Part, frozen=True):
    """A condition in an object's status."""

    type: str
    status: str


class _NodeCondition(Condition, frozen=True):
    last_transition_time: datetime | None = None


class _Taint(Part, frozen=True):
    key: str
    effect: str
    value: str = ""


class _NodeSpec(Part, frozen=True):
    taints: tuple[_Taint, ...] = ()


class _Address(Part, frozen=True):
    address: str


class _NodeStatus(Part, frozen=True):
    addresses: tuple[_Address, ...] = ()
    conditions: tuple[_NodeCondition, ...] = ()


class Node(Part, frozen=True):
    """A Node."""

    metadata: LabelledMetadata
    spec: _NodeSpec = _NodeSpec()
    status: _NodeStatus = _NodeStatus()

    @property
    def is_unreachable(self) -> bool:
        """Whether its kubelet is silent. A node that only lacks a pod network is reachable."""
        return any((each.type, each.status) == ("Ready", "Unknown") for each in self.status.conditions)

    def unreachable_seconds(self, now: float) -> float:
        """Return how long the node has been unreachable at a Unix time, by its own condition."""
        since = next((each.last_transition_time for each in self.status.conditions if each.type == "Ready"), None)
        return now - since.timestamp() if since and self.is_unreachable else 0.0

    def has_address(self, address: str) -> bool:
        """Return True if the node reports an address."""
        return _Address(address) in self.status.addresses


class _Toleration(Part, frozen=True):
    key: str = ""
    operator: str = "Equal"
    value: str = ""
    effect: str = ""

    def tolerates(self, taint: _Taint) -> bool:
        applies = self.key in ("", taint.key) and self.effect in ("", taint.effect)
        return applies and (self.operator == "Exists" or self.value == taint.value)


class _Requirement(Part, frozen=True):
    key: str
    operator: str
    values: tuple[str, ...] = ()

    def matches(self, labels: Mapping[str, str]) -> bool:
        value = labels.get(self.key)
        if self.operator in ("In", "NotIn"):
            return (value in self.values) == (self.operator == "In")
        if self.operator in ("Exists", "DoesNotExist"):
            return (value is not None) == (self.operator == "Exists")
        try:
            difference = int(value or "") - int(self.values[0])
        except (ValueError, IndexError):
            return False
        return difference > 0 if self.operator == "Gt" else difference < 0


class _Term(Part, frozen=True):
    match_expressions: tuple[_Requirement, ...] = ()
    match_fields: tuple[_Requirement, ...] = ()

    def matches(self, node: Node) -> bool:
        results = [each.matches(node.metadata.labels) for each in self.match_expressions]
        results += [each.matches({"metadata.name": node.metadata.name}) for each in self.match_fields]
        return bool(results) and all(results)


class _NodeSelector(Part, frozen=True):
    node_selector_terms: tuple[_Term, ...] = ()


class _NodeAffinity(Part, frozen=True):
    required: _NodeSelector | None = field(default=None, name="requiredDuringSchedulingIgnoredDuringExecution")


class _Affinity(Part, frozen=True):
    node_affinity: _NodeAffinity = _NodeAffinity()


class PodSpec(Part, frozen=True):
    """The part of a pod's spec that selects its node."""

    node_name: str = ""
    node_selector: dict[str, str] = field(default_factory=dict)
    tolerations: tuple[_Toleration, ...] = ()
    affinity: _Affinity = _Affinity()

    def fits(self, node: Node) -> bool:
        """Return True if the node's labels and taints let the scheduler put this pod there."""
        required = self.affinity.node_affinity.required
        taints = (each for each in node.spec.taints if each.effect != "PreferNoSchedule")
        return (
            self.node_selector.items() <= node.metadata.labels.items()
            and (required is None or any(term.matches(node) for term in required.node_selector_terms))
            and all(any(each.tolerates(taint) for each in self.tolerations) for taint in taints)
        )
