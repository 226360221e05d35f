"""The agent's settings: the top-level ones, and the section from each feature's ``settings.py``.

Users read the fields' docstrings in ``--help``.
"""

import os
import re
from enum import StrEnum
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from pathlib import Path
from typing import Final

from msgspec import Struct
from msgspec.structs import force_setattr

from cilia.bus import BusConfig
from cilia.contracts.ids import NodeName
from cilia.contracts.labels import BadLabel
from cilia.contracts.labels import node as node_labels
from cilia.contracts.names import LABEL_IN_WORDS, is_label, is_subdomain, node_name
from cilia.runtime.configuration.config import Sources
from cilia.runtime.diagnostics.logs import LogConfig
from cilia.runtime.diagnostics.telemetry import TelemetryConfig
from services.agent.base.datapath.loader.settings import Dispatch, MapSizes
from services.agent.base.validation import (
    MAX_INTERVAL_SECONDS,
    MAX_MAP_ENTRIES,
    check_address,
    check_range,
    refuse,
    split_server,
)
from services.agent.core.balancer.settings import BalancerConfig
from services.agent.core.conntrack.settings import TimeoutConfig
from services.agent.core.flows.settings import FlowMetricsConfig
from services.agent.features.cni.settings import CniConfig
from services.agent.features.dns.settings import DnsConfig
from services.agent.features.hubble.settings import HubbleExportConfig
from services.agent.features.names.settings import NamesConfig
from services.agent.features.node_health.settings import HealthConfig
from services.agent.features.proxy.settings import ProxyConfig
from services.agent.features.workloads.settings import KubernetesConfig

