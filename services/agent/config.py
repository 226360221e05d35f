"""Defines and validates the agent's settings. Users read the fields' docstrings in ``--help``."""

import os
import re
from collections.abc import Callable
from enum import StrEnum
from ipaddress import IPv4Address, IPv4Network, IPv6Address, ip_address, ip_network
from typing import ClassVar, Final, NoReturn

from msgspec import Struct
from msgspec.structs import force_setattr

from cilia.abi.enums import TableLimit
from cilia.bus import BusConfig
from cilia.configuration.config import Sources
from cilia.contracts.ids import NodeName
from cilia.contracts.labels import BadLabel
from cilia.contracts.labels import node as node_labels
from cilia.contracts.names import LABEL_IN_WORDS, is_label, is_subdomain, node_name
from cilia.contracts.services import NODE_PORTS
from cilia.diagnostics.logs import LogConfig
from cilia.diagnostics.telemetry import TelemetryConfig
from cilia.dns.resolv_conf import DNS_PORT, MAX_SERVERS, Server, parse_server
from cilia.errors import BadConfig
from cilia.hubble.metric_options import CONTEXT_LABELS, IDENTIFIERS, OPTIONS
from services.agent.proxy_config import ProxyConfig

LARGEST_MAP = 1 << 26
"""Maximum number of entries in a BPF map, because the kernel stores a map's size in bytes in 32
bits.
"""
MAX_PAUSE_SECONDS = 86_400
"""Maximum interval, because the data plane counts time in 32 bits, in ticks of at least 1 ms."""
MAX_EVENTS = 1_000_000
"""Maximum event rate per second. The BPF rate limiter multiplies it by the burst's seconds and by
the ticks per second, and the product must fit into 32 bits.
"""
MAX_SERIES = 16_384
"""Maximum number of flow metric series, because rendering them for a scrape blocks the agent."""
MIN_MTU_BYTES, MAX_MTU_BYTES = 576, 65_535
_DEVICE_NAME: Final = re.compile(r"[^\s/:]{1,15}\+?")
MIN_COPY_RATE, MAX_COPY_RATE = 128, 100_000
OWN_SETTINGS: Final = frozenset(
    {
        *("node", "ipv4", "ipv6", "labels", "uplinks", "mtu", "state_directory", "socket", "pin_directory"),
        *("nats.tls", "nats.nkey_seed_file", "nats.credentials_file", "telemetry.listen"),
        *("nats.ca_file", "nats.certificate_file", "nats.key_file"),
    }
)
"""Settings that are expected to differ between nodes. All others should normally be equal."""


class RoutingMode(StrEnum):
    """How packets travel between pods of different nodes."""

    OVERLAY = "overlay"
    """Packets are tunnelled in VXLAN between the nodes' addresses."""
    NATIVE = "native"
    """Packets are routed to the other node without a tunnel. See also ``native_fallback``."""


class NativeFallback(StrEnum):
    """How native routing reaches the pods of nodes in other subnets (docs/guides/hosts.md)."""

    NONE = "none"
    """All nodes must share a link."""
    ROUTES = "routes"
    """Packets follow the host's routes, so the routers must know the pod networks."""
    TUNNEL = "tunnel"
    """Packets are tunnelled in VXLAN."""


class Dispatch(StrEnum):
    """How native routing carries an external client's packets to a backend on another node."""

    OPTION = "option"
    """Packets take the same path as those between pods, and some have an IP option."""
    TUNNEL = "tunnel"
    """Packets are tunnelled in VXLAN, so that routers see no IP option."""


class HostRouting(StrEnum):
    """Path of the flows between pods and the host's uplinks (docs/guides/hosts.md)."""

    AUTO = "auto"
    """Like ``bpf``, except for flows that IPsec policies or the host's own NAT may apply to."""
    BPF = "bpf"
    """Flows bypass the host's stack and its firewall."""
    STACK = "stack"
    """Flows pass the host's stack and its firewall, in both directions. NodePort flows do not."""


