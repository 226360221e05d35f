"""The agent's API: newline-delimited JSON on its unix socket, and the same calls on the bus.

On the socket, a request is one line, ``{"call": "endpoint-create", "arguments": {...}}``, and the
response is one line that holds a :class:`~.messages.Reply`. On the bus, a call is a request to
``cilia.v1.<cluster>.node.<node>.<call>``. Flows are published on
``cilia.v1.<cluster>.flow.<node>.<stream>``.
"""

from enum import StrEnum

from msgspec import Raw

from cilia.contracts import calls
from cilia.contracts.calls import AGENTS, DOCKER, OBSERVERS
from cilia.contracts.encryption import NodeEncryption
from cilia.contracts.ids import EndpointId, Identity, NamedPort, NodeName, Revision
from cilia.contracts.messages import Count, Empty, Message
from cilia.contracts.networks import NetworkMembership
from cilia.contracts.node_health import NodeHealth
from cilia.contracts.pod_pools import NO_CHOICE, PoolChoice
from cilia.contracts.realisation import Postponed
from cilia.contracts.recovery import Checkpoint
from cilia.contracts.tables import PolicyEntry, PolicyKey


class Call(Message, frozen=True):
    """A request on the socket."""

    call: str
    arguments: Raw = Raw(b"{}")
    traceparent: str = ""


class MonitorFilter(Message, frozen=True):
    """``monitor``, on the socket only: stream flows, one per line. Empty fields match all."""

    kinds: tuple[str, ...] = ()
    """``verdict``, ``drop``, ``trace``, ``dns``, ``http`` or ``tls``. The last three are sent
    only if they are listed.
    """
    endpoint: str = ""
    """``namespace/name`` of the source or the destination."""


class HostPort(Message, frozen=True):
    """A port on the node that is forwarded to one of its pods."""

    port: int
    target: int
    """The pod's port."""
    protocol: str = "TCP"
    address: str = ""
    """Node address on which the port is served; empty means all addresses."""


class CreateEndpoint(Message, frozen=True):
    """Request to connect a pod to the network.

    Idempotent if the network namespace is the same, and so is either the pod's namespace and name
    or its attachment.
    """

    namespace: str
    name: str
    netns: str
    """Path of the pod's network namespace, such as ``/run/netns/web``."""
    labels: dict[str, str] = {}
    """Labels of the pod. The labels of its namespace are added to them."""
    namespace_labels: dict[str, str] = {}
    interface: str = "eth0"
    """Name of the device in the pod."""
    named_ports: tuple[NamedPort, ...] = ()
    timeout_seconds: float = 10.0
    attachment: str = ""
    """The container runtime's attachment, as ``network/container/interface``.

    Several attachments can have the same pod name, because a pod's new container is created before
    the old one is deleted.
    """
    addresses: tuple[str, ...] = ()
    """Addresses that the pod must get, at most one per family. The agent chooses the rest."""
    ingress_rate: int = 0
    """Limit on the average rate that the pod receives, in bits per second; 0 means no limit."""
    egress_rate: int = 0
    """Limit on the average rate that the pod sends, in bits per second; 0 means no limit."""
    uid: str = ""
    """UID of the Kubernetes pod whose labels the endpoint follows; empty if there is none."""
    service_account: str = ""
    host_ports: tuple[HostPort, ...] = ()
    """Host ports that a Kubernetes node serves for the pod."""
    staging_netns: str = ""
    """For Docker: create the pod's device unconfigured in this namespace, under the name
    :func:`staged_interface`. The caller moves it into ``netns``, which need not exist yet, and
    configures it. The caller then repeats the request without this field.
    """
    pools: PoolChoice = NO_CHOICE
    """The address pools that the annotations of the pod and its namespace name."""
    aliases: tuple[str, ...] = ()
    """DNS names besides the pod's name; by default the value of its label ``app``. A repeated
    request may replace them.
    """
    owner: str = ""
    """``Kind/name`` of the pod's workload. If it is empty, the workload is guessed from the pod's
    name. A repeated request may replace it.
    """
    membership: NetworkMembership | None = None
    """The container's Docker networks. A repeated request may replace them."""


