"""Declares each kind of object that Cilia stores. CONTRIBUTING.md shows how to add one.

Command line names, parsers, etcd keys, watches, CRDs, RBAC and ``migrate check`` derive from
:data:`KINDS`. This module imports nothing of Cilia, because every command loads it.
"""

from typing import Final, NamedTuple


class Kind(NamedTuple):
    """A kind of object that users write."""

    name: str
    owner: str
    """The component that stores its objects."""
    format: str
    """Its parser and schema, as ``module:name`` below the package ``cilia``."""
    short_names: tuple[str, ...] = ()
    versions: tuple[str, ...] = ("cilium.io/v2", "cilium.io/v2alpha1")
    """The first is the version that Kubernetes stores, and that Cilia watches."""
    is_namespaced: bool = False
    is_imported: bool = True
    """Cilia reads its objects from Kubernetes."""
    status: tuple[str, ...] = ("Valid",)
    """The conditions, or other fields, that Cilia writes into its status in Kubernetes."""
    migration_note: str = ""
    """How all its objects behave differently from Cilium's, for ``cilia migrate check``."""
    edition: int = 0
    """0 for the kinds of release 0.3. A new kind needs a higher number than any released kind,
    which keeps its objects away from older processes (docs/internals/state.md).
    """
    feature: str = ""
    """``gateway`` or ``ingress``: Cilia reads it from Kubernetes only while that feature is on."""
    is_optional: bool = False
    """The user installs its CRD, which may be missing."""

    @property
    def group(self) -> str:
        """Its API group; empty for the core group."""
        return self.versions[0].rpartition("/")[0]

    @property
    def plural(self) -> str:
        """Its resource name in Kubernetes."""
        name = self.name.lower()
        if name.endswith("y") and name[-2] not in "aeou":
            return f"{name[:-1]}ies"
        return f"{name}es" if name.endswith("s") else f"{name}s"

    @property
    def aliases(self) -> tuple[str, ...]:
        """The names that kubectl and ``cilia`` accept for it."""
        return *self.short_names, self.name.lower(), self.plural


_POLICY, _LB = "policy", "loadbalancer"
_V2, _ALPHA = ("cilium.io/v2",), ("cilium.io/v2alpha1", "cilium.io/v2")
_ENFORCED, _READY = ("Valid", "InForce"), ("Valid", "Ready")
_CILIUM = "policy.language.schemas.policies"
_CORE, _NETWORKING = ("v1",), ("networking.k8s.io/v1",)


_GATEWAY_STATUS = {
    **dict.fromkeys(("GatewayClass", "CiliumGatewayClassConfig"), ("Accepted",)),
    **dict.fromkeys(("Gateway", "ListenerSet"), ("Accepted", "Programmed")),
    **dict.fromkeys(("HTTPRoute", "GRPCRoute", "TLSRoute", "TCPRoute", "UDPRoute"), ("parents",)),
    "BackendTLSPolicy": ("ancestors",),
    "Ingress": ("loadBalancer",),
}


def _gateway_api(*older: str) -> tuple[str, ...]:
    return tuple(f"gateway.networking.k8s.io/{each}" for each in ("v1", *older))


def _for_gateways(name: str, parser: str, versions: tuple[str, ...], *short_names: str) -> Kind:
    return Kind(
        name,
        _LB,
        f"gateway.parsing.{parser}",
        short_names,
        versions,
        is_namespaced=name not in ("GatewayClass", "IngressClass", "Namespace"),
        is_imported=False,
        status=_GATEWAY_STATUS.get(name, ()),
        edition=1,
        feature="ingress" if versions == _NETWORKING else "gateway",
    )