class MapSizes(Struct, frozen=True, kw_only=True):
    """Capacities of the BPF maps."""

    memory_share: float = 0.0025
    """Fraction of the node's memory for both conntrack tables and the NAT map together, 0 to 0.5.
    It determines the size of each of them that has no explicit size.
    """
    least_entries: int = 131072
    """Minimum number of entries in a map that is sized by ``maps.memory_share``."""
    most_entries: int = 1 << 24
    """Maximum number of entries in a map that is sized by ``maps.memory_share``, up to
    16,777,216.
    """
    conntrack: int = 0
    """Number of entries in the conntrack table of each address family, up to 16,777,216. If 0,
    ``maps.memory_share`` determines the size.
    """
    nat: int = 0
    """Number of entries in the NAT map. A masqueraded flow takes two. If 0, ``maps.memory_share``
    determines the size.
    """
    external: int = 131072
    """Maximum number of tracked flows from outside clients to Services. Their memory is allocated
    on demand.
    """
    flow_share: float = 0.5
    """Conntrack quota of one endpoint, as a fraction of the table's free entries, above 0 and up to
    1. Inbound and outbound flows have separate quotas.
    """
    endpoints: int = 0
    """Number of entries in the map of local pods. Each pod address takes one. If 0, the map has
    4,096 entries.
    """
    ipcache: int = 0
    """Number of entries in the ipcache, which maps addresses and prefixes to identities. If 0, the
    map has 512,000 entries.
    """
    policy: int = 0
    """Number of entries in the policy map, which all pods of the node share. If 0, the map has
    262,144 entries.
    """
    non_masquerade: int = 0
    """Number of entries in the map of destination networks that are not masqueraded. If 0, the map
    has 16,384 entries.
    """

    def __post_init__(self) -> None:
        if not 0 <= self.memory_share <= 0.5:
            _refuse("maps.memory_share", self.memory_share, "must be a fraction of the memory, 0 to 0.5")
        if not 0 < self.flow_share <= 1:
            _refuse("maps.flow_share", self.flow_share, "must be a fraction of the free entries, above 0 and up to 1")
        for name in ("nat", "endpoints", "ipcache", "policy", "non_masquerade"):
            if not 0 <= getattr(self, name) <= LARGEST_MAP:
                _refuse(f"maps.{name}", getattr(self, name), f"must be 0 to {LARGEST_MAP} entries")
        for name in ("conntrack", "most_entries"):
            if not 0 <= getattr(self, name) <= TableLimit.MAX_SLOTS:
                _refuse(f"maps.{name}", getattr(self, name), f"must be 0 to {TableLimit.MAX_SLOTS} entries")
        if not 0 < self.external <= LARGEST_MAP // 2:
            _refuse("maps.external", self.external, f"must be 1 to {LARGEST_MAP // 2} flows")
        if not 0 < self.least_entries <= self.most_entries:
            _refuse("maps.least_entries", self.least_entries, f"must be 1 to most_entries ({self.most_entries})")


class TimeoutConfig(Struct, frozen=True, kw_only=True):
    """Idle times after which conntrack entries expire. Each is at least one second."""

    tcp_seconds: int = 8000
    """Idle timeout of an established TCP connection. It also applies to a tracked flow of any
    protocol that policy now denies.
    """
    tcp_ample_seconds: int = 86_400
    """Idle timeout of an established TCP connection while the conntrack table is less than half
    full, and of one from outside to a Service. It applies only if it exceeds
    ``timeouts.tcp_seconds``.
    """
    syn_seconds: int = 60
    """Idle timeout of a TCP connection that is not established yet."""
    closing_seconds: int = 10
    """Idle timeout of a TCP connection that was closed or reset. A closed connection from outside
    to a Service uses ``timeouts.other_seconds`` instead.
    """
    other_seconds: int = 60
    """Idle timeout of UDP, ICMP and all other flows that are not TCP."""
    crowded_seconds: int = 5
    """Idle timeout of unanswered flows and DNS queries of an endpoint that has reached its
    conntrack quota.
    """

    def __post_init__(self) -> None:
        for name in self.__struct_fields__:
            if getattr(self, name) < 1:
                _refuse(f"timeouts.{name}", getattr(self, name), "must be at least 1 second")


