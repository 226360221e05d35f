"""Request and response of ``policy.explain``, which explains the verdict on a flow."""

from enum import StrEnum

from cilia.contracts.calls import OBSERVERS, Call
from cilia.contracts.direction import Direction
from cilia.contracts.host_policy import HostFirewall
from cilia.contracts.http_requests import HttpRequest
from cilia.contracts.ids import NodeName, Revision
from cilia.contracts.messages import Message


class PeerSelector(Message, frozen=True):
    """Source or destination of a flow. It is given either by ``name``, or as a hypothetical pod
    with ``labels`` in ``namespace``.
    """

    name: str = ""
    """A pod as ``namespace/name``, a remote cluster's pod as ``cluster/namespace/name``, a numeric
    identity, an entity such as ``host``, or an address. A destination can also be a DNS name.
    """
    labels: tuple[str, ...] = ()
    """Labels of a hypothetical pod, each as ``key=value`` or ``source:key=value``."""
    namespace: str = "default"


class ExplainFlow(Message, frozen=True):
    """``policy.explain``: evaluate a flow and report what decides its verdict."""

    source: PeerSelector
    destination: PeerSelector
    port: str
    """``80/TCP``, ``http/TCP`` (a named port of the destination) or ``8/ICMP`` (an ICMP type)."""
    at_least: Revision = Revision(0)
    """Minimum revision to evaluate against. The replica waits for it for a limited time."""
    names: tuple[str, ...] = ()
    """DNS names by which the source has looked up the destination."""
    query: str = ""
    """Evaluate a DNS query for this name. The destination is the DNS server."""
    request: HttpRequest | None = None
    """HTTP request or TLS server name to evaluate, in addition to the connection."""
    audited: tuple[Direction, ...] = ()
    """The sides whose endpoints are in audit mode, which only their agents know."""
    is_unencrypted: bool = False
    """The flow travels between nodes in clear text, so its pods are not authenticated."""
    firewalls: dict[NodeName, HostFirewall] = {}
    """The responses of agents to ``host-firewall``. Without one, a node's guarded flows are
    unknown, and its version is taken from its last report.
    """


class RulePath(Message, frozen=True):
    """Location of a rule: the key of its policy and the field that contains it."""

    policy: str
    rule: str
    """Path of the field, such as ``spec.ingress[0]``."""


class RuleClause(Message, frozen=True):
    """One HTTP rule or server name within a rule."""

    policy: str
    rule: str
    allows: str
    """The clause's conditions, as readable text."""


class TierStep(Message, frozen=True):
    """The result of one tier for a flow."""

    tier: str
    """``Admin``, ``NetworkPolicy`` (which includes Cilium's kinds) or ``Baseline``."""
    action: str = ""
    """``Accept``, ``Deny`` or ``Pass``; empty if the tier has no verdict on the flow."""
    path: RulePath | None = None
    """The matching rule of a ClusterNetworkPolicy."""
    priority: int = 0
    is_audited: bool = False
    """The rule's denial is only reported, so the tier continues."""


class Criterion(StrEnum):
    """Part of a rule that a flow is compared with."""

    SUBJECT = "subject"
    """The pods that the policy selects."""
    PEER = "peer"
    PORT = "port"
    REQUEST = "request"
    """The HTTP request or TLS server name. This value and its mismatch kinds occur only if the
    caller gave a request.
    """


class MismatchKind(StrEnum):
    """Property in which a flow differs from a rule."""

    LABEL = "label"
    NAMESPACE = "namespace"
    CLUSTER = "cluster"
    ENTITY = "entity"
    CIDR = "cidr"
    SERVICE = "service"
    EXCEPT = "except"
    PORT = "port"
    PROTOCOL = "protocol"
    PORT_NAME = "port-name"
    NOBODY = "nobody"
    """The rule lists no peers."""
    METHOD = "method"
    PATH = "path"
    HOST = "host"
    HEADER = "header"
    SERVER_NAME = "server-name"


class Mismatch(Message, frozen=True):
    """One difference between a flow and what a rule requires."""

    criterion: Criterion
    kind: MismatchKind
    wanted: str
    found: str
    is_about_names: bool = False
    """DNS names differ. ``kind`` is then ``entity``, because clients reject unknown kinds."""


class NearRule(Message, frozen=True):
    """A rule that would allow a flow except for a few mismatches."""

    policy: str
    rule: str
    mismatches: tuple[Mismatch, ...]
    allows: str = ""
    """The rule's HTTP clause or server name that the request was compared with."""


class VerdictReason(StrEnum):
    """Reason for the policy verdict on one side of a flow."""

    RULE = "rule"
    """One or more rules match, and each of them alone would give this verdict."""
    DEFAULT_DENY = "default-deny"
    """No rule matches, and policies put the subject into default deny."""
    CLOSED = "closed"
    """No rule matches. The enforcement mode denies the flow, or the subject has no labels yet."""
    OPEN = "open"
    """No rule denies, and no policy isolates the subject."""
    HOST = "host"
    """A node can always reach its own pods, unless a rule denies it."""
    HAIRPIN = "hairpin"
    """A pod can always reach itself through a service."""
    MODE = "mode"
    """Enforcement is off."""
    PROHIBITED = "prohibited"
    """Pods may never send this traffic to that peer, or receive it, regardless of policy."""
    NOT_ENFORCED = "not-enforced"
    """The subject is not an endpoint of the cluster, so it has no policy."""
    REMOTE = "remote"
    """The subject is a pod of another cluster, whose policies are not known here."""
    REFUSED = "refused"
    """Envoy refuses the request before it applies HTTP rules."""