def staged_interface(mac: str) -> str:
    """Return the name of a pod's device while it is in ``CreateEndpoint.staging_netns``."""
    return f"cil{mac.replace(':', '')}"


class EndpointReference(Message, frozen=True):
    """Names a local endpoint by ``id``, by ``attachment``, or by ``namespace`` and ``name``."""

    id: EndpointId = EndpointId(0)
    namespace: str = ""
    name: str = ""
    attachment: str = ""


class RelabelEndpoint(Message, frozen=True):
    """Request to replace an endpoint's labels, which usually changes its identity."""

    endpoint: EndpointReference
    labels: dict[str, str]
    namespace_labels: dict[str, str] = {}


class LabelEndpoint(Message, frozen=True):
    """Request to change some of an endpoint's labels, as a merge patch (RFC 7386).

    A value of None removes the label. Labels that are not listed stay.
    """

    endpoint: EndpointReference
    labels: dict[str, str | None]
    namespace_labels: dict[str, str | None] = {}
    replace: bool = False
    """Remove the pod's own labels that are not listed. Namespace labels are not affected."""


class AuditEndpoint(Message, frozen=True):
    """Request to turn an endpoint's audit mode on or off. The mode survives restarts."""

    endpoint: EndpointReference
    audit: bool
    """Forward and report the packets that policy would drop."""


class AwaitPrefixes(Message, frozen=True):
    """Request to wait until the node's ipcache contains the given external prefixes."""

    prefixes: tuple[str, ...]
    """Prefixes such as ``10.0.0.0/8``."""
    timeout_seconds: float = 2.0


class AwaitAddresses(Message, frozen=True):
    """Request to wait until the node's ipcache maps a pod's addresses to its identity."""

    addresses: tuple[str, ...]
    identity: Identity
    timeout_seconds: float = 1.0
    revision: Revision = Revision(0)
    """If set, the node must also enforce this policy revision, and must not map the addresses to
    any other pod's identity.
    """


class AwaitSecrets(Message, frozen=True):
    """``secrets-wait``: respond once Envoy enforces the current values of some secrets."""

    names: tuple[str, ...]
    timeout_seconds: float = 10.0


class RuleNeeds(Message, frozen=True):
    """What some rules depend on, besides the BPF maps."""

    dns_proxy: bool = False
    envoy: bool = False
    secrets: tuple[str, ...] = ()


class AwaitPolicy(Message, frozen=True):
    """Request to wait until the node enforces a policy revision, or a later one, for its pods.

    The request fails if part of the policy does not fit into the policy map.
    """

    revision: Revision
    timeout_seconds: float = 1.0
    needs: RuleNeeds | None = None
    """If set, check these too, and list the obstacles in the response instead of failing."""


class PolicyEnforced(Empty, frozen=True, omit_defaults=True):
    """Response to ``policy-wait``."""

    obstacles: dict[Identity, str] = {}
    """Why the policy of a local identity does not work yet."""
    postponed: Postponed | None = None
    """Set while the node enforces all denials of its policies, but not all permissions."""
    checkpoint: Checkpoint = Checkpoint()
    """The revisions that the agent confirms are those of an etcd with this checkpoint."""


class EndpointState(StrEnum):
    """Lifecycle state of a local endpoint."""

    WAITING_FOR_IDENTITY = "waiting-for-identity"
    """The identity component has not assigned an identity yet."""
    WAITING_FOR_POLICY = "waiting-for-policy"
    """The policy for its identity is not programmed yet, so all its packets are dropped."""
    READY = "ready"
    DISCONNECTING = "disconnecting"
    """The endpoint's kernel state is removed, or about to be. Its row in the endpoints table and
    its record on the node are deleted next.
    """


class AgentState(StrEnum):
    """Overall health of an agent."""

    STARTING = "starting"
    """The agent started recently and is not ready yet."""
    READY = "ready"
    DEGRADED = "degraded"
    """Something has failed. See the loops and their ``last_error`` for details."""


