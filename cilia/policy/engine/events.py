"""Events that the engine takes: policies, identities, endpoints, services, the enforcement mode."""

from dataclasses import dataclass

from cilia.contracts.ids import Identity
from cilia.contracts.labels import Labels
from cilia.contracts.service_parts import ServicePart
from cilia.policy.engine.options import Mode
from cilia.policy.engine.rules import Clusters, Policy
from cilia.policy.engine.selectors import ContainerPort


@dataclass(frozen=True, slots=True)
class PolicyPut:
    """A policy was written."""

    policy: Policy


@dataclass(frozen=True, slots=True)
class PolicyRemoved:
    """A policy was deleted; unknown keys are no error."""

    key: str


@dataclass(frozen=True, slots=True)
class IdentityPut:
    """An identity exists, with these labels. One with a ``cidr:`` label stands for that prefix."""

    identity: Identity
    labels: Labels


@dataclass(frozen=True, slots=True)
class IdentityRemoved:
    """An identity is gone; unknown ones are no error."""

    identity: Identity


@dataclass(frozen=True, slots=True)
class EndpointsChanged:
    """Pods of an identity came, changed or went; may come before the identity.

    Attributes:
        added: Addresses that no pod of it had.
        ports: All named ports of its pods.
        removed: Addresses that no pod of it has any more.
    """

    identity: Identity
    added: frozenset[str]
    ports: frozenset[ContainerPort]
    removed: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class ServiceChanged:
    """The object of a service or a slice was written, or is gone (None)."""

    key: str
    part: ServicePart | None


@dataclass(frozen=True, slots=True)
class ModeSet:
    """The enforcement mode was changed; with ``audit`` denials are let through and reported,
    whoever's they are.
    """

    mode: Mode
    audit: bool = False
    peer_clusters: Clusters = Clusters.LOCAL
    """Clusters that a selector means if it names none."""


Event = PolicyPut | PolicyRemoved | IdentityPut | IdentityRemoved | EndpointsChanged | ServiceChanged | ModeSet