MAX_EVENTS = 1_000_000
"""Maximum event rate per second. The BPF rate limiter multiplies it by the burst's seconds and by
the ticks per second, and the product must fit into 32 bits.
"""
MIN_MTU_BYTES, MAX_MTU_BYTES = 576, 65_535
_DEVICE_NAME: Final = re.compile(r"[^\s/:]{1,15}\+?")
OWN_SETTINGS: Final = frozenset(
    {
        *(
            "node",
            "ipv4",
            "ipv6",
            "labels",
            "host_servers",
            "uplinks",
            "mtu",
            "state_directory",
            "socket",
            "pin_directory",
        ),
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


class HostRouting(StrEnum):
    """Path of the flows between pods and the host's uplinks (docs/guides/hosts.md)."""

    AUTO = "auto"
    """Like ``bpf``, except for flows that IPsec policies or the host's own NAT may apply to, and
    for flows from outside to pod addresses that the overlay does not advertise.
    """
    BPF = "bpf"
    """Flows bypass the host's stack and its firewall."""
    STACK = "stack"
    """Flows pass the host's stack and its firewall, in both directions. NodePort flows do not."""


class DenyResponse(StrEnum):
    """What a client gets for a packet that its egress policy denies."""

    NONE = "none"
    """Nothing, so the client waits for its timeout."""
    ICMP = "icmp"
    """A RST for a TCP SYN, and the ICMP error "administratively prohibited" for other protocols."""


class Config(Struct, frozen=True, kw_only=True):
    """Settings of the agent, which connects a node's pods and programs its data plane."""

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
    false, they lose withdrawn permissions and get no new ones.
    """
    policy_deny_response: DenyResponse = DenyResponse.NONE
    """Response to packets that egress policy denies. With ``icmp``, the client fails at once."""
    policy_deny_response_limit: int = 100
    """Maximum number of such responses per second for each pod and for the host, 1 to 1,000,000."""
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
    enrolment_directory: Path | None = None
    """Directory with the pod's service account ``token`` and the issuers' ``ca.crt``. If it is set,
    the agent fetches its certificate from the issuers in ``nats.servers_file`` into ``nats.tls``,
    and renews it.
    """
    egress_gateway: bool = False
    """Enforce CiliumEgressGatewayPolicies. It must be equal in all agents and in the loadbalancer
    component.
    """
    egress_gateway_ports: tuple[int, ...] = ()
    """First and last source port of an egress gateway. If empty, a floating address uses 1024 to
    65535, and an address of the node uses the ports of masquerading.
    """
    host_firewall: bool = False
    """Enforce the policies that select this node with ``nodeSelector``. It must be equal in all
    agents and in the policy component.
    """
    host_firewall_frontends: bool = False
    """Apply host policies to NodePorts, host ports and LoadBalancer addresses too."""
    host_admin_networks: tuple[str, ...] = ()
    """Networks from which no host policy can deny SSH, NATS and the Kubernetes API server."""
    host_ssh_ports: tuple[int, ...] = (22,)
    """TCP ports of SSH. A new host policy that cuts an open session on one is rolled back."""
    host_join_networks: tuple[str, ...] = ()
    """Networks of future nodes and of control-plane machines. No host policy can deny their traffic
    on ``host_server_ports``. If empty, the subnets of the node's addresses count if they are
    private.
    """
    host_server_ports: tuple[int, ...] = (2379, 2380, 4222, 4225, 6222)
    """TCP ports of etcd, NATS and the issuer, including those between their members. No host policy
    can deny them within the cluster.
    """
    host_mesh_ports: tuple[int, ...] = (2378,)
    """TCP ports of the mesh components. No host policy can deny them between connected clusters."""
    host_servers: tuple[str, ...] = ()
    """Further servers that no host policy can cut this node off from, each as a URL or
    ``host:port``. List an external etcd, or the load balancer of the API servers.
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
            refuse("cni.hooks", self.cni.hooks, "cannot be used with kubernetes.enabled, where labels come from pods")
        if self.kubernetes.enabled and self.names.enabled:
            refuse("names.enabled", "true", "cannot be used with kubernetes.enabled, where CoreDNS serves the names")
        if self.enrolment_directory and not (self.nats.tls and self.nats.servers_file):
            refuse("enrolment_directory", str(self.enrolment_directory), "needs nats.tls and nats.servers_file")
        if not is_label(self.node):
            refuse("node", self.node, f"a node name must be {LABEL_IN_WORDS}")
        check_address("ipv4", self.ipv4, IPv4Address)
        if self.ipv6:
            check_address("ipv6", self.ipv6, IPv6Address)
        check_range("mtu", self.mtu, MIN_MTU_BYTES, MAX_MTU_BYTES, "bytes", or_zero=True)
        if self.native_fallback is not NativeFallback.NONE and self.routing is not RoutingMode.NATIVE:
            refuse("native_fallback", self.native_fallback, "needs routing = native")
        for name in self.uplinks:
            if not _DEVICE_NAME.fullmatch(name):
                refuse("uplinks", name, "must be a device name of up to 15 characters, or a prefix followed by '+'")
        for cidr in self.masquerade_exclude:
            check_address("masquerade_exclude", cidr, ip_network)
        for address in self.barred:
            check_address("barred", address, ip_address)
        check_range("trace_seconds", self.trace_seconds, 0, MAX_INTERVAL_SECONDS, "seconds")
        for name in ("conntrack_sweep_seconds", "drift_seconds", "routes_refresh_seconds"):
            if not 0 < getattr(self, name) <= MAX_INTERVAL_SECONDS:
                refuse(name, getattr(self, name), f"must be above 0 and up to {MAX_INTERVAL_SECONDS} seconds")
        if not 0 < self.event_share <= 1:
            refuse("event_share", self.event_share, "must be a fraction of a CPU core, above 0 and up to 1")
        for name in ("event_limit", "node_event_limit"):
            check_range(name, getattr(self, name), 0, MAX_EVENTS, "events per second")
        check_range("policy_deny_response_limit", self.policy_deny_response_limit, 1, MAX_EVENTS, "per second")
        try:
            node_labels(self.labels)
        except BadLabel as error:
            refuse("labels", ",".join(self.labels), str(error))
        for name in ("nat_quota", "recent_flows"):
            check_range(name, getattr(self, name), 0, MAX_MAP_ENTRIES, "flows")
        if self.mesh_nodes < 0:
            refuse("mesh_nodes", self.mesh_nodes, "must be 0 or more nodes")
        if not self.versions:
            refuse("pool", self.pool, "pods need a pool: set pool, pool6 or both")
        self._check_host_firewall()
        self._check_egress_ports()

    def _check_egress_ports(self) -> None:
        ports = self.egress_gateway_ports
        if ports and not (len(ports) == 2 and 1024 <= ports[0] <= ports[1] <= 65_535):
            refuse("egress_gateway_ports", ",".join(map(str, ports)), "must be a first and a last port, 1024 to 65535")

    def _check_host_firewall(self) -> None:
        for name in ("host_admin_networks", "host_join_networks"):
            for cidr in getattr(self, name):
                check_address(name, cidr, ip_network)
        for name in ("host_ssh_ports", "host_server_ports", "host_mesh_ports"):
            for port in getattr(self, name):
                check_range(name, port, 1, 65_535)
        for server in self.host_servers:
            check_address("host_servers", server, split_server)

    @property
    def tunnels_pods(self) -> bool:
        """Whether packets between pods use the tunnel, to some nodes or to all."""
        return self.routing is RoutingMode.OVERLAY or self.native_fallback is NativeFallback.TUNNEL

    @property
    def has_tunnel(self) -> bool:
        """Whether the node needs the VXLAN device."""
        return self.tunnels_pods or self.balancer.dispatch is Dispatch.TUNNEL or self.egress_gateway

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