class HealthConfig(Struct, frozen=True, kw_only=True):
    """Health probes between nodes."""

    period_seconds: float = 60.0
    """Duration of one round of probes, 0.1 to 86,400. In a round, each agent probes up to ten
    nodes, and the agents together cover every node. 0 turns off the probes and the health endpoint.
    """
    timeout_seconds: float = 1.0
    """Timeout of one probe, 0.01 to 60. Time during which the agent itself is stalled does not
    count towards it.
    """
    port: int = 4240
    """TCP port that is probed on other nodes and on their health endpoints. It must be equal on all
    nodes.
    """
    endpoint: bool = True
    """Run a health endpoint, and probe the forwarding path to the other nodes that run one."""
    node_port: int = 4241
    """TCP port of the node's address that leads to its health endpoint, as a NodePort does. It must
    be equal on all nodes, and differ from ``health.port``. If 0, NodePorts are not probed.
    """

    def __post_init__(self) -> None:
        if self.period_seconds and not 0.1 <= self.period_seconds <= MAX_PAUSE_SECONDS:
            _refuse("health.period_seconds", self.period_seconds, f"must be 0.1 to {MAX_PAUSE_SECONDS} seconds, or 0")
        if not 0.01 <= self.timeout_seconds <= 60:
            _refuse("health.timeout_seconds", self.timeout_seconds, "must be 0.01 to 60 seconds")
        if not 0 < self.port <= 65_535:
            _refuse("health.port", self.port, "must be 1 to 65535")
        if not 0 <= self.node_port <= 65_535 or self.node_port == self.port:
            _refuse("health.node_port", self.node_port, "must be 0 to 65535 and differ from health.port")


class FlowMetricsConfig(Struct, frozen=True, kw_only=True):
    """The ``hubble_*`` metrics, which count flow events."""

    enabled: bool = True
    """Count flow events. This takes effect only with ``telemetry.listen`` or
    ``telemetry.otlp_endpoint``.
    """
    context: tuple[str, ...] = ()
    """Additional metric labels that identify the ends of a flow. The choices are
    ``source_namespace``, ``source_workload``, ``source_pod``, ``destination_namespace``,
    ``destination_workload`` and ``destination_pod``.
    """
    source_context: tuple[str, ...] = ()
    """Value of the metric label ``source``: the first of these that the sender has. The choices are
    ``namespace``, ``pod``, ``pod-name``, ``workload``, ``workload-name``, ``app``, ``identity``,
    ``reserved-identity``, ``dns`` and ``ip``. If empty, there is no such label.
    """
    destination_context: tuple[str, ...] = ()
    """Value of the metric label ``destination``, with the same choices as
    ``flow_metrics.source_context``.
    """
    options: tuple[str, ...] = ()
    """Options of single metrics (docs/reference/monitoring.md). The choices are ``dns:query``,
    ``flow:l7``, ``http:v1``, ``policy:match``, ``flows-to-world:any-drop``, ``flows-to-world:port``
    and ``flows-to-world:syn-only``.
    """
    most_series: int = 2048
    """Maximum number of series with context labels, 0 to 16,384. Series that also have a port, a
    DNS name or an external address have a separate limit of the same size.
    """
    sweep_seconds: float = 60.0
    """Interval at which the series of deleted pods are removed."""

    def __post_init__(self) -> None:
        ends = dict.fromkeys(("source_context", "destination_context"), IDENTIFIERS)
        for name in ends:  # Cilium separates them with a bar
            force_setattr(self, name, tuple(part.strip() for each in getattr(self, name) for part in each.split("|")))
        for name, choices in {"context": CONTEXT_LABELS, "options": OPTIONS, **ends}.items():
            for value in getattr(self, name):
                if value not in choices:
                    _refuse(f"flow_metrics.{name}", value, f"must be one of {', '.join(choices)}")
        if not 0 <= self.most_series <= MAX_SERIES:
            _refuse("flow_metrics.most_series", self.most_series, f"must be 0 to {MAX_SERIES} series")
        if not self.sweep_seconds > 0:
            _refuse("flow_metrics.sweep_seconds", self.sweep_seconds, "must be above 0 seconds")


