"""Settings of the kubernetes component."""

import msgspec
from msgspec import Struct

from cilia.contracts.label_selectors import LabelSelector
from cilia.contracts.names import LABEL_IN_WORDS, is_label, is_subdomain
from cilia.contracts.services import Algorithm, Forwarding, NodeIpam
from cilia.runtime.errors import BadConfig
from cilia.store.replica.config import ReplicaConfig
from services.kubernetes.api.config import ApiConfig


class UnmanagedPodsConfig(Struct, frozen=True, kw_only=True):
    """Pods that started before Cilia was installed on their node."""

    restart: bool = False
    """Evict such pods, so that their controllers create them again on Cilia's network."""
    selector: str = ""
    """Restart only the pods with these labels, as in ``k8s-app=kube-dns``. Empty selects all."""
    interval_seconds: float = 15.0
    """Time between two evictions, 0.01 to 86,400."""

    def __post_init__(self) -> None:
        if not 0.01 <= self.interval_seconds <= 86_400:
            given = str(self.interval_seconds)
            raise BadConfig("unmanaged_pods.interval_seconds", given, reason="must be 0.01 to 86,400 seconds")
        try:
            self.parse_selector()
        except ValueError as error:
            reason = "must be a label selector, such as app=web,tier!=db"
            raise BadConfig("unmanaged_pods.selector", self.selector, reason=reason) from error

    def parse_selector(self) -> LabelSelector:
        """Return the selector."""
        return LabelSelector.parse(self.selector) if self.selector else LabelSelector()


class NodeConfigsConfig(Struct, frozen=True, kw_only=True):
    """CiliumNodeConfigs, which override the settings of some nodes' agents."""

    namespace: str = ""
    """The only namespace whose CiliumNodeConfigs count. If empty, none do."""
    allowed_keys: tuple[str, ...] = ()
    """The only keys that they may set. If empty, ``node_configs.blocked_keys`` applies."""
    blocked_keys: tuple[str, ...] = ()
    """Keys that they may not set."""

    def __post_init__(self) -> None:
        if self.namespace and not is_label(self.namespace):
            reason = f"is not a valid namespace: {LABEL_IN_WORDS}"
            raise BadConfig("node_configs.namespace", self.namespace, reason=reason)


class GatewaysConfig(Struct, frozen=True, kw_only=True):
    """Gateway API and Ingress."""

    gateway_api: bool = False
    """Import the kinds of Gateway API, and write their status."""
    ingress: bool = False
    """Import Ingresses and IngressClasses, and write the status of Ingresses."""
    namespace: str = ""
    """Namespace of the gateways' pods. Anyone who can create pods in it can act as any gateway."""
    image: str = ""
    """Container image of the gateways' pods."""
    pod: str = "{}"
    """Further fields of the pods' ``spec`` as a JSON object, such as ``nodeSelector``."""
    container: str = "{}"
    """Further fields of the pods' container as a JSON object, such as ``resources``."""
    create_class: bool = True
    """Create the GatewayClass ``cilium`` if it is missing."""
    default_ingress_class: bool = False
    """Mark the IngressClass ``cilium`` as the cluster's default."""

    def __post_init__(self) -> None:
        if (self.namespace or self.is_enabled) and not is_label(self.namespace):
            raise BadConfig("gateways.namespace", self.namespace, reason=f"is not a valid namespace: {LABEL_IN_WORDS}")
        if self.is_enabled and not self.image:
            raise BadConfig("gateways.image", self.image, reason="is required for Gateway API and Ingress")
        for name, text in (("pod", self.pod), ("container", self.container)):
            try:
                msgspec.json.decode(text, type=dict)
            except msgspec.DecodeError as error:
                raise BadConfig(f"gateways.{name}", text, reason="must be a JSON object") from error

    @property
    def is_enabled(self) -> bool:
        """True if Kubernetes runs gateways."""
        return self.gateway_api or self.ingress


class Config(ReplicaConfig, frozen=True, kw_only=True):
    """The kubernetes component imports objects from the API server and writes their status back."""

    api: ApiConfig = ApiConfig()
    unmanaged_pods: UnmanagedPodsConfig = UnmanagedPodsConfig()
    gateways: GatewaysConfig = GatewaysConfig()
    node_configs: NodeConfigsConfig = NodeConfigsConfig()
    follow_cordons: bool = True
    """Move a cordoned Node's BGP and L2 announcements of Services to other nodes."""
    retaint: bool = False
    """Give a node the taint ``node.cilium.io/agent-not-ready`` again when its agent stops
    responding.
    """
    beside_cilium: bool = False
    """Some nodes still run Cilium. Exchange nodes and pods with it, and leave it the CRDs, the
    status of all objects, and the allocation of LoadBalancer addresses.
    """
    exports: bool = False
    """Write CiliumEndpoints, CiliumIdentities and CiliumNodes to the API server."""
    exports_per_second: float = 20.0
    """Maximum number of writes per second for ``exports`` or ``beside_cilium``, for all kinds."""
    flow_events: bool = False
    """Give pods Kubernetes Events about flows that policy denies."""
    service_forwarding: Forwarding = Forwarding.SNAT
    """Default forwarding mode of Services that are reachable from outside the cluster."""
    service_algorithm: Algorithm = Algorithm.RANDOM
    """Default load-balancing algorithm of Services that are reachable from outside the cluster."""
    node_ipam: NodeIpam = NodeIpam.DISABLED
    """Give the nodes' own addresses to LoadBalancers of the class ``io.cilium/node``, and with
    ``default`` also to those without a class. The loadbalancer component needs the same value.
    """
    bgp_secrets_namespace: str = "kube-system"
    """Namespace of the Secrets that ``authSecretRef`` of a CiliumBGPPeerConfig names."""
    policy_secrets: tuple[str, ...] = ()
    """Secrets that are imported if a policy names them: ``namespace/name`` or ``namespace/*``."""
    helm_release: str = ""
    """Cilia's Helm release, as ``namespace/name``. If set, this component maintains the policy
    ``cilia-control-plane``.
    """
    protected_ports: tuple[int, ...] = ()
    """TCP ports of the nodes that ``cilia-control-plane`` denies to pods. If empty, that policy is
    deleted.
    """

    def __post_init__(self) -> None:
        ReplicaConfig.__post_init__(self)
        self.require_positive("exports_per_second")
        if self.exports and self.beside_cilium:
            raise BadConfig(
                "exports", "true", reason="would overwrite Cilium's objects; turn it on after the migration"
            )
        if not is_label(namespace := self.bgp_secrets_namespace):
            reason = f"is not a valid namespace: {LABEL_IN_WORDS}"
            raise BadConfig("bgp_secrets_namespace", namespace, reason=reason)
        namespace, _, name = self.helm_release.partition("/")
        if (self.helm_release or self.protected_ports) and not (is_label(namespace) and is_subdomain(name)):
            raise BadConfig("helm_release", self.helm_release, reason="must be namespace/name")
        for port in self.protected_ports:
            if not 0 < port < 1 << 16:
                raise BadConfig("protected_ports", port, reason="must be 1 to 65535")
        for each in self.policy_secrets:
            namespace, _, name = each.partition("/")
            if not is_label(namespace) or not (name == "*" or is_subdomain(name)):
                reason = "must be namespace/name or namespace/*"
                raise BadConfig("policy_secrets", each, reason=reason)
