"""Settings of one agent."""

import os
import re
from collections.abc import Callable
from enum import StrEnum
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from typing import ClassVar, Final, NoReturn

from msgspec import Struct
from msgspec.structs import force_setattr

from cilia.abi.enums import TableLimit
from cilia.bus import BusConfig
from cilia.config import Sources
from cilia.contracts.ids import NodeName
from cilia.contracts.labels import BadLabel
from cilia.contracts.labels import node as node_labels
from cilia.contracts.names import LABEL_IN_WORDS, is_label, is_subdomain, node_name
from cilia.errors import BadConfig
from cilia.logs import LogConfig
from cilia.telemetry import TelemetryConfig

LARGEST_MAP = 1 << 26
"""Entries; the kernel counts the bytes of a map in 32 bits."""
LONGEST_PAUSE_SECONDS = 86_400
"""Pauses are counted in 32 bits, in ticks of a thousandth of a second or more."""
MOST_EVENTS = 1_000_000
"""Reports per second; the programs count seconds of them, times ticks per second, in 32 bits."""
MOST_SERIES = 16_384
"""Series of flow metrics; the agent does nothing else while it writes them for a scrape."""
MIN_MTU_BYTES, MAX_MTU_BYTES = 576, 65_535
_DEVICE_NAME: Final = re.compile(r"[^\s/:]{1,15}\+?")
CONTEXT_LABELS: Final = tuple(
    f"{side}_{part}" for side in ("source", "destination") for part in ("namespace", "workload", "pod")
)


OWN_SETTINGS: Final = frozenset(
    {
        *("node", "ipv4", "ipv6", "labels", "uplinks", "mtu", "state_directory", "socket", "pin_directory"),
        *("nats.tls", "nats.nkey_seed_file", "nats.credentials_file", "telemetry.listen"),
        *("nats.ca_file", "nats.certificate_file", "nats.key_file"),
    }
)
"""Settings that are each node's own; the others are the same on all nodes, as a rule."""


class RoutingMode(StrEnum):
    """Way between pods of different nodes; the same on all nodes of a cluster."""

    OVERLAY = "overlay"
    """Packets travel in VXLAN between the nodes' underlay addresses."""
    NATIVE = "native"
    """Packets travel as they are, by way of the other node's underlay address, on a shared link."""


class HostRouting(StrEnum):
    """Path of the flows between pods and the host's uplinks (docs/hosts.md)."""

    AUTO = "auto"
    """Like ``bpf``, except for flows that IPsec policies or the host's own NAT may apply to."""
    BPF = "bpf"
    """Flows bypass the host's stack and its firewall."""
    STACK = "stack"
    """Flows pass the host's stack and its firewall, in both directions. NodePort flows do not."""


class MapSizes(Struct, frozen=True, kw_only=True):
    """Capacities of maps, in entries; 0 keeps the object's own, or takes what the share of memory
    gives.
    """

    memory_share: float = 0.0025
    """Part of the node's memory that flows and mappings may take together, where no size is given
    for them.
    """
    least_entries: int = 131072
    """Smallest size of each of these maps, however little the share is."""
    most_entries: int = 1 << 24
    conntrack: int = 0
    """Size of each family's map of flows; 0: from memory."""
    nat: int = 0
    """Size of the map of NAT mappings; 0: from memory."""
    external: int = 131072
    """Flows from outside to services; they take memory only while they last."""
    flow_share: float = 0.5
    """Part of the free entries of each family's map of flows that one endpoint may hold of what it
    begins, and of what comes to it.
    """
    endpoints: int = 0
    ipcache: int = 0
    policy: int = 0
    non_masquerade: int = 0

    def __post_init__(self) -> None:
        if not 0 <= self.memory_share <= 0.5:
            _refuse("maps.memory_share", self.memory_share, "a part of the memory, 0 to 0.5")
        if not 0 < self.flow_share <= 1:
            _refuse("maps.flow_share", self.flow_share, "a part of what is free, above 0 and up to 1")
        for name in ("nat", "endpoints", "ipcache", "policy", "non_masquerade"):
            if not 0 <= getattr(self, name) <= LARGEST_MAP:
                _refuse(f"maps.{name}", getattr(self, name), f"entries, 0 to {LARGEST_MAP}")
        for name in ("conntrack", "most_entries"):
            if not 0 <= getattr(self, name) <= TableLimit.MOST_SLOTS:
                _refuse(f"maps.{name}", getattr(self, name), f"entries, 0 to {TableLimit.MOST_SLOTS}")
        if not 0 < self.external <= LARGEST_MAP // 2:
            _refuse("maps.external", self.external, f"flows, 1 to {LARGEST_MAP // 2}")
        if not 0 < self.least_entries <= self.most_entries:
            _refuse("maps.least_entries", self.least_entries, f"must be 1 to most_entries, {self.most_entries}")


