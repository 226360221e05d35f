"""Typed rules: the common form of Cilium and Kubernetes policies, on which the engine works.

A :class:`Policy` is one policy object, with one :class:`Spec` for each selector of the pods that it
applies to. All types are frozen and compare by value, so that an unchanged spec is recognised when
its object is written again.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from enum import Enum, StrEnum
from functools import lru_cache
from ipaddress import IPv4Network, IPv6Network, ip_network
from typing import Final

from cilia.contracts.labels import NAMESPACE, Label
from cilia.contracts.layer7 import Layer7Rule
from cilia.contracts.tables import policy_cookie

Prefix = IPv4Network | IPv6Network

ANY_SOURCE: Final = "any"
RESERVED: Final = "reserved"
CIDR: Final = "cidr"
CIDR_GROUP: Final = "cidrgroup"


class Operator(Enum):
    """Operator of a requirement on its key."""

    IN = "In"
    NOT_IN = "NotIn"
    EXISTS = "Exists"
    ABSENT = "DoesNotExist"


@dataclass(frozen=True, slots=True)
class Requirement:
    """One condition on one label key.

    If ``source`` is ``any``, a label from any source can meet it.
    """

    source: str
    key: str
    operator: Operator
    values: tuple[str, ...] = ()

    def admits(self, labels: "LabelView") -> bool:
        """Return True if the labels meet it. As in Kubernetes, an absent key meets ``NotIn``."""
        value = labels.get((self.source, self.key))
        if self.source == CIDR_GROUP and value is not None and self.values:
            # A prefix has one value for each group that covers it, and one group is enough.
            start = group_value_key(self.key, "")
            found = (each for (_, key), each in labels.items() if key.startswith(start))
            return any((each in self.values) is (self.operator is Operator.IN) for each in (value, *found))
        match self.operator:
            case Operator.IN:
                return value is not None and value in self.values
            case Operator.NOT_IN:
                return value is None or value not in self.values
            case Operator.EXISTS:
                return value is not None
            case Operator.ABSENT:
                return value is None


def group_value_key(key: str, value: str) -> str:
    """Return a second key for a CIDR group's label, which other groups' values do not overwrite."""
    return f"{key}={value}"


LabelView = dict[tuple[str, str], str]
"""(source, key) -> value. Each key is also stored under the source ``any``."""


@dataclass(frozen=True, slots=True)
class Block:
    """A Kubernetes ``ipBlock``. It matches any peer with such an address, including pods."""

    cidr: Prefix
    excepts: tuple[Prefix, ...] = ()
    one_suffices: bool = False
    """One pod in the block is enough to select its identity. The block then has no exceptions."""

    def holds(self, prefix: Prefix) -> bool:
        """Return True if every address of ``prefix`` is in the block."""
        return within(prefix, self.cidr) and not any(within(prefix, hole) for hole in self.excepts)


@dataclass(frozen=True, slots=True)
class AddressList:
    """Single addresses, as integers. They select an identity if all of its pods are listed."""

    ipv4: frozenset[int]
    ipv6: frozenset[int]
    one_suffices: bool
    """One listed pod is enough to select its identity. Deny rules need this."""


class Clusters(Enum):
    """The clusters of a mesh in which a selector matches pods."""

    LOCAL = "local"
    ALL = "all"


@dataclass(frozen=True, slots=True)
class Selector:
    """Matches the peers that meet all requirements and whose addresses are in ``block`` or
    ``listed``, if either is set.
    """

    requirements: tuple[Requirement, ...] = ()
    block: Block | None = None
    listed: AddressList | None = None
    clusters: Clusters | None = None
    """The clusters that it covers unless a requirement names clusters; None uses the default."""
    is_remote_only: bool = False
    """It matches no peer of the local cluster."""
    is_source_cidr: bool = False
    """It is a CIDR of an ingress rule, so it matches a node's gateway by the node's address."""
    is_subject: bool = False
    """It selects the subjects of a spec, so it sees fewer labels of a gateway's replica."""
    is_node_selector: bool = False
    """It selects the nodes that a host spec applies to (:mod:`.hosts`)."""
    lacks_address: bool = False
    """It matches only the identities that have no prefix."""

    @property
    def is_by_address(self) -> bool:
        """Whether the selector depends on pod addresses."""
        return self.block is not None or self.listed is not None