class LocalEndpoint(Message, frozen=True):
    """Everything that a node knows about one of its endpoints."""

    id: EndpointId
    namespace: str
    name: str
    node: NodeName
    state: EndpointState
    identity: Identity
    labels: tuple[str, ...]
    """Security labels, sorted."""
    ipv4: str
    """IPv4 address. Like ``ipv6``, it is empty if the pod has no address of that family."""
    gateway: str
    mac: str
    interface: str
    """Name of the device in the pod."""
    host_interface: str
    ifindex: int
    netns: str
    policy_revision: int = 0
    """Revision of the pod's resolved policy that the node enforces (the sequence of the table
    ``resolved``). If it is 0, all the pod's packets are dropped.
    """
    ipv6: str = ""
    gateway_ipv6: str = ""
    audit: bool = False
    """Packets that policy would drop are forwarded and reported."""
    known_everywhere: bool = True
    """Every node whose policy selects the pod's identity had applied it when the pod got it."""
    unaware_nodes: tuple[NodeName, ...] = ()
    """Nodes that had not applied the identity, and so may drop the pod's first packets. Empty if
    these nodes could not be determined.
    """
    attachment: str = ""
    """The container runtime's attachment, as ``network/container/interface``."""
    owner: str = ""
    """``Kind/name`` of the pod's workload; empty if the runtime did not report it."""
    is_blocked: bool = False
    """All its packets are dropped, because its Pod's labels cannot become an identity."""
    policy_problem: str = ""
    """Why the pod's current policy does not fit on the node; empty if it fits."""
    held_for: tuple[NodeName, ...] = ()
    """Nodes that have yet to confirm the pod. Its traffic with their pods is dropped."""
    is_held_for_all: bool = False
    """Its traffic with the pods of all other nodes is dropped, as while its node rejoins."""
    segment: str = ""
    """The Docker network of this link; empty if the network driver did not connect it."""
    gets_deny_response: bool = False
    """Connections that its egress policy denies fail at once."""
    ignored_labels: tuple[str, ...] = ()
    """Those of ``labels`` that are not part of the identity, because no selector uses them."""
    is_router: bool = False
    """Source address verification is off: it may send with addresses from outside the cluster."""


class LocalEndpoints(Message, frozen=True):
    """All endpoints of a node, sorted by ID."""

    endpoints: tuple[LocalEndpoint, ...]


class PolicyRule(Message, frozen=True):
    """One entry of an endpoint's policy map, as stored in the kernel."""

    key: PolicyKey
    entry: PolicyEntry


class EndpointPolicy(Message, frozen=True):
    """The policy that is enforced for an endpoint."""

    endpoint: EndpointId
    identity: Identity
    revision: int
    rules: tuple[PolicyRule, ...]


class MapSummary(Message, frozen=True):
    """A BPF map of this node."""

    name: str
    kind: str
    key_bytes: int
    value_bytes: int
    entries: int
    """Number of entries. An array counts its non-zero entries; a ring buffer reports -1."""
    max_entries: int
    memory_bytes: int


class MapList(Message, frozen=True):
    """All maps of this node."""

    maps: tuple[MapSummary, ...]


class MapQuery(Message, frozen=True):
    """Query for the contents of a map."""

    name: str
    limit: int = 1000


class MapContents(Message, frozen=True):
    """Entries of a map, as the fields of each key and value. Addresses are given as text."""

    name: str
    entries: tuple[tuple[dict[str, int | str], dict[str, int | str]], ...]
    truncated: bool = False


class TableStatus(Message, frozen=True):
    """State of a node's copy of a table."""

    name: str
    complete: bool
    shards: int
    rows: int
    sequence: int
    resyncs: int
    """Number of snapshots requested because of a gap in the sequence."""


class LoopName(StrEnum):
    """Names of the agent's reconcilers and background loops."""

    REGISTRATION = "registration"
    ROWS = "rows"
    RECORDS = "records"
    IPCACHE = "ipcache"
    HOST_ADDRESSES = "host addresses"
    POLICY = "policy"
    ROUTES = "routes"
    SERVICES = "services"
    SOCKET_HOOKS = "socket hooks"
    SOCKETS = "sockets"
    XDP = "xdp"
    NON_MASQUERADE = "non-masquerade"
    DRIFT = "drift"
    FLOWS = "flows"
    FLOW_QUOTA = "flow quota"
    POD_LABELS = "pod labels"
    MESH = "mesh"