class TimeoutConfig(Struct, frozen=True, kw_only=True):
    """Idle times after which flows are forgotten."""

    tcp_seconds: int = 8000
    tcp_ample_seconds: int = 86_400
    """Idle time of an established connection while less than half of the table is taken."""
    syn_seconds: int = 60
    closing_seconds: int = 10
    other_seconds: int = 60
    crowded_seconds: int = 5
    """Idle time of a flow that nobody has answered, of an endpoint that holds its share."""

    def __post_init__(self) -> None:
        for name in self.__struct_fields__:
            if getattr(self, name) < 1:
                _refuse(f"timeouts.{name}", getattr(self, name), "seconds, 1 or more")


class HealthConfig(Struct, frozen=True, kw_only=True):
    """Probes of the other nodes (docs/health.md)."""

    period_seconds: float = 10.0
    """Time in which up to ten nodes are probed, and more take longer; 0: no probes."""
    timeout_seconds: float = 1.0
    port: int = 4240
    """TCP port of the other nodes and of their health endpoints. Equal on all nodes."""
    endpoint: bool = True
    """Run a health endpoint, and probe the forwarding path to the other nodes that run one."""
    node_port: int = 4241
    """TCP port of the node's address that leads to its health endpoint, as a NodePort does. Equal
    on all nodes. 0: NodePorts are not probed.
    """

    def __post_init__(self) -> None:
        if self.period_seconds and not 0.1 <= self.period_seconds <= LONGEST_PAUSE_SECONDS:
            _refuse("health.period_seconds", self.period_seconds, f"seconds, 0.1 to {LONGEST_PAUSE_SECONDS}, or 0")
        if not 0.01 <= self.timeout_seconds <= 60:
            _refuse("health.timeout_seconds", self.timeout_seconds, "seconds, 0.01 to 60")
        if not 0 < self.port <= 65_535:
            _refuse("health.port", self.port, "a port, 1 to 65535")
        if not 0 <= self.node_port <= 65_535 or self.node_port == self.port:
            _refuse("health.node_port", self.node_port, "a port other than health.port, 1 to 65535, or 0")


class FlowMetricsConfig(Struct, frozen=True, kw_only=True):
    """Hubble's metrics of flows (docs/metrics.md)."""

    enabled: bool = True
    """Count flows, if ``telemetry`` names a listener or a collector."""
    context: tuple[str, ...] = ()
    """Labels that tell the ends of flows, such as ``source_workload``."""
    most_series: int = 2048
    """Most series that have such labels."""
    sweep_seconds: float = 60.0
    """Pause between two looks for series whose pods have gone."""

    def __post_init__(self) -> None:
        for label in self.context:
            if label not in CONTEXT_LABELS:
                _refuse("flow_metrics.context", label, f"one of {', '.join(CONTEXT_LABELS)}")
        if not 0 <= self.most_series <= MOST_SERIES:
            _refuse("flow_metrics.most_series", self.most_series, f"series, 0 to {MOST_SERIES}")
        if not self.sweep_seconds > 0:
            _refuse("flow_metrics.sweep_seconds", self.sweep_seconds, "seconds, above 0")


class SocketScope(StrEnum):
    """Owners of the sockets that are balanced by hooks of a cgroup."""

    OFF = "off"
    """Nobody: the node's own processes reach no service."""
    NODE = "node"
    PODS = "pods"
    """The node and its pods."""


class BalancerConfig(Struct, frozen=True, kw_only=True):
    """Places where services are balanced, beside the links (docs/services/sockets.md)."""

    sockets: SocketScope = SocketScope.NODE
    cgroup: str = ""
    """Directory of the cgroup (v2) with all processes of the node; empty: the machine's root."""
    xdp: bool = False
    """Balance in the drivers of the uplinks, where they can."""


class CniConfig(Struct, frozen=True, kw_only=True):
    """Installation of the CNI plugin, by which runtimes have their containers connected."""

    configuration: str = ""
    """File for the plugin's configuration, such as ``/etc/cni/net.d/05-cilia.conflist``; empty:
    nothing is installed.
    """
    programs: str = "/opt/cni/bin"
    """Directory in which the runtime looks for plugins."""
    network: str = "cilia"
    """Name of the network."""
    chained: tuple[str, ...] = ()
    """Plugins that follow ours, such as ``portmap``."""
    hooks: str = ""
    """Directory for the hook by which podman tells its containers' annotations, such as
    ``/usr/share/containers/oci/hooks.d``; empty: there is none.
    """

    def __post_init__(self) -> None:
        if "bandwidth" in self.chained:
            _refuse("cni.chained", "bandwidth", "pods' packets pass its queues by; cilia-cni limits rates itself")