EVERYTHING: Final = Selector()
ALL_PEERS: Final = Selector(clusters=Clusters.ALL)
"""Matches every peer in every cluster, like a rule without peers."""


@dataclass(frozen=True, slots=True)
class ServiceReference:
    """An element of ``toServices``. An empty namespace or name is a wildcard."""

    namespace: str
    name: str = ""
    labels: Selector = EVERYTHING


@dataclass(frozen=True, slots=True)
class PortRange:
    """Ports ``first``..``last`` (or ICMP types) of one IP protocol; 0..65535 is every port."""

    protocol: int
    first: int = 0
    last: int = 65_535


@dataclass(frozen=True, slots=True)
class NamedPort:
    """A named port. It is resolved at the subject for ingress, and at each peer for egress."""

    protocol: int
    name: str


Ports = tuple[PortRange | NamedPort, ...]


class Authentication(Enum):
    """A rule's ``authentication.mode``. Where rules overlap, the strictest mode wins."""

    DISABLED = "disabled"
    REQUIRED = "required"
    ALWAYS_FAIL = "test-always-fail"
    """The rule is a deny rule, with the drop reason of a failed authentication."""


class Tier(StrEnum):
    """A ClusterNetworkPolicy's tier. All other policies come between these two."""

    ADMIN = "Admin"
    BASELINE = "Baseline"


class Action(StrEnum):
    """The effect of a tiered rule (cilia/model/policy/engine/tiers.py)."""

    ACCEPT = "Accept"
    DENY = "Deny"
    PASS = "Pass"
    MAY_PASS = "MayPass"
    """Only the engine makes these. Later rules of the tier still deny, but an Accept passes."""
    EXCEPT = "Except"
    """Only the engine makes these. The next rule does not match this rule's peers."""
    LEARN = "Learn"
    """Only the engine makes these. The peers' DNS answers count for ``domainNames``."""


@dataclass(frozen=True, slots=True)
class FamilyPeers:
    """The peers that are, or may be, in a rule's ``networks`` of one address family."""

    ip_version: int
    certain: tuple[Selector, ...]
    possible: tuple[Selector, ...] = ()


@dataclass(frozen=True, slots=True)
class Rule:
    """Peers and ports that one element of a policy allows or denies.

    Attributes:
        egress: The direction, seen from the subject.
        peers: Any of these; None is any peer at all, also from outside of the cluster; () is none.
        ports: Any of these; None is every protocol and port.
        path: Field of the policy that it comes from, such as ``spec.ingress[0]``.
        services: Services whose backends are its peers; the engine fills those in.
        is_fallback: The engine added the rule for an unreadable CIDR group.
        fqdns: Normalized patterns of ``toFQDNs``. The rule then has no peers.
        dns: Normalized patterns of a DNS rule, which limits the queries to its peers and ports. Its
            ports are single ports of UDP and TCP.
        layer7: HTTP and TLS rules, which limit what it allows. Its ports are then TCP. The engine
            fills in ``cookie``, ``peers`` and ``fqdns`` when it makes entries.
        action: Set exactly in a spec with a tier. ``deny`` is then set for Deny.
        by_family: Further peers of ``networks``, which the engine fills in.
        ip_version: 4 or 6 if the engine made the rule for one address family.
    """

    egress: bool
    deny: bool
    peers: tuple[Selector, ...] | None
    ports: Ports | None
    path: str = ""
    services: tuple[ServiceReference, ...] = ()
    is_fallback: bool = False
    fqdns: tuple[str, ...] = ()
    dns: tuple[str, ...] = ()
    authentication: Authentication = Authentication.DISABLED
    layer7: Layer7Rule | None = None
    action: Action | None = None
    by_family: tuple[FamilyPeers, ...] = ()
    ip_version: int = 0

    @property
    def requires_authentication(self) -> bool:
        """Whether it allows its peers if they are authenticated, and denies them otherwise."""
        return self.authentication is Authentication.REQUIRED

    @property
    def prefixes(self) -> frozenset[Prefix]:
        """Prefixes that its peers name, exceptions included."""
        return frozenset(prefix for peer in self.peers or () for prefix in _selector_prefixes(peer))

    @property
    def is_named(self) -> bool:
        """Whether the rule has a named port."""
        return any(isinstance(port, NamedPort) for port in self.ports or ())