class HubbleExportConfig(Struct, frozen=True, kw_only=True):
    """Export of flows to a rotating file in Hubble's JSON format (docs/guides/export.md)."""

    file_path: str = ""
    """File to which the agent appends flow events, or ``stdout``. A relative path starts in
    ``state_directory``. If empty, the export is off.
    """
    file_max_size_mb: int = 10
    """Size in MiB at which the file is rotated, 1 to 1,048,576."""
    file_max_backups: int = 5
    """Number of rotated files to keep, up to 10,000. 0 keeps all of them, as in Cilium."""
    file_compress: bool = False
    """Compress rotated files with gzip."""
    allowlist: str = ""
    """Hubble's filters as JSON objects, separated by commas or white space. Only events that match
    one of them are exported. If empty, all events are.
    """
    denylist: str = ""
    """Filters for events that are not exported, in the form of ``hubble_export.allowlist``."""
    fieldmask: tuple[str, ...] = ()
    """Fields of Hubble's flows to write, such as ``source.pod_name``. If empty, all are written."""

    def __post_init__(self) -> None:
        if self.file_path and (os.path.basename(self.file_path) in ("", ".", "..") or not self.file_path.isprintable()):
            _refuse("hubble_export.file_path", self.file_path, "must be the path of a file, or stdout")
        for name, low, high in (("file_max_size_mb", 1, 1 << 20), ("file_max_backups", 0, 10_000)):
            if not low <= getattr(self, name) <= high:
                _refuse(f"hubble_export.{name}", getattr(self, name), f"must be {low} to {high}")
        for name in ("allowlist", "denylist", "fieldmask"):
            if getattr(self, name) and not self.file_path:
                _refuse(f"hubble_export.{name}", getattr(self, name), "needs hubble_export.file_path")


class SocketScope(StrEnum):
    """Sockets whose connections to Services are load-balanced by cgroup hooks."""

    OFF = "off"
    """No sockets, so the node's own processes cannot reach Services."""
    NODE = "node"
    """The sockets of the node's own processes."""
    PODS = "pods"
    """The sockets of the node and of its pods."""


class BalancerConfig(Struct, frozen=True, kw_only=True):
    """Load balancing at sockets and in XDP, in addition to that on the pods' links and
    the uplinks.
    """

    sockets: SocketScope = SocketScope.NODE
    """Which sockets have their connections to Services load-balanced by cgroup hooks."""
    cgroup: str = ""
    """Directory of the cgroup (v2) that contains all processes of the node. If empty, the machine's
    root cgroup is used.
    """
    xdp: bool = False
    """Load-balance in XDP on the uplinks whose drivers support it."""
    dispatch: Dispatch = Dispatch.OPTION
    """How external clients' packets reach a backend on another node, with SNAT and DSR. It must be
    equal on all nodes. An overlay always tunnels them.
    """
    error_copies: int = 5000
    """Maximum number of copies of ICMP errors that the node sends per second, 128 to 100,000. A
    node that receives an error for an unknown Service flow copies it to the other nodes, because
    one of them may have that flow. 0 turns off copying.
    """
    entry_networks: tuple[str, ...] = ()
    """IPv4 networks or addresses of the nodes to which routers send Service traffic. Only these get
    copies of ICMP errors. If empty, all nodes do. Set it if ECMP is used with more than 64 nodes.
    """

    def __post_init__(self) -> None:
        if self.error_copies and not MIN_COPY_RATE <= self.error_copies <= MAX_COPY_RATE:
            reason = f"must be {MIN_COPY_RATE} to {MAX_COPY_RATE} copies per second, or 0"
            _refuse("balancer.error_copies", self.error_copies, reason)
        for cidr in self.entry_networks:
            _check_address("balancer.entry_networks", cidr, IPv4Network)


class DnsDenial(StrEnum):
    """Response to a DNS query that policy denies."""

    NXDOMAIN = "nxdomain"
    """The name does not exist. All resolvers then try the rest of their search list."""
    REFUSED = "refused"
    """The query is refused, as in Cilium. musl then gives up its search list."""