class KubernetesConfig(Struct, frozen=True, kw_only=True):
    """Pods and node as Kubernetes describes them (docs/kubernetes/pods.md)."""

    enabled: bool = False
    """Runtimes' containers are Kubernetes' pods, and have the labels that it tells, and no others.
    """
    pod_cidrs: bool = False
    """The node's blocks are its Node's ``podCIDRs``."""
    node_labels: tuple[str, ...] = ("topology.kubernetes.io/region", "node-role.kubernetes.io/*")
    """Keys of the Node's labels that the node takes besides its zone; ``*`` is any text. Nodes that
    differ in one have different identities.
    """
    wait_seconds: float = 10.0
    """Longest wait of a new pod for what Kubernetes says of it."""

    def __post_init__(self) -> None:
        if self.pod_cidrs and not self.enabled:
            _refuse("kubernetes.pod_cidrs", "true", "needs kubernetes.enabled")
        if not 0 < self.wait_seconds <= 60:
            _refuse("kubernetes.wait_seconds", self.wait_seconds, "seconds, above 0 and up to 60")


class Config(Struct, frozen=True, kw_only=True):
    """An agent runs in its node's network namespace."""

    OLD_NAMES: ClassVar[dict[str, str]] = {
        "audit_seconds": "drift_seconds",
        "maps.unmasqueraded": "maps.non_masquerade",
        "routes_repair_seconds": "routes_refresh_seconds",
    }

    node: NodeName
    """The node's name; with ``kubernetes.enabled`` it may be given as Kubernetes has it."""
    ipv4: str
    """The node's address on the underlay, and the end of its tunnels."""
    ipv6: str = ""
    """IPv6 address of the node, if it has one; tunnels carry both families over IPv4."""
    cluster: str = "local"
    pool: str = "default"
    """Pool of the pods' IPv4 addresses; empty: they have none."""
    pool6: str = ""
    """Pool of the pods' IPv6 addresses; empty: they have none."""
    labels: tuple[str, ...] = ()
    """``key=value`` of the node, by which ``fromNodes`` and ``toNodes`` of policies select it."""
    state_directory: str = "/var/lib/cilia"
    """Directory of the endpoints' records and the node's membership."""
    socket: str = "/run/cilia/agent.sock"
    pin_directory: str = "/sys/fs/bpf/cilia"
    object_file: str = ""
    """The data plane's object; empty: the one that was shipped."""
    routing: RoutingMode = RoutingMode.OVERLAY
    uplinks: tuple[str, ...] = ()
    """Devices that masquerade and serve NodePorts; a final ``+`` matches any rest of a name. Empty:
    all devices that lead out of the host.
    """
    mtu: int = 0
    """MTU of the network between the nodes, in bytes; 0: that of the device with the address
    ``ipv4``. With an overlay, pods get 50 bytes less.
    """
    host_routing: HostRouting = HostRouting.AUTO
    masquerade: bool = True
    """Give pods' packets to the world the source address that the node itself would use."""
    masquerade_exclude: tuple[str, ...] = ()
    """Networks, such as ``192.0.2.0/24``, where pods are known by their own addresses; the pods'
    own always are.
    """
    barred: tuple[str, ...] = ()
    """Addresses of machines that are no nodes, such as etcd's, with which no pod talks, whatever
    policy says.
    """
    nat_quota: int = 8192
    """Most masqueraded flows of one pod at a time; 0: an eighth of those that ``maps.nat`` has room
    for, which is the most in any case.
    """
    routes_refresh_seconds: float = 30.0
    """Pause between two comparisons of the kernel's routes with the desired ones, if none go."""
    mesh_nodes: int = 2048
    """Most nodes of other clusters at which it hears of all; beyond that, of the clusters that it
    has a use for. Those of each cluster count as the next power of two. Under native routing
    it hears of all.
    """
    vxlan_port: int = 8472
    block: int = 0xC111A
    """Number of the pods' ingress tc block; the next is the egress block."""
    conntrack_sweep_seconds: float = 30.0
    drift_seconds: float = 5.0
    """Pause between two looks for drift of the kernel's maps and programs."""
    trace_seconds: float = 5.0
    """Pause between two reports of an established flow; TCP's first and last come at once.

    0: only verdicts.
    """
    event_limit: int = 500
    """Reports per second of one pod's packets at one hook; it may save up four seconds' worth.

    0: no limit, and none of the node's.
    """
    node_event_limit: int = 4000
    """Reports per second of all pods that have spent half of what they may save up; 0: no limit."""
    event_share: float = 0.1
    """Part of a core that events may take in a flood; what that doesn't do is counted as lost."""
    flows: bool = False
    """Publish every flow on ``flow.<node>``, also while no observer requests it."""
    distinct_flows: int = 8192
    """Most distinct flows that are remembered and exported to the recorder; 0: none."""
    recent_flows: int = 4096
    """Latest flow events that are kept for ``cilia monitor --last``, some 0.5 kB each."""
    hubble_socket: str = ""
    """Unix socket for Hubble's API, such as ``hubble.sock`` beside ``socket``; empty: none."""
    nats: BusConfig = BusConfig()
    balancer: BalancerConfig = BalancerConfig()
    cni: CniConfig = CniConfig()
    kubernetes: KubernetesConfig = KubernetesConfig()
    health: HealthConfig = HealthConfig()
    flow_metrics: FlowMetricsConfig = FlowMetricsConfig()
    maps: MapSizes = MapSizes()
    timeouts: TimeoutConfig = TimeoutConfig()
    telemetry: TelemetryConfig = TelemetryConfig()
    log: LogConfig = LogConfig()
    sources: Sources = Sources()

    def __post_init__(self) -> None:
        if self.kubernetes.enabled and is_subdomain(self.node):
            force_setattr(self, "node", node_name(self.node))
        if self.kubernetes.enabled and self.cni.hooks:
            _refuse("cni.hooks", self.cni.hooks, "with kubernetes.enabled no annotation gives labels")
        if not is_label(self.node):
            _refuse("node", self.node, f"a node's name is {LABEL_IN_WORDS}")
        _check_address("ipv4", self.ipv4, IPv4Address)
        if self.ipv6:
            _check_address("ipv6", self.ipv6, IPv6Address)
        if self.mtu and not MIN_MTU_BYTES <= self.mtu <= MAX_MTU_BYTES:
            _refuse("mtu", self.mtu, f"bytes, {MIN_MTU_BYTES} to {MAX_MTU_BYTES}, or 0")
        for name in self.uplinks:
            if not _DEVICE_NAME.fullmatch(name):
                _refuse("uplinks", name, "a device's name of up to 15 characters, or the start of one followed by '+'")
        for cidr in self.masquerade_exclude:
            _check_address("masquerade_exclude", cidr, ip_network)
        for address in self.barred:
            _check_address("barred", address, ip_address)
        if not 0 <= self.trace_seconds <= LONGEST_PAUSE_SECONDS:
            _refuse("trace_seconds", self.trace_seconds, f"seconds, 0 to {LONGEST_PAUSE_SECONDS}")
        for name in ("conntrack_sweep_seconds", "drift_seconds", "routes_refresh_seconds"):
            if not 0 < getattr(self, name) <= LONGEST_PAUSE_SECONDS:
                _refuse(name, getattr(self, name), f"seconds, above 0 and up to {LONGEST_PAUSE_SECONDS}")
        if not 0 < self.event_share <= 1:
            _refuse("event_share", self.event_share, "a part of a core, above 0 and up to 1")
        for name in ("event_limit", "node_event_limit"):
            if not 0 <= getattr(self, name) <= MOST_EVENTS:
                _refuse(name, getattr(self, name), f"reports per second, 0 to {MOST_EVENTS}")
        try:
            node_labels(self.labels)
        except BadLabel as error:
            _refuse("labels", ",".join(self.labels), str(error))
        for name in ("nat_quota", "recent_flows"):
            if not 0 <= getattr(self, name) <= LARGEST_MAP:
                _refuse(name, getattr(self, name), f"flows, 0 to {LARGEST_MAP}")
        if self.mesh_nodes < 0:
            _refuse("mesh_nodes", self.mesh_nodes, "nodes, 0 or more")
        if not self.versions:
            raise BadConfig("pool", self.pool, source="configuration", reason="pods need a pool: this, pool6 or both")

    @property
    def cni_socket(self) -> str:
        """Socket of the CNI plugin, beside the API's."""
        return self.socket.removesuffix(".sock") + ".cni"

    @property
    def cni_deletions(self) -> str:
        """Directory of the deletions that the plugin keeps while no agent answers."""
        return os.path.join(self.state_directory, "deletions")

    @property
    def versions(self) -> tuple[int, ...]:
        """The families of which pods get an address."""
        return tuple(version for version, pool in ((4, self.pool), (6, self.pool6)) if pool)


def _refuse(field: str, value: object, reason: str) -> NoReturn:
    raise BadConfig(field, str(value), source="configuration", reason=reason)


def _check_address(field: str, text: str, kind: Callable[[str], object]) -> None:
    try:
        kind(text)
    except ValueError as error:
        raise BadConfig(field, text, source="configuration", reason=str(error)) from error