class LoopStatus(Message, frozen=True):
    """State of a reconciler."""

    name: LoopName
    desired: int
    """Number of objects in the desired state."""
    pending: int
    """Number of objects that do not match the desired state yet."""
    failures: int
    last_error: str = ""
    is_quiet: bool = False
    """``failures`` counts past events, and none of them is recent enough for a warning."""


class AgentStatus(Message, frozen=True):
    """Status of an agent, of its tables and its reconcilers."""

    node: NodeName
    state: AgentState
    version: str
    pid: int
    uptime_seconds: float
    ipv4: str
    pod_cidrs: tuple[str, ...]
    endpoints: Count
    endpoints_ready: Count
    rss_bytes: Count
    bus_connected: bool
    tables: tuple[TableStatus, ...] = ()
    loops: tuple[LoopStatus, ...] = ()
    missing_features: tuple[str, ...] = ()
    """Kernel features that are missing and that the agent works without."""
    defences_off: tuple[str, ...] = ()
    """Protections against pods that this kernel cannot provide, one sentence each."""
    ipv6: str = ""
    settings: str = ""
    """Digest of the settings that are normally equal on all nodes; empty if not reported."""
    unprotected_containers: tuple[str, ...] = ()
    """Containers on this machine, with their links, that use other networks and have no policy."""
    ailment: str = ""
    """Why the agent is degraded; empty if it is healthy."""
    endpoints_audited: int = 0
    health: NodeHealth | None = None
    """The node's row of the connectivity matrix; None if it probes no other nodes."""
    docker_problems: tuple[str, ...] = ()
    """Problems of the Docker network driver on this machine, and of its containers."""
    warnings: tuple[str, ...] = ()
    """Problems that do not make the agent unready, such as a BGP session that is down."""
    encryption: NodeEncryption | None = None
    """The node's encryption state; None while encryption is off."""


AGENT_STATUS = calls.Call("agent", "status", Empty, AgentStatus, DOCKER | OBSERVERS)
"""Get the state of the agent, its tables and its loops."""
AGENT_ENDPOINT_CREATE = calls.Call("agent", "endpoint-create", CreateEndpoint, LocalEndpoint, DOCKER)
"""Connect a pod. The reply follows once its policy is enforced."""
AGENT_ENDPOINT_DELETE = calls.Call("agent", "endpoint-delete", EndpointReference, Empty, DOCKER)
"""Disconnect a pod. Idempotent."""
AGENT_ENDPOINT_RELABEL = calls.Call("agent", "endpoint-relabel", RelabelEndpoint, LocalEndpoint)
AGENT_ENDPOINT_LABEL = calls.Call("agent", "endpoint-label", LabelEndpoint, LocalEndpoint)
AGENT_ENDPOINT_AUDIT = calls.Call("agent", "endpoint-audit", AuditEndpoint, LocalEndpoint)
AGENT_ENDPOINT_REPUBLISH = calls.Call("agent", "endpoint-republish", EndpointReference, Empty)
"""Give the endpoint with this ID the current identity of its labels, if possible."""
AGENT_ENDPOINT_LIST = calls.Call("agent", "endpoint-list", Empty, LocalEndpoints, DOCKER | OBSERVERS)
"""List the node's endpoints."""
AGENT_ENDPOINT_GET = calls.Call("agent", "endpoint-get", EndpointReference, LocalEndpoint, OBSERVERS)
"""Get one endpoint."""
AGENT_POLICY_GET = calls.Call("agent", "policy-get", EndpointReference, EndpointPolicy, OBSERVERS)
"""Get the policy entries of an endpoint."""
AGENT_POLICY_WAIT = calls.Call("agent", "policy-wait", AwaitPolicy, PolicyEnforced)
AGENT_PREFIXES_WAIT = calls.Call("agent", "prefixes-wait", AwaitPrefixes, Empty)
AGENT_ADDRESSES_WAIT = calls.Call("agent", "addresses-wait", AwaitAddresses, Empty, AGENTS)
AGENT_SECRETS_WAIT = calls.Call("agent", "secrets-wait", AwaitSecrets, Empty)
AGENT_MAP_LIST = calls.Call("agent", "map-list", Empty, MapList, OBSERVERS)
"""List the node's BPF maps."""
AGENT_MAP_GET = calls.Call("agent", "map-get", MapQuery, MapContents, OBSERVERS)