class DnsConfig(Struct, frozen=True, kw_only=True):
    """DNS rules, ``toFQDNs``, and the names in flows."""

    denial: DnsDenial = DnsDenial.NXDOMAIN
    """Response to a query that policy denies."""
    grace_seconds: int = 60
    """How long a pod may still open connections to a resolved address after its TTL has expired and
    the last connection to its name has ended, up to 604,800.
    """
    pod_names: int = 896
    """Maximum number of DNS names that are cached for one pod, 14 to 229,376. A change applies only
    to new pods.
    """
    pod_addresses: int = 3072
    """Maximum number of resolved addresses that are cached for one pod, 24 to 786,432. A change
    applies only to new pods.
    """
    pods: int = 256
    """Number of pods that can reach ``dns.pod_names`` and ``dns.pod_addresses`` at the same time, 1
    to 4,096. A pod counts twice if it does so both with and without a DNS rule. It sizes the BPF
    maps, whose memory is allocated on demand.
    """
    visibility: bool = True
    """Show DNS lookups on UDP port 53 and the names of destinations in flows, even for pods without
    a DNS rule. A later DNS rule can adopt these lookups.
    """
    start_process: bool = True
    """Start ``cilia-dns`` as a detached process when the node needs it. The systemd unit, the Helm
    chart and ``compose.yaml`` turn this off and run it separately, so that it outlives the agent's
    cgroup.
    """

    def __post_init__(self) -> None:
        for name, low, high in (
            ("grace_seconds", 0, 604_800),
            ("pod_names", 14, 229_376),
            ("pod_addresses", 24, 786_432),
            ("pods", 1, 4096),
        ):
            if not low <= getattr(self, name) <= high:
                _refuse(f"dns.{name}", getattr(self, name), f"must be {low} to {high}")


class NamesConfig(Struct, frozen=True, kw_only=True):
    """The node's resolver for the names of Services and containers (docs/guides/names.md)."""

    enabled: bool = False
    """Run the resolver at the pods' gateway address, and give it to new containers. It cannot be
    combined with ``kubernetes.enabled``.
    """
    domain: str = "cluster.local"
    """Domain of the cluster, up to 63 characters. It should be equal on all nodes."""
    upstreams: tuple[str, ...] = ()
    """Up to three DNS servers for names outside the cluster, such as ``192.0.2.1`` or
    ``[2001:db8::1]:5353``. If empty, the servers in ``names.resolv_conf`` are used. With ``none``,
    queries for such names are refused.
    """
    resolv_conf: str = "/etc/resolv.conf"
    """File that lists the node's own DNS servers. Changes to it apply within a second."""
    port: int = DNS_PORT
    """Port on which the resolver listens. Pods always send to port 53, but policies and firewalls
    see this port. Change it if another DNS server listens on all addresses of the node.
    """

    def __post_init__(self) -> None:
        if not is_subdomain(self.domain) or len(self.domain) > 63:
            _refuse(
                "names.domain", self.domain, "must be a lowercase domain of up to 63 characters, without a final dot"
            )
        if self.domain == "clusterset.local":
            _refuse("names.domain", self.domain, "is reserved for the global Services of a mesh")
        if len(self.upstreams) > MAX_SERVERS:
            _refuse("names.upstreams", ",".join(self.upstreams), f"must be at most {MAX_SERVERS} servers")
        for text in () if self.upstreams == ("none",) else self.upstreams:
            _check_address("names.upstreams", text, parse_server)
        if not os.path.isabs(self.resolv_conf):
            _refuse("names.resolv_conf", self.resolv_conf, "must be an absolute path")
        if not 0 < self.port <= 65_535 or self.port in NODE_PORTS:
            _refuse("names.port", self.port, "must be 1 to 65535, and outside the NodePort range")

    @property
    def servers(self) -> tuple[Server, ...]:
        """The servers that ``upstreams`` lists."""
        return tuple(parse_server(text) for text in self.upstreams if text != "none")


class CniConfig(Struct, frozen=True, kw_only=True):
    """Installation of the CNI plugin, which container runtimes call to connect containers."""

    configuration: str = ""
    """File to which the agent writes the CNI configuration, such as
    ``/etc/cni/net.d/05-cilia.conflist``. If empty, no configuration is written.
    """
    programs: str = "/opt/cni/bin"
    """Directory in which the runtime looks for CNI plugins. The agent installs ``cilia-cni`` there
    if ``cni.configuration`` or ``cni.hooks`` is set.
    """
    network: str = "cilia"
    """Name of the network in the CNI configuration."""
    chained: tuple[str, ...] = ()
    """CNI plugins that run after ``cilia-cni``, such as ``portmap``. ``bandwidth`` is refused,
    because ``cilia-cni`` limits rates itself.
    """
    hooks: str = ""
    """Directory for the OCI hook through which podman passes its containers' annotations, such as
    ``/usr/share/containers/oci/hooks.d``. If empty, no hook is installed. It cannot be combined
    with ``kubernetes.enabled``.
    """

    def __post_init__(self) -> None:
        if "bandwidth" in self.chained:
            _refuse("cni.chained", "bandwidth", "pod traffic bypasses this plugin; cilia-cni limits bandwidth itself")