_DECLARED = [
    Kind(
        "CiliumNetworkPolicy",
        _POLICY,
        f"{_CILIUM}:NAMESPACED",
        ("cnp", "ciliumnp"),
        _V2,
        is_namespaced=True,
        status=_ENFORCED,
    ),
    Kind("CiliumClusterwideNetworkPolicy", _POLICY, f"{_CILIUM}:CLUSTERWIDE", ("ccnp",), _V2, status=_ENFORCED),
    Kind("CiliumCIDRGroup", _POLICY, f"{_CILIUM}:CIDR_GROUP", ("ccg",)),
    Kind(
        "NetworkPolicy",
        _POLICY,
        "policy.language.kubernetes:FORMAT",
        ("netpol",),
        ("networking.k8s.io/v1",),
        is_namespaced=True,
        status=(),
    ),
    Kind(
        "ClusterNetworkPolicy",
        _POLICY,
        "policy.language.cluster_policy:FORMAT",
        ("kcnp",),
        ("policy.networking.k8s.io/v1alpha2",),
        status=_ENFORCED,
        migration_note="it is enforced even without k8sClusterNetworkPolicy.enabled",
        edition=2,
        is_optional=True,
    ),
    Kind(
        "CiliaEnforcement",
        _POLICY,
        "policy.language.enforcement:FORMAT",
        versions=("cilia.io/v1",),
        is_imported=False,
        status=(),
    ),
    Kind("Service", _LB, "balancing.services:FORMAT", ("svc",), ("v1",), is_namespaced=True, status=("loadBalancer",)),
    Kind(
        "EndpointSlice", _LB, "balancing.backends:FORMAT", (), ("discovery.k8s.io/v1",), is_namespaced=True, status=()
    ),
    Kind("CiliumLoadBalancerIPPool", _LB, "balancing.pools:FORMAT", ("ippools", "ippool", "lbippool", "lbippools")),
    Kind("CiliumL2AnnouncementPolicy", _LB, "balancing.l2:FORMAT", ("l2announcement",), _ALPHA),
    Kind("CiliumBGPClusterConfig", _LB, "balancing.bgp.instances:CLUSTER_CONFIG", ("cbgpcluster",)),
    Kind("CiliumBGPPeerConfig", _LB, "balancing.bgp.peer_config:FORMAT", ("cbgppeer",)),
    Kind("CiliumBGPAdvertisement", _LB, "balancing.bgp.advertisement:FORMAT", ("cbgpadvert",)),
    Kind("CiliumBGPNodeConfigOverride", _LB, "balancing.bgp.instances:OVERRIDE", ("cbgpnodeoverride",)),
    Kind("CiliumPodIPPool", _LB, "balancing.pod_pools:FORMAT", ("cpip",), _ALPHA, status=_READY),
    Kind(
        "CiliumLocalRedirectPolicy",
        _LB,
        "balancing.redirects:FORMAT",
        ("clrp",),
        _V2,
        is_namespaced=True,
        status=_READY,
    ),
    Kind("CiliumEgressGatewayPolicy", _LB, "balancing.egress:FORMAT", ("cegp",), _V2, status=_READY, edition=3),
    _for_gateways("GatewayClass", "classes:GATEWAY_CLASS", _gateway_api("v1beta1"), "gc"),
    _for_gateways("CiliumGatewayClassConfig", "classes:CONFIG", ("cilium.io/v2alpha1",), "cgcc"),
    _for_gateways("Gateway", "gateways:GATEWAY", _gateway_api("v1beta1"), "gtw"),
    _for_gateways("ListenerSet", "gateways:LISTENER_SET", _gateway_api(), "lset"),
    _for_gateways("HTTPRoute", "routes:HTTP", _gateway_api("v1beta1")),
    _for_gateways("GRPCRoute", "routes:GRPC", _gateway_api("v1alpha2")),
    _for_gateways("TLSRoute", "routes:TLS", _gateway_api("v1alpha3", "v1alpha2")),
    _for_gateways("TCPRoute", "routes:TCP", _gateway_api("v1alpha2")),
    _for_gateways("UDPRoute", "routes:UDP", _gateway_api("v1alpha2")),
    _for_gateways("ReferenceGrant", "trust:GRANT", _gateway_api("v1beta1", "v1alpha2"), "refgrant"),
    _for_gateways("BackendTLSPolicy", "trust:BACKEND_TLS", _gateway_api("v1alpha3"), "btlspolicy"),
    _for_gateways("ConfigMap", "trust:CONFIG_MAP", _CORE, "cm"),
    _for_gateways("Namespace", "trust:NAMESPACE", _CORE, "ns"),
    _for_gateways("IngressClass", "classes:INGRESS_CLASS", _NETWORKING),
    _for_gateways("Ingress", "ingress:FORMAT", _NETWORKING, "ing"),
]
KINDS: Final = {kind.name: kind for kind in _DECLARED}
OWNERS: Final = tuple(dict.fromkeys(kind.owner for kind in _DECLARED))
"""The components that store objects. Policy is first, because its objects protect the others."""
REPLACED_KINDS: Final = {
    name: f"convert it to a ClusterNetworkPolicy (policy.networking.k8s.io/v1alpha2) with the tier {tier}"
    for name, tier in (("AdminNetworkPolicy", "Admin"), ("BaselineAdminNetworkPolicy", "Baseline"))
}
"""The kinds of ``policy.networking.k8s.io/v1alpha1``, which Cilia refuses, each with advice."""


def kinds_of(owner: str) -> dict[str, Kind]:
    """Return the kinds that a component stores, by name."""
    return {name: kind for name, kind in KINDS.items() if kind.owner == owner}


def kind_of(key: str) -> str:
    """Return the kind in an object's key, ``<kind>/<namespace>/<name>``."""
    return key.partition("/")[0]


def edition_of(key: str) -> int:
    """Return the edition of an object's kind; 0 if this release does not know the kind."""
    return kind.edition if (kind := KINDS.get(kind_of(key))) else 0
