"""Values without which the same traffic passes, but something else changes visibly."""

from typing import Final

from cilia.contracts.migration import Support
from cilia.migration.values.notes.note import read_notes

_DATAPATH: Final = (
    (
        "encryption is always strict, in both directions and for all pod pools",
        "encryption.strictMode: enabled cidr allowRemoteNodeIdentities ingress.enabled",
        "encryption.strictMode.egress: enabled cidr allowRemoteNodeIdentities",
    ),
    (
        "SPIRE is not used: WireGuard authenticates peers, so rules with authentication need encryption.enabled",
        "authentication.mutual.spire.enabled=false",
    ),
    ("the tunnel is VXLAN, by default on UDP port 8472", "tunnelProtocol=vxlan"),
    ("the kernel selects the source ports", "tunnelSourcePortRange=0-0"),
    ("pods are connected by veth pairs", "bpf.datapathMode=veth"),
    (
        "Cilia does not raise the devices' GSO and GRO limits",
        "enableIPv4BIGTCP=false enableIPv6BIGTCP=false enableTunnelBIGTCP=false",
    ),
    ("bandwidth limits use token buckets, not EDT", "bandwidthManager.enabled=false"),
    ("Cilia does not select BBR; set the sysctl yourself", "bandwidthManager: bbr=false bbrHostNamespaceOnly=false"),
    ("Cilia does not set tcp_mtu_probing in pods", "pmtuDiscovery.packetizationLayerPMTUDMode=native"),
    ("other CNI files stay; remove those that sort before 05-cilia", "cni.exclusive=false"),
    ("the annotation service.cilia.io/maglev-table-size sets the size", "maglev: tableSize hashSeed"),
    (
        "a Service without backends rejects connections, unless it has the annotation "
        "service.cilia.io/no-backend-response: drop",
        "serviceNoBackendResponse=reject",
    ),
    (
        "announcements do not use Kubernetes Leases",
        "l2announcements: leaseDuration leaseRenewDeadline leaseRetryPeriod",
    ),
    (
        "not converted, because Cilia's maps differ; see the agent's settings maps.*",
        "bpf: authMapMax ctAnyMax ctTcpMax lbMapMax=65536 natMax neighMax nodeMapMax policyMapMax=16384",
        "bpf.policyStatsMapMax=65536",
    ),
    (
        "SCTP is always on in Cilia, but is not masqueraded, and its Services do not serve the nodes",
        "sctp.enabled=false",
    ),
    (
        "it is always on in Cilia",
        "l2announcements.enabled=true localRedirectPolicy=true localRedirectPolicies.enabled=true enableLBIPAM=true",
        "externalIPs.enabled=true hostPort.enabled=true nodePort.enabled=true nodePort.enableHealthCheck=true",
        "sessionAffinity=true loadBalancer.serviceTopology=true pmtuDiscovery.enabled=true hubble.enabled=true",
        "nodeSelectorLabels=true healthChecking=true enableK8sTerminatingEndpoint=true fragmentTracking=true",
        "enableMasqueradeRouteSource=true bgpControlPlane.statusReport.enabled=true",
        "hubble.networkPolicyCorrelation.enabled=true socketLB.terminatePodConnections=true",
        "operator: removeNodeTaints=true setNodeNetworkStatus=true",
        "bpf: lbAlgorithmAnnotation=true lbModeAnnotation=true masquerade=true",
    ),
)
_PROXIES: Final = (
    ("Envoy runs only on nodes with HTTP or TLS rules", "l7Proxy=false envoy.enabled=false"),
    (
        "Cilia's Envoy has its own limits and timeouts; see docs/reference/http-behaviour.md",
        "envoy: clusterMaxConnections=1024 clusterMaxPendingRequests=1024 clusterMaxRequests=1024 httpRetryCount=3",
        "envoy: connectTimeoutSeconds=2 httpUpstreamLingerTimeout idleTimeoutDurationSeconds=60",
        "envoy: maxConcurrentRetries=128 maxConnectionDurationSeconds=0 maxGlobalDownstreamConnections=50000",
        "envoy: maxRequestsPerConnection=0 streamIdleTimeoutDurationSeconds=300",
        "http-idle-timeout http-max-grpc-timeout http-request-timeout http-retry-timeout",
    ),
    (
        "Cilia's Envoy does not have this option",
        "envoy: useOriginalSourceAddress=true nodeLocality.enabled=false debug.admin.enabled=false extraArgs extraEnv",
    ),
    (
        "gateways always offer HTTP/2, and follow the appProtocol of their backends",
        "gatewayAPI: enableAlpn=true enableAppProtocol=true",
    ),
    (
        "the limit on learnt addresses is per pod, not per name; see the agent's setting dns.pod_addresses",
        "dnsProxy.endpointMaxIpPerHostname",
    ),
    ("no DNS cache file is loaded; learnt addresses survive the agent's restarts", "dnsProxy.preCache"),
    ("DNS rules stay in force while the agent is down", "dnsPolicyUnloadOnShutdown=false"),
    ("DNS servers see the pod's address", "dnsProxy.enableTransparentMode=true"),
)
_DEPLOYMENT: Final = (
    ("Nodes get no annotations", "annotateK8sNode=false"),
    ("not converted, because Cilia's agent has other needs; set agent.resources", "resources.*"),
    ("not converted; set agent.nodeSelector or agent.affinity", "nodeSelector.* affinity.nodeAffinity.*"),
    ("not converted; set extraVolumes and extraVolumeMounts", "extraHostPathMounts envoy.extraHostPathMounts"),
    ("not converted; set the kubernetes component's retaint", "operator.setNodeTaints=false"),
    ("create the Secrets in Cilia's namespace, and set images.pullSecrets", "imagePullSecrets"),
    ("Cilia runs its own etcd", "etcd.enabled=false kvstore kvstore-opt etcd-config"),
    ("policies can select nodes by any label", "nodeLabels"),
    (
        "Cilia creates no CiliumPodIPPool; keep the existing object, or add its manifest",
        "ipam.operator.autoCreateCiliumPodIPPools.*",
    ),
    (
        "in a mesh, a selector without a cluster matches only local pods; see docs/guides/mesh.md",
        "clustermesh.policyDefaultLocalCluster=true",
    ),
    (
        "Cilia does not listen on this address; the agent serves /healthz on agent.port",
        "kubeProxyReplacementHealthzBindAddr healthPort=9879",
    ),
)
_MONITORING: Final = (
    (
        "metrics are always served, but names and ports differ; see docs/reference/monitoring.md",
        "prometheus.enabled prometheus.metrics operator.prometheus.enabled prometheus-serve-addr",
        "operator.prometheus.port=9963 envoy.prometheus.port=9964 hubble.metrics.port=9965",
        "hubble.relay.prometheus: enabled=false port=9966",
    ),
    (
        "prometheus.serviceMonitor covers all components; dashboards are in deploy/grafana",
        "dashboards.enabled=false prometheus: serviceMonitor.enabled=false metricsService=false",
        "operator: dashboards.enabled=false prometheus.serviceMonitor.enabled=false prometheus.metricsService=false",
        "hubble.metrics: dashboards.enabled=false serviceMonitor.enabled=false",
        "envoy.prometheus.serviceMonitor.enabled=false hubble.relay.prometheus.serviceMonitor.enabled=false",
    ),
    (
        "not converted; see the agent's settings event_limit, trace_seconds and recent_flows",
        "hubble.eventBufferCapacity bpf: monitorAggregation=medium monitorFlags=all monitorInterval=5s",
        "bpf.events: default.burstLimit default.rateLimit drop.enabled=true policyVerdict.enabled=true",
        "bpf: events.trace.enabled=true monitorTraceIPOption=0",
    ),
    ("flows show only the headers in the agent's setting proxy.flow_headers", "hubble.redact.http.headers: allow deny"),
    ("Events report the flows that policy denies, at Cilia's own rate", "hubble.dropEventEmitter: interval reasons"),
    ("not converted; see the settings log.level and log.format", "logOptions.*"),
    (
        "Hubble is not exposed outside the cluster; see docs/guides/hubble.md",
        "hubble: relay.service.type=clusterip ui.service.type=clusterip ui.ingress.enabled=false",
        "hubble.ui.standalone.enabled=false",
    ),
)
DIFFERENT: Final = read_notes(Support.DIFFERENT, *_DATAPATH, *_PROXIES, *_DEPLOYMENT, *_MONITORING)