class KubernetesConfig(Struct, frozen=True, kw_only=True):
    """How the agent uses Kubernetes' Pod and Node objects."""

    enabled: bool = False
    """Treat the runtime's containers as Kubernetes pods, and take their labels only from
    Kubernetes. The Helm chart turns this on.
    """
    pod_cidrs: bool = False
    """Use the Node's ``podCIDRs`` as the node's address blocks. This needs
    ``kubernetes.enabled``.
    """
    node_labels: tuple[str, ...] = ("topology.kubernetes.io/region", "node-role.kubernetes.io/*")
    """Keys of the Node labels that are sent to the agents of other nodes, in addition to the zone.
    ``*`` matches any text. Nodes that differ in one of these labels have different identities.
    """
    wait_seconds: float = 10.0
    """How long a new pod waits for its data from Kubernetes before the runtime gets an error, up to
    60.
    """

    def __post_init__(self) -> None:
        if self.pod_cidrs and not self.enabled:
            _refuse("kubernetes.pod_cidrs", "true", "needs kubernetes.enabled")
        if not 0 < self.wait_seconds <= 60:
            _refuse("kubernetes.wait_seconds", self.wait_seconds, "must be above 0 and up to 60 seconds")


class Config(Struct, frozen=True, kw_only=True):
    """Settings of the agent, which connects a node's pods and programs its data plane."""

    OLD_NAMES: ClassVar[dict[str, str]] = {
        "audit_seconds": "drift_seconds",
        "maps.unmasqueraded": "maps.non_masquerade",
        "routes_repair_seconds": "routes_refresh_seconds",
    }

    node: NodeName
    """Name of this node, as a DNS label. With ``kubernetes.enabled``, it may be a Node name with
    dots.
    """
    ipv4: str
    """IPv4 address at which other nodes reach this node, and at which its tunnels end. A device of
    the node must have it.
    """
    ipv6: str = ""
    """IPv6 address of this node, if it has one. Tunnels carry both address families over IPv4."""
    cluster: str = "local"
    """Name of the cluster, as used in NATS subjects and etcd keys. It must be equal in all
    components.
    """
    pool: str = "default"
    """Name of the pool from which pods get their IPv4 addresses. If empty, pods get none, and
    ``pool6`` must be set.
    """
    pool6: str = ""
    """Name of the pool from which pods get their IPv6 addresses. If empty, pods get none."""
    labels: tuple[str, ...] = ()
    """Labels of this node, each as ``key=value``. Policies select them with ``fromNodes`` and
    ``toNodes``.
    """
    state_directory: str = "/var/lib/cilia"
    """Directory in which the agent keeps its endpoints and the node's registration across
    restarts.
    """
    socket: str = "/run/cilia/agent.sock"
    """Path of the Unix socket for the agent's local API. The CNI plugin's socket has the same path,
    with ``.cni`` in place of ``.sock``.
    """
    pin_directory: str = "/sys/fs/bpf/cilia"
    """Directory on a BPF file system in which the agent pins its maps and links, so that they
    outlive the process.
    """
    object_file: str = ""
    """Path of the data plane's BPF object file. If empty, the agent loads the one that ships with
    Cilia.
    """
    routing: RoutingMode = RoutingMode.OVERLAY
    """How packets travel between pods of different nodes. It must be equal on all nodes."""
    native_fallback: NativeFallback = NativeFallback.NONE
    """How native routing reaches the pods of nodes outside this node's subnet. It must be equal on
    all nodes.
    """
    uplinks: tuple[str, ...] = ()
    """Devices that masquerade and serve NodePorts. A final ``+`` matches any suffix, as in
    ``bond+``. If empty, all devices that lead out of the host are uplinks.
    """
    mtu: int = 0
    """MTU of the network between the nodes, 576 to 65,535 bytes. If 0, the agent uses the MTU of
    the device with the address ``ipv4``. With a tunnel, pods get 50 bytes less.
    """
    host_routing: HostRouting = HostRouting.AUTO
    """Whether flows between pods and the uplinks pass through the host's network stack."""
    masquerade: bool = True
    """Masquerade pods' packets that leave the cluster, with the source address that the node itself
    would use.
    """
    masquerade_exclude: tuple[str, ...] = ()
    """Destination networks that are not masqueraded, such as ``192.0.2.0/24``. The pod networks are
    always excluded.
    """
    barred: tuple[str, ...] = ()
    """IP addresses that are blocked for all pods in both directions, regardless of policy. Use it
    for machines that are not nodes, such as those of etcd.
    """
    nat_quota: int = 8192
    """Maximum number of concurrent masqueraded flows of one pod. A pod never gets more than an
    eighth of the NAT map, and 0 selects that limit.
    """
    routes_refresh_seconds: float = 30.0
    """Interval at which the agent checks and repairs its routes. A deleted route triggers an
    earlier check.
    """
    mesh_nodes: int = 2048
    """If the remote clusters have at most this many nodes in total, the agent subscribes to the
    nodes of all clusters. Otherwise it subscribes only to the clusters that it needs. Each
    cluster's node count is rounded up to a power of two. Native routing ignores this limit.
    """
    vxlan_port: int = 8472
    """UDP port of the VXLAN overlay. It must be equal on all nodes."""
    wireguard_go: str = ""
    """Path of ``wireguard-go``, which then replaces the kernel's WireGuard. Use it only for tests
    and local clusters, because all encrypted traffic depends on that process.
    """
    block: int = 0xC111A
    """Index of the shared tc block for the ingress hook of the pods' devices. The egress block has
    the next index. Change it only if other software uses these blocks.
    """
    conntrack_sweep_seconds: float = 30.0
    """Interval of the garbage collection that removes expired conntrack and NAT entries."""
    endpoint_lockdown_on_policy_overflow: bool = False
    """Drop all traffic of the pods whose policy does not fit into the BPF maps, until it fits. If
    false, they keep their previous policy.
    """
    drift_seconds: float = 30.0
    """Interval at which the agent checks whether another process has changed its maps, programs or
    devices, and repairs them. Changes that the kernel reports are repaired at once. Large maps are
    checked less often.
    """
    trace_seconds: float = 5.0
    """Minimum interval between trace events of an established flow. The opening and closing of a
    TCP connection are reported immediately. 0 turns off trace events, but not verdicts and drops.
    """
    event_limit: int = 500
    """Maximum number of flow events per second for one pod at one hook, up to 1,000,000. A burst
    may be four times as large. 0 turns off this limit and ``node_event_limit``.
    """
    node_event_limit: int = 4000
    """Maximum number of flow events per second for the node, up to 1,000,000. It restricts only
    pods that have used half of their own burst. 0 turns off this limit.
    """
    event_share: float = 0.1
    """Maximum fraction of one CPU core for processing flow events, above 0 and up to 1. Events that
    the agent cannot process in that time are counted as lost.
    """
    flows: bool = False
    """Publish every flow event on the NATS subject ``flow.<node>``, even if no observer requests
    it.
    """
    distinct_flows: int = 8192
    """Maximum number of distinct flows that the agent keeps and sends to the recorder. 0 turns off
    recording on this node.
    """
    recent_flows: int = 4096
    """Number of recent flow events that the agent keeps for ``cilia monitor --last``. Each takes
    about 0.5 kB of memory.
    """
    hubble_socket: str = ""
    """Unix socket that serves Hubble's API for this node only, even without NATS. A relative path
    starts in the directory of ``socket``. Cilium uses ``/var/run/cilium/hubble.sock``. If empty,
    the API is off.
    """
    nats: BusConfig = BusConfig()
    balancer: BalancerConfig = BalancerConfig()
    cni: CniConfig = CniConfig()
    dns: DnsConfig = DnsConfig()
    proxy: ProxyConfig = ProxyConfig()
    names: NamesConfig = NamesConfig()
    kubernetes: KubernetesConfig = KubernetesConfig()
    health: HealthConfig = HealthConfig()
    flow_metrics: FlowMetricsConfig = FlowMetricsConfig()
    hubble_export: HubbleExportConfig = HubbleExportConfig()
    maps: MapSizes = MapSizes()
    timeouts: TimeoutConfig = TimeoutConfig()
    telemetry: TelemetryConfig = TelemetryConfig()
    log: LogConfig = LogConfig()
    sources: Sources = Sources()

    def __post_init__(self) -> None:
        if self.kubernetes.enabled and is_subdomain(self.node):
            force_setattr(self, "node", node_name(self.node))
        if self.kubernetes.enabled and self.cni.hooks:
            _refuse("cni.hooks", self.cni.hooks, "cannot be used with kubernetes.enabled, where labels come from pods")
        if self.kubernetes.enabled and self.names.enabled:
            _refuse("names.enabled", "true", "cannot be used with kubernetes.enabled, where CoreDNS serves the names")
        if not is_label(self.node):
            _refuse("node", self.node, f"a node name must be {LABEL_IN_WORDS}")
        _check_address("ipv4", self.ipv4, IPv4Address)
        if self.ipv6:
            _check_address("ipv6", self.ipv6, IPv6Address)
        if self.mtu and not MIN_MTU_BYTES <= self.mtu <= MAX_MTU_BYTES:
            _refuse("mtu", self.mtu, f"must be {MIN_MTU_BYTES} to {MAX_MTU_BYTES} bytes, or 0")
        if self.native_fallback is not NativeFallback.NONE and self.routing is not RoutingMode.NATIVE:
            _refuse("native_fallback", self.native_fallback, "needs routing = native")
        for name in self.uplinks:
            if not _DEVICE_NAME.fullmatch(name):
                _refuse("uplinks", name, "must be a device name of up to 15 characters, or a prefix followed by '+'")
        for cidr in self.masquerade_exclude:
            _check_address("masquerade_exclude", cidr, ip_network)
        for address in self.barred:
            _check_address("barred", address, ip_address)
        if not 0 <= self.trace_seconds <= MAX_PAUSE_SECONDS:
            _refuse("trace_seconds", self.trace_seconds, f"must be 0 to {MAX_PAUSE_SECONDS} seconds")
        for name in ("conntrack_sweep_seconds", "drift_seconds", "routes_refresh_seconds"):
            if not 0 < getattr(self, name) <= MAX_PAUSE_SECONDS:
                _refuse(name, getattr(self, name), f"must be above 0 and up to {MAX_PAUSE_SECONDS} seconds")
        if not 0 < self.event_share <= 1:
            _refuse("event_share", self.event_share, "must be a fraction of a CPU core, above 0 and up to 1")
        for name in ("event_limit", "node_event_limit"):
            if not 0 <= getattr(self, name) <= MAX_EVENTS:
                _refuse(name, getattr(self, name), f"must be 0 to {MAX_EVENTS} events per second")
        try:
            node_labels(self.labels)
        except BadLabel as error:
            _refuse("labels", ",".join(self.labels), str(error))
        for name in ("nat_quota", "recent_flows"):
            if not 0 <= getattr(self, name) <= LARGEST_MAP:
                _refuse(name, getattr(self, name), f"must be 0 to {LARGEST_MAP} flows")
        if self.mesh_nodes < 0:
            _refuse("mesh_nodes", self.mesh_nodes, "must be 0 or more nodes")
        if not self.versions:
            raise BadConfig(
                "pool", self.pool, source="configuration", reason="pods need a pool: set pool, pool6 or both"
            )

    @property
    def tunnels_pods(self) -> bool:
        """Whether packets between pods use the tunnel, to some nodes or to all."""
        return self.routing is RoutingMode.OVERLAY or self.native_fallback is NativeFallback.TUNNEL

    @property
    def has_tunnel(self) -> bool:
        """Whether the node needs the VXLAN device."""
        return self.tunnels_pods or self.balancer.dispatch is Dispatch.TUNNEL

    @property
    def cni_socket(self) -> str:
        """Path of the CNI plugin's socket, in the same directory as the API's socket."""
        return self.socket.removesuffix(".sock") + ".cni"

    @property
    def cni_deletions(self) -> str:
        """Directory in which the CNI plugin queues pod deletions while the agent is down."""
        return os.path.join(self.state_directory, "deletions")

    @property
    def versions(self) -> tuple[int, ...]:
        """The IP versions for which pods get an address."""
        return tuple(version for version, pool in ((4, self.pool), (6, self.pool6)) if pool)


def _refuse(field: str, value: object, reason: str) -> NoReturn:
    raise BadConfig(field, str(value), source="configuration", reason=reason)


def _check_address(field: str, text: str, kind: Callable[[str], object]) -> None:
    try:
        kind(text)
    except ValueError as error:
        raise BadConfig(field, text, source="configuration", reason=str(error)) from error