def split_named_ports(rule: Rule) -> tuple[Rule, ...]:
    """Move the named ports of an egress rule for any peer into a rule with an explicit selector.

    A port name is resolved at each peer, so it cannot be part of a wildcard-peer entry.
    """
    if rule.peers is not None or not rule.egress or not rule.is_named:
        return (rule,)
    ports = rule.ports or ()
    named = tuple(port for port in ports if isinstance(port, NamedPort))
    numbered = tuple(port for port in ports if isinstance(port, PortRange))
    by_name = replace(rule, peers=(ALL_PEERS,), ports=named)
    return (by_name, replace(rule, ports=numbered)) if numbered else (by_name,)


@dataclass(frozen=True, slots=True)
class Spec:
    """Rules of one policy for the subjects that one selector selects."""

    subject: Selector
    rules: tuple[Rule, ...]
    isolates_ingress: bool
    isolates_egress: bool
    audit: bool = False
    """Traffic that only audited specs deny is forwarded and reported."""
    tier: Tier | None = None
    """With a tier, the first matching rule decides, and the spec isolates no subject."""
    priority: int = 0
    """The order within the tier: the lowest first, and then the smallest policy key."""
    denies_unknown_pods: bool = False
    """Its denials extend to local pods whose labels are unknown (:mod:`.unknown_pods`)."""

    def __post_init__(self) -> None:
        if not self.subject.is_subject and self.tier is not Tier.ADMIN:  # see gateways.py
            object.__setattr__(self, "subject", replace(self.subject, is_subject=True))

    def isolates(self, egress: bool) -> bool:
        """Return True if subjects are denied by default in a direction."""
        return self.isolates_egress if egress else self.isolates_ingress

    @property
    def has_dns_rule(self) -> bool:
        """Whether its subjects can learn addresses from some DNS server."""
        return self.has_domain_names or any(rule.dns and (rule.peers != () or rule.services) for rule in self.rules)

    @property
    def has_domain_names(self) -> bool:
        """Whether it has a tier and names. Its subjects learn from :mod:`.tiers`."""
        return self.tier is not None and any(rule.fqdns for rule in self.rules)

    @property
    def enforced(self) -> "Spec":
        """The spec without the parts that an audit only reports: denials, isolation and
        authentication.
        """
        if not self.audit:
            return self
        allows = tuple(replace(rule, authentication=Authentication.DISABLED) for rule in self.rules if not rule.deny)
        return replace(self, rules=allows, isolates_ingress=False, isolates_egress=False)


@dataclass(frozen=True, slots=True)
class PrefixGroup:
    """Prefixes with a name and labels, by which rules may select them (CiliumCIDRGroup)."""

    prefixes: frozenset[Prefix]
    labels: tuple[tuple[str, str], ...]
    """The labels of the group's prefixes, under the source :data:`CIDR_GROUP`."""
    is_unreadable: bool = False
    """It cannot be read, is reduced, or has a second name. Only deny rules select its prefixes."""


GROUP_NAME: Final = "io.cilium.policy.cidrgroupname/"
"""Prefix of the label key that carries a CIDR group's name."""


