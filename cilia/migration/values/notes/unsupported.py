"""Values whose loss changes which traffic passes, removes a protection, or ends a feature."""

from typing import Final

from cilia.contracts.migration import Support
from cilia.migration.values.notes.note import read_notes

_AFTER_INSTALLING: Final = "after the installation, before you recreate the pods"
_POLICY: Final = (
    (f"the chart cannot set the mode; run 'cilia policy mode' {_AFTER_INSTALLING}", "policyEnforcementMode=default"),
    (f"denied traffic is dropped; run 'cilia policy audit on' {_AFTER_INSTALLING}", "policyAuditMode=false"),
    ("Cilia enforces the NetworkPolicies that Cilium ignores", "k8sNetworkPolicy.enabled=true"),
    ("policies that turn off enableDefaultDeny no longer isolate pods", "enableNonDefaultDenyPolicies=true"),
    ("a node reaches its own pods without a rule that allows it", "allow-localhost=auto|always"),
    ("the entity host does not match other nodes", "remoteNodeIdentity=true enable-remote-node-identity=true"),
    (
        "Cilia drops a pod's packets that have another source address; for a pod that routes, set the annotation "
        "config.cilium.io/disable-source-ip-verification and delegate it in the namespace",
        "daemon.enableSourceIPVerification=true",
    ),
    (
        "the Envoy of HTTP rules trusts no X-Forwarded-For",
        "envoy: xffNumTrustedHopsL7PolicyEgress=0 xffNumTrustedHopsL7PolicyIngress=0",
    ),
    (
        "nodes need the kernel's WireGuard",
        "encryption.wireguard.userspaceFallback=false enable-wireguard-userspace-fallback=false",
    ),
    (
        "Cilia sends no keepalives, so nodes must reach each other without NAT",
        "encryption.wireguard.persistentKeepalive=0|0s",
    ),
    ("no node can opt out of encryption; encryption.exemptPorts exempts TCP ports", "node-encryption-opt-out-labels"),
)
_SERVICES: Final = (
    ("CiliumEnvoyConfigs are ignored", "envoyConfig.enabled=false enable-envoy-config=false"),
    ("Cilia writes its own configuration for Envoy", "envoy.bootstrapConfigMap"),
    ("Services are balanced per connection", "loadBalancer.l7.backend=disabled"),
    (
        "gateways do not listen on the nodes' addresses; give them addresses from a CiliumLoadBalancerIPPool",
        "gatewayAPI.hostNetwork.enabled=false ingressController.hostNetwork.enabled=false",
    ),
    (
        "gateways always append the peer's address to X-Forwarded-For; set xffNumTrustedHops to trust a proxy",
        "gatewayAPI.useRemoteAddress=true ingressController.useRemoteAddress=true",
    ),
    (
        "the shared Service of Ingresses cannot have this field",
        "ingressController.service: insecureNodePort secureNodePort allocateLoadBalancerNodePorts=true",
    ),
    ("these BGP sessions do not start; write a CiliumBGPClusterConfig", "bgp.enabled=false"),
    (
        "routes have the origin IGP, so routers may prefer other paths",
        "bgpControlPlane.legacyOriginAttribute.enabled=false",
    ),
    ("router IDs do not come from a pool", "bgpControlPlane.routerIDAllocation: mode=default ipPool"),
    ("pod addresses are not announced by ARP", "l2podAnnouncements.enabled=false"),
    ("source ranges do not restrict ClusterIPs", "bpf.lbSourceRangeAllTypes=false"),
    ("Cilia enforces the loadBalancerSourceRanges that Cilium ignores", "svcSourceRangeCheck=true"),
    ("Cilia enforces the internalTrafficPolicy that Cilium ignores", "enableInternalTrafficPolicy=true"),
    ("a Service's port serves only its own protocol", "loadBalancer.protocolDifferentiation.enabled=true"),
    ("Cilia serves exactly the Services that have no label service-proxy-name", "k8s.serviceProxyName"),
    ("NodePorts are open on all uplinks; restrict these with the agent's setting uplinks", "nodePort.addresses"),
    ("masquerading avoids only the ports 30000 to 32767", "nodePort.range=30000,32767"),
)
_NETWORK: Final = (
    ("Cilia has no filter for VLAN tags, so all VLANs reach the node", "bpf.vlanBypass=0|[0]|['0']"),
    (
        "Cilia masquerades on all uplinks; see the agent's settings uplinks and masquerade_exclude",
        "egressMasqueradeInterfaces",
    ),
    (
        "Cilia cannot be chained after another CNI plugin",
        "cni: chainingMode=none|portmap chainingTarget externalRouting=false",
    ),
    ("Cilia writes its own CNI configuration", "cni: customConf=false configMap readCniConf install=true"),
    ("tunnels and probes use the nodes' IPv4 addresses", "underlayProtocol=ipv4|auto preferIpv6=false"),
    (
        "Cilia has no integration with cloud providers",
        "eni.enabled=false azure.enabled=false alibabacloud.enabled=false gke.enabled=false aksbyocni.enabled=false",
    ),
    (
        "other clusters are unreachable until they run Cilia and you run 'cilia mesh connect'; see docs/guides/mesh.md",
        "clustermesh: useAPIServer=false config.enabled=false",
    ),
    (
        "a mesh shares all namespaces, unless you set the mesh component's export_namespaces",
        "clustermesh.defaultGlobalNamespace=true",
    ),
    (
        "idle connections end at other times; set the agent's timeouts.*",
        "bpf-ct-timeout-regular-any bpf-ct-timeout-regular-tcp bpf-ct-timeout-regular-tcp-fin",
        "bpf-ct-timeout-regular-tcp-syn bpf-ct-timeout-service-any bpf-ct-timeout-service-tcp",
        "bpf-ct-timeout-service-tcp-grace",
    ),
    (
        "Cilia does not have this feature",
        "vtep.enabled=false nat46x64Gateway.enabled=false externalWorkloads.enabled=false multicast-enabled=false",
        "highScaleIPcache.enabled=false customCalls.enabled=false datapathPlugins.enabled=false",
        "enableNoServiceEndpointsRoutable=true bpf.disableExternalIPMitigation=false loadBalancer.standalone=false",
        "ipam.installUplinkRoutesForDelegatedIPAM=false disableIptablesFeederRules",
        "nodePort: enableHealthCheckLoadBalancerIP=false enableDynamicSourceLookup=false",
        "clustermesh: enableEndpointSliceSynchronization=false enableMCSAPISupport=false mcsapi.enabled=false",
    ),
)
_OPERATION: Final = (
    ("Cilia runs no initialisation script on nodes", "nodeinit.enabled=false"),
    (
        "Cilia's pods run no additional containers",
        "extraContainers extraInitContainers envoy: extraContainers initContainers",
    ),
    ("Cilia does not remove this taint from nodes", "agentNotReadyTaintKey=node.cilium.io/agent-not-ready"),
    (
        "Cilia uses its service account; name the API servers in apiServers",
        "kubeConfigPath k8sServiceHostRef: key name",
    ),
    (
        "the flow export does not aggregate flows",
        "hubble.export: aggregationInterval=0s static.aggregationInterval=0s static.fieldAggregate",
    ),
    (
        "flow metrics have no filters; set their labels in the agent's flow_metrics, see docs/reference/monitoring.md",
        "hubble.metrics.dynamic.enabled=false hubble-dynamic-metrics-config-path",
    ),
)
UNSUPPORTED: Final = read_notes(Support.UNSUPPORTED, *_POLICY, *_SERVICES, *_NETWORK, *_OPERATION)
UNREAD: Final = read_notes(
    Support.UNKNOWN,
    ("the agents take further settings from there, which are not checked", "daemon.configSources"),
    (
        "this release runs no agent, so it does not show how the network is configured",
        "agent=true preflight.enabled=false",
    ),
)