class Side(Message, frozen=True):
    """Policy verdict on one side of a flow: egress at the source or ingress at the destination."""

    direction: Direction
    subject: str
    allowed: bool
    because: VerdictReason
    rules: tuple[RulePath, ...] = ()
    isolated_by: tuple[str, ...] = ()
    nearest: tuple[NearRule, ...] = ()
    suggestion: str = ""
    """The smallest policy that allows the flow on this side, as YAML. Empty if a rule denies the
    flow, unless that rule is in the Baseline tier.
    """
    audited: bool = False
    """The flow is denied for the given reason, but audit mode forwards and reports it."""
    services: tuple[str, ...] = ()
    """Services that the rules refer to and that have the peer as a backend."""
    notes: tuple[str, ...] = ()
    """Sentences about how the verdict depends on DNS, HTTP and TLS."""
    needs_names: bool = False
    """The subject has ``toFQDNs`` rules, but the request gave no names for the address."""
    authentication: str = ""
    """``required`` or ``test-always-fail``, if a deciding rule has that authentication mode. The
    verdict assumes that the cluster encrypts, unless the request has ``is_unencrypted``.
    """
    is_proxied: bool = False
    """The connection goes through Envoy on this side."""
    clauses: tuple[RuleClause, ...] = ()
    """The first HTTP and TLS rules that allow the request, or else those of the connection."""
    assumption: str = ""
    """A statement about a secret that must be true for the rules to allow the request."""
    blocked_by: str = ""
    """Why the pod's node drops the flow whatever the rules say: ``lockdown``, ``labels``,
    ``policy-not-ready``, ``peer-not-ready``, ``secret``, ``no-frontend``, ``no-backend``,
    ``source-range``, ``no-egress-gateway`` or ``nat-protocol``. Only the command line sets it.
    Unless the rules deny the flow too, ``because`` is then ``prohibited``.
    """
    is_denied_explicitly: bool = False
    """An Admin Deny or an ``egressDeny`` matches, so the denial also holds through gateways."""
    secrets: tuple[str, ...] = ()
    """Secrets, as ``namespace/name``, without which Envoy refuses the flow."""
    node: str = ""
    """The node whose host firewall gives this verdict."""
    guard: str = ""
    """Name of the node's guarded flow that no rule can deny. ``because`` is ``not-enforced``."""
    tiers: tuple[TierStep, ...] = ()
    """The flow's path through the tiers; empty if no ClusterNetworkPolicy concerns this side."""
    names_gateway: bool = False
    """The destination is a gateway, and an egress rule names it. That opens the port's routes."""
    needs_named_gateway: bool = False
    """As a gateway's backend, the destination is open only on a listener that a rule names."""


class BackendVerdict(Message, frozen=True):
    """Verdict on a flow to one particular backend of a service."""

    address: str
    port: int
    pod: str
    allowed: bool


class EgressPath(Message, frozen=True):
    """How a new flow of a pod leaves the cluster under an egress gateway policy."""

    pod: str
    policy: str
    gateway: str = ""
    """The gateway that the pod's node uses now."""
    address: str = ""
    standbys: tuple[str, ...] = ()
    """The other gateways that respond to the pod's node."""
    drop: str = ""
    """The drop reason, if the flow cannot leave."""
    problem: str = ""
    """Why the flow is dropped, or why its gateway is unknown."""


class Explained(Message, frozen=True):
    """Response to ``policy.explain``. A flow is allowed if both sides allow it."""

    source: str
    destination: str
    protocol: str
    port: int
    allowed: bool
    egress: Side
    ingress: Side
    revision: Revision = Revision(0)
    """Revision of the state that was evaluated."""
    service: str = ""
    """The service that was given on the command line, if any. ``destination`` is then one of its
    backends, a denied one if there is one.
    """
    backends: tuple[BackendVerdict, ...] = ()
    names: tuple[str, ...] = ()
    """DNS names of the destination that were evaluated."""
    query: str = ""
    request: str = ""
    """The request that was evaluated, without its headers."""
    choices: tuple[str, ...] = ()
    """How the client's node selects a backend, if it does not use all backends of the service."""
    has_host_firewall: bool = False
    """The cluster's host firewall is on."""
    egress_paths: tuple[EgressPath, ...] = ()
    """The source's pods that an egress gateway policy applies to. Only the command line sets it."""

    @property
    def is_proxied(self) -> bool:
        """Whether HTTP or TLS rules apply at the source or at the destination."""
        return self.egress.is_proxied or self.ingress.is_proxied

    @property
    def deciding(self) -> tuple[tuple[str, str], ...]:
        """The deciding policies, each with a rule. The rule is empty for a default deny."""
        found: list[tuple[str, str]] = []
        for side in (self.egress, self.ingress):
            found += ((path.policy, path.rule) for path in side.rules)
            found += ((key, "") for key in side.isolated_by)
        return tuple(dict.fromkeys(found))

    @property
    def leniency(self) -> tuple[bool, bool, bool]:
        """Sort key that puts a denial first, then a conditional verdict, then a proxied flow."""
        return self.allowed, not self.assumption, not self.is_proxied

    @property
    def assumption(self) -> str:
        """The condition under which an allowed request passes; empty if the verdict is certain."""
        claims = dict.fromkeys(filter(None, (self.egress.assumption, self.ingress.assumption)))
        return " and ".join(claims) if self.allowed else ""


POLICY_EXPLAIN = Call("policy", "explain", ExplainFlow, Explained, OBSERVERS)