@dataclass(frozen=True)
class Policy:
    """One policy object. Its ``key`` comes from :func:`cilia.contracts.tables.policy_object_key`.

    A ``shadow`` policy is not enforced. It is only evaluated, to report how it would affect flows.
    """

    key: str
    specs: tuple[Spec, ...]
    shadow: bool = False
    group: PrefixGroup | None = None
    host_specs: tuple[Spec, ...] = ()
    """The specs with a ``nodeSelector``. They take effect only as part of a host version."""

    @classmethod
    def of(cls, key: str, specs: tuple[Spec, ...], *, shadow: bool, group: PrefixGroup | None = None) -> "Policy":
        """Return a policy, with its specs for pods and for nodes apart."""
        for_pods = tuple(each for each in specs if not each.subject.is_node_selector)
        return cls(key, for_pods, shadow, group, tuple(each for each in specs if each.subject.is_node_selector))

    @property
    def all_specs(self) -> tuple[Spec, ...]:
        """The specs for pods and for nodes."""
        return self.specs + self.host_specs

    def with_rules(self, change: Callable[[Rule], Rule]) -> "Policy":
        """Return a copy of the policy with ``change`` applied to each rule."""
        return replace(self, specs=tuple(replace(spec, rules=tuple(map(change, spec.rules))) for spec in self.specs))

    @property
    def cookie(self) -> int:
        """The number that identifies the policy in map entries."""
        return policy_cookie(self.key)

    @property
    def services(self) -> frozenset[ServiceReference]:
        """The ``toServices`` references of all rules."""
        return frozenset(each for spec in self.all_specs for rule in spec.rules for each in rule.services)

    @property
    def has_layer7(self) -> bool:
        """Whether it has HTTP or TLS rules."""
        return any(rule.layer7 for spec in self.specs for rule in spec.rules)

    @property
    def has_ip_blocks(self) -> bool:
        """Whether any peer selector depends on pod addresses."""
        return any(peer.is_by_address for spec in self.specs for rule in spec.rules for peer in rule.peers or ())

    @property
    def prefixes(self) -> frozenset[Prefix]:
        """Prefixes that need an identity while the policy exists, exceptions included."""
        named = frozenset(prefix for spec in self.all_specs for rule in spec.rules for prefix in rule.prefixes)
        return named | self.group.prefixes if self.group is not None else named


def _selector_prefixes(selector: Selector) -> list[Prefix]:
    found = [parse_prefix(item.key) for item in selector.requirements if item.source == CIDR]
    if selector.block is not None:
        found += [selector.block.cidr, *selector.block.excepts]
    return found


def within(inner: Prefix, outer: Prefix) -> bool:
    """Return True if ``inner`` is part of ``outer``; prefixes of different families never are."""
    if isinstance(inner, IPv4Network):
        return isinstance(outer, IPv4Network) and inner.subnet_of(outer)
    return isinstance(outer, IPv6Network) and inner.subnet_of(outer)


@lru_cache(maxsize=65_536)
def parse_prefix(key: str) -> Prefix:
    """Parse the key of a ``cidr:`` label. IPv6 has dashes there, because a colon ends the
    source.
    """
    return ip_network(key.replace("-", ":"), strict=False)


def unmap(prefix: Prefix) -> Prefix:
    """Turn an IPv4-mapped prefix into IPv4, because the ipcache has one key for both."""
    mapped = prefix.network_address.ipv4_mapped if isinstance(prefix, IPv6Network) else None
    return prefix if mapped is None else IPv4Network((mapped, prefix.prefixlen - 96))


def cidr_label(prefix: Prefix) -> Label:
    """Return the label of the identity that stands for a prefix."""
    text = str(prefix).replace(":", "-")
    return Label(CIDR, f"0{text}" if text.startswith("-") else text, "")


NAMESPACED: Final = Requirement("k8s", NAMESPACE, Operator.EXISTS)
"""A requirement that only workloads meet."""
